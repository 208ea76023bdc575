//! The scenarios that cut the network between the servers. Pings show each cut.
//!
//! Clients still reach every server, so one that is cut off must refuse their requests by itself.

use std::time::Duration;

use super::run::Run;
use super::target::Server;
use super::waiting::{EFFECT_SECONDS, all, within};
use crate::outcome::{Checked, OrFail};
use crate::storm::network::{Fate, Way};

impl Run<'_> {
    /// The victim hears neither other server, and neither hears it.
    pub async fn isolate(&self, victim: Server) -> Checked {
        let is_isolated =
            async || all(links(victim), async |(from, to)| self.ping(from, to).await.is_none()).await;
        self.partition(victim, Way::Both, is_isolated).await
    }

    /// The leader gets no answer, although its pings arrive at both other servers.
    pub async fn partition_one_way(&self) -> Checked {
        let victim = self.leader().await?;
        let only_arrives = async |other| {
            let Some(before) = self.pings_received(other).await else { return false };
            self.ping(victim, other).await.is_none() && self.pings_received(other).await > Some(before)
        };
        self.partition(victim, Way::In, async || all(victim.others(), only_arrives).await).await
    }

    async fn partition(&self, victim: Server, way: Way, has_effect: impl AsyncFn() -> bool) -> Checked {
        let is_connected =
            async || all(links(victim), async |(from, to)| self.ping(from, to).await.is_some()).await;
        is_connected()
            .await
            .or_invalid(format!("the network around {victim} is not whole before the cut"))?;

        tracing::info!("cut {victim} off, direction: {way:?}");
        self.network.hold_up(victim.0, &self.addresses_of_others(victim), way, Fate::Drop).await?;
        has_effect().await.or_invalid(format!("pings do not show the cut around {victim}"))?;
        self.api.answers(victim).await.or_invalid(format!("the cut also keeps clients from {victim}"))?;
        self.expect_service_without(victim, self.options.recovery).await?;
        self.hold(has_effect).await?;

        tracing::info!("heal the network around {victim}");
        self.network.let_through(victim.0).await?;
        within(EFFECT_SECONDS, is_connected)
            .await
            .or_invalid(format!("the network around {victim} stays cut"))
    }

    pub fn addresses_of_others(&self, server: Server) -> [String; 2] {
        server.others().map(|other| self.network.address(other.0))
    }

    /// The round trip of a ping, if it is answered within a second.
    pub async fn ping(&self, from: Server, to: Server) -> Option<Duration> {
        let ping = ["env", "LC_ALL=C", "ping", "-c", "1", "-W", "1", &self.network.address(to.0)];
        let output = self.network.run(from.0, &ping, "").await.ok()?;
        let milliseconds: f64 = output.split_once(" time=")?.1.split(' ').next()?.parse().ok()?;
        Some(Duration::from_secs_f64(milliseconds / 1e3))
    }

    /// The kernel's count, from a row of names and a row of values.
    async fn pings_received(&self, server: Server) -> Option<u64> {
        let table = self.network.run(server.0, &["grep", "^Icmp:", "/proc/net/snmp"], "").await.ok()?;
        let (names, values) = table.split_once('\n')?;
        let mut counters = names.split(' ').zip(values.split(' '));
        counters.find(|(name, _)| *name == "InEchos")?.1.parse().ok()
    }
}

/// Both directions between a server and each other one.
fn links(server: Server) -> impl Iterator<Item = (Server, Server)> {
    server.others().into_iter().flat_map(move |other| [(server, other), (other, server)])
}
