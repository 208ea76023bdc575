//! The scenarios in which all servers are paused or slow, while an agent runs work.

use std::time::Duration;

use super::run::Run;
use super::target::{SERVERS, Server, State};
use super::waiting::{EFFECT_SECONDS, all, find_within, within};
use crate::outcome::{Checked, OrFail};
use crate::storm::detour::SLOW_ROUND_TRIP;
use crate::storm::disk::{FaultyDisk, SLOW_SYNC_MS};
use crate::storm::relay::Scope;

/// The default of `heartbeat_timeout`.
const LEASE_SECONDS: u64 = 5;

impl Run<'_> {
    /// The servers stand still for the hold, and at least until the agent's lease has lapsed.
    pub async fn pause_all(&self) -> Checked {
        let is_paused = async |server| {
            self.target.state(server) == Some(State::Paused)
                && !self.api.answers_within(server, Duration::from_millis(300)).await
        };
        let are_paused = async || all(SERVERS, is_paused).await;

        tracing::info!("stop all servers");
        SERVERS.into_iter().try_for_each(|server| self.target.pause(server))?;
        within(EFFECT_SECONDS, are_paused)
            .await
            .or_invalid("a server was stopped and still runs or answers")?;
        self.hold(are_paused).await?;
        self.work.expect_frozen(LEASE_SECONDS + EFFECT_SECONDS).await?;

        tracing::info!("continue all servers");
        SERVERS.into_iter().try_for_each(|server| self.target.resume(server))
    }

    pub async fn slow_disks(&mut self) -> Checked {
        tracing::info!("let each sync take {SLOW_SYNC_MS} ms");
        let mut disks = Vec::new();
        for server in SERVERS {
            disks.push(FaultyDisk::slow(self.target.pid(server)?, self.folder, SLOW_SYNC_MS)?);
        }
        all(&disks, delays_another_sync).await.or_invalid("the syncs of a server are not delayed")?;

        let victim = self.slow_leader().await?;
        // A tracer can hold a killed thread, and with it the server's connections.
        drop(disks.remove(victim.0));
        self.expect_slow_failover(victim).await?;
        self.hold(async || self.are_down(&[victim]).await && all(&disks, delays_another_sync).await).await?;
        self.expect_alarm_in_status("slow_disk").await?;

        tracing::info!("end the slowness");
        drop(disks);
        self.start(victim)
    }

    pub async fn slow_links(&mut self) -> Checked {
        tracing::info!("let a round trip between the servers take {SLOW_ROUND_TRIP:?}");
        let links = self.network.slow_links(&SERVERS.map(|server| server.0), Scope::BetweenServers).await?;
        self.links_are_slow().await.or_invalid(format!("a round trip does not take {SLOW_ROUND_TRIP:?}"))?;

        let victim = self.slow_leader().await?;
        self.expect_slow_failover(victim).await?;
        self.hold(async || self.are_down(&[victim]).await && self.links_are_slow().await).await?;
        self.expect_alarm_in_status("slow_link").await?;

        tracing::info!("end the slowness");
        self.network.restore_links(links).await?;
        self.start(victim)
    }

    /// Whether a ping on each link takes the round trip, or at most half as much again.
    async fn links_are_slow(&self) -> bool {
        let expected = SLOW_ROUND_TRIP..=SLOW_ROUND_TRIP * 3 / 2;
        let is_slow = async |server: Server| {
            self.ping(server, server.another()).await.is_some_and(|trip| expected.contains(&trip))
        };
        within(EFFECT_SECONDS, async || all(SERVERS, is_slow).await).await
    }

    async fn slow_leader(&self) -> Checked<Server> {
        let seconds = self.options.recovery;
        self.await_leader().await.or_violation(format!("the slow servers have no leader for {seconds} s"))
    }

    /// Kills the leader. The others must take a write.
    async fn expect_slow_failover(&mut self, leader: Server) -> Checked {
        self.kill(&[leader]).await?;

        let timeout = format!("{}s", self.options.recovery);
        let write = self.cli.run(&["--timeout", &timeout, "jobs", "put", "slow-write"]).await;
        write.is_ok().or_violation(format!("the slow servers take no write within {timeout} of the kill"))?;
        tracing::info!("the others have taken a write");
        Ok(())
    }

    async fn expect_alarm_in_status(&self, code: &str) -> Checked {
        let start = format!("ALARM {code}:");
        let mut alarms = Vec::new();
        let alarm = find_within(self.options.recovery, async || {
            let output = self.cli.output(&["status"]).await.ok()?;
            let text = String::from_utf8([output.stdout, output.stderr].concat()).ok()?;
            alarms = text.lines().filter(|line| line.starts_with("ALARM")).map(str::to_owned).collect();
            alarms.iter().find(|alarm| alarm.starts_with(&start)).cloned()
        })
        .await;

        let alarm = alarm.or_violation(format!("status does not show the alarm {code}, but {alarms:?}"))?;
        tracing::info!("{alarm}");
        Ok(())
    }
}

async fn delays_another_sync(disk: &FaultyDisk) -> bool {
    let before = disk.affected_calls();
    within(EFFECT_SECONDS, async || disk.affected_calls() > before).await
}
