//! The scenarios in which the leader lives, but is unfit to lead.

use std::time::{Duration, UNIX_EPOCH};

use serde_json::Value;

use super::api::TIMEOUT;
use super::cli::Cli;
use super::machines::Machines;
use super::options::Scenario;
use super::run::Run;
use super::target::{SERVERS, Server};
use super::waiting::{EFFECT_SECONDS, HEAL_SECONDS, all, find_within, within};
use super::write_gap::Writer;
use crate::outcome::{Checked, Failure, OrFail};
use crate::storm::network::{ANY_ADDRESS, run_here};
use crate::storm::store;

/// A port, and its name in an alarm.
type Port = (u16, &'static str);

pub const API_PORT: Port = (7400, "API port");
pub const PEER_PORT: Port = (7401, "peer port");

/// A server counts as without the store after 8 s, and as having it again after 15 s.
const STORE_SECONDS: u64 = 15;
const CLOCK_JUMP_SECONDS: i64 = 2 * 365 * 86_400;
const CLOCK_ERROR_MAX_SECONDS: i64 = 60;
/// How many terms may begin while all servers have the same fault.
const SHARED_TERMS_MAX: u64 = 2;
const FAULT_ALARMS: [&str; 4] =
    ["server_unfit", "leader_unreachable", "store_unavailable", "store_not_shared"];

impl Run<'_> {
    /// Drops the packets to these ports of the leader, also those of clients.
    pub async fn block_ports(&self, ports: &[Port]) -> Checked {
        let mut writer = None;
        if self.options.name == Scenario::BlockedPorts {
            writer = Some(Writer::start(&self.cli, &self.work.id).await?);
        }
        let (victim, handovers) = self.fit_leader().await?;
        let is_blocked =
            async || within(EFFECT_SECONDS, async || self.has_blocked(victim, ports).await).await;
        let (numbers, causes): (Vec<u16>, Vec<&str>) = ports.iter().copied().unzip();

        tracing::info!("block the ports {numbers:?} of {victim}");
        self.network.block_ports(victim.0, ANY_ADDRESS, &numbers).await?;
        is_blocked().await.or_invalid(format!("the block at {victim} is not as meant"))?;
        self.expect_handover(victim, handovers, 0).await?;
        if let Some(writer) = writer {
            writer.report_gap(self.options.recovery).await?;
        }
        self.hold(is_blocked).await?;
        self.expect_passed_over(victim, &causes).await?;

        tracing::info!("open the ports of {victim}");
        self.network.let_through(victim.0).await?;
        within(EFFECT_SECONDS, async || self.has_blocked(victim, &[]).await)
            .await
            .or_invalid(format!("a port of {victim} stays closed"))
    }

    pub async fn lose_store(&self) -> Checked {
        let folder = self.used_store().await?.folder;
        let (victim, handovers) = self.fit_leader().await?;
        let lacks_it_alone =
            async || all(SERVERS, async |server| self.lacks_store(server).await == (server == victim)).await;

        tracing::info!("take the store from {victim}");
        store::mount_empty_folder(&folder, victim.0)?;
        within(EFFECT_SECONDS, lacks_it_alone)
            .await
            .or_invalid(format!("{victim} still has the store, or another server lacks it too"))?;
        self.expect_handover(victim, handovers, STORE_SECONDS).await?;
        self.hold(lacks_it_alone).await?;
        self.expect_passed_over(victim, &["store"]).await?;

        tracing::info!("give the store back to {victim}");
        Ok(store::mount(&folder, victim.0)?)
    }

    pub async fn set_wrong_clock(&self) -> Checked {
        let machines = Machines::in_folder(self.folder);
        let (victim, handovers) = self.fit_leader().await?;
        let is_as_set = async |server| {
            let due = if server == victim { CLOCK_JUMP_SECONDS } else { 0 };
            self.clock_offset(server)
                .await
                .is_some_and(|offset| (offset - due).abs() <= CLOCK_ERROR_MAX_SECONDS)
        };
        let is_wrong_alone = async || all(SERVERS, is_as_set).await;

        tracing::info!("set the clock of {victim} two years ahead");
        machines.set_clock(victim, CLOCK_JUMP_SECONDS)?;
        within(EFFECT_SECONDS, is_wrong_alone)
            .await
            .or_invalid(format!("the clock of {victim} has not jumped, or another one has too"))?;
        self.expect_handover(victim, handovers, 0).await?;
        self.hold(is_wrong_alone).await?;
        self.expect_passed_over(victim, &["clock"]).await?;

        tracing::info!("set the clock of {victim} right");
        machines.set_clock(victim, 0)
    }

    /// No server has the store, or reaches the API port of another. Clients reach all servers.
    pub async fn share_fault(&self) -> Checked {
        let folder = self.used_store().await?.folder;
        let (first_leader, _) = self.fit_leader().await?;
        let term_before = self.term(first_leader).await?;
        let has_both =
            async |server| self.lacks_store(server).await && self.is_closed(server, API_PORT).await;
        let all_have_both = async || all(SERVERS, has_both).await;

        tracing::info!("take the store from all servers, and block their API ports for each other");
        // The leader comes last, so that it never has a fault alone.
        for server in first_leader.others().into_iter().chain([first_leader]) {
            store::mount_empty_folder(&folder, server.0)?;
            let others = self.addresses_of_others(server).join(", ");
            self.network.block_ports(server.0, &others, &[API_PORT.0]).await?;
        }
        within(EFFECT_SECONDS, all_have_both)
            .await
            .or_invalid("not every server has both faults and answers clients")?;
        self.hold(all_have_both).await?;

        let leader = self.leader_known_to(first_leader).await?;
        let terms = self.term(leader).await? - term_before;
        tracing::info!("the term grew by {terms} during the shared fault");
        (terms <= SHARED_TERMS_MAX).or_violation(format!(
            "leadership circles: {terms} new terms, where {SHARED_TERMS_MAX} are allowed"
        ))?;
        for server in SERVERS {
            self.expect_alarm(server, API_PORT.1).await?;
        }
        // The request goes to a follower alone, which cannot forward it.
        self.expect_transfer(&self.api.urls[leader.another().0..][..1], leader).await?;

        tracing::info!("give the store back to all servers, and open their ports");
        for server in SERVERS {
            store::mount(&folder, server.0)?;
            self.network.let_through(server.0).await?;
        }
        Ok(())
    }

    /// The leader of a cluster without alarms, and how often it has handed over so far.
    async fn fit_leader(&self) -> Checked<(Server, usize)> {
        if let Some(alarms) = self.alarms_after(HEAL_SECONDS).await {
            return Err(Failure::Invalid(format!("there is an alarm before the fault: {alarms}")));
        }
        let leader = self.leader().await?;
        Ok((leader, self.handovers(leader)))
    }

    pub async fn expect_alarms_to_end(&self) -> Checked {
        if let Some(alarms) = self.alarms_after(self.options.recovery).await {
            return Err(Failure::Violation(format!("an alarm outlasts the healing: {alarms}")));
        }
        tracing::info!("the alarms have ended");
        Ok(())
    }

    /// Waits until all servers answer without an alarm about these faults. Otherwise returns what is left.
    async fn alarms_after(&self, seconds: u64) -> Option<String> {
        let mut left = Vec::new();
        let have_ended = within(seconds, async || {
            left.clear();
            for server in SERVERS {
                let alarms = self.api.alarms(server, &FAULT_ALARMS).await;
                left.extend(alarms.unwrap_or_else(|| vec![format!("{server} does not answer")]));
            }
            left.is_empty()
        });
        (!have_ended.await).then(|| left.join("; "))
    }

    fn handovers(&self, server: Server) -> usize {
        self.target.log(server).matches("unfit to lead, and hands over").count()
    }

    async fn expect_handover(&self, victim: Server, handovers_before: usize, extra_seconds: u64) -> Checked {
        self.expect_service_without(victim, self.options.recovery + extra_seconds).await?;
        (self.handovers(victim) > handovers_before)
            .or_invalid(format!("{victim} lost an election before it could hand over"))?;
        tracing::info!("{victim} has handed over");
        Ok(())
    }

    /// An alarm names each cause, and the victim leads neither before nor after a transfer.
    async fn expect_passed_over(&self, victim: Server, causes: &[&str]) -> Checked {
        for cause in causes {
            self.expect_alarm(victim, cause).await?;
        }
        let leader = self.leader_known_to(victim.another()).await?;
        (leader != victim).or_violation(format!("the unfit {victim} leads again"))?;

        let successor = self.expect_transfer(&self.api.urls, leader).await?;
        (successor != victim).or_violation(format!("transfer-leadership chose the unfit {victim}"))
    }

    /// The leader must raise an alarm that names the server and the cause.
    async fn expect_alarm(&self, unfit: Server, cause: &str) -> Checked {
        let subject = format!(" at {} is unfit to lead: ", self.api.addresses[unfit.0]);
        let names_both = |alarm: &String| {
            alarm
                .split_once(&subject)
                .is_some_and(|(node, why)| node.starts_with("node ") && why.contains(cause))
        };
        let alarm = find_within(self.options.recovery, async || {
            let leader = self.api.leader_known_to(unfit.another()).await?;
            self.api.alarms(leader, &["server_unfit"]).await?.into_iter().find(names_both)
        });

        let alarm = alarm.await.or_violation(format!("no alarm names {unfit} and its {cause}"))?;
        tracing::info!("alarm: {alarm}");
        Ok(())
    }

    /// Asks the servers at `urls` to move leadership away from `leader`. Returns the successor.
    async fn expect_transfer(&self, urls: &[String], leader: Server) -> Checked<Server> {
        let term = self.term(leader).await?;
        let cli = Cli::new(self.options.target, self.folder, urls);
        let answer = cli.run(&["transfer-leadership", "--output", "json"]).await;
        let answer = answer.map_err(|why| Failure::Violation(format!("during the fault, {why}")))?;
        let member: Value = serde_json::from_str(&answer).unwrap_or_default();
        let successor =
            self.api.server_at(&member["api_addr"]).or_invalid(format!("no server in {answer}"))?;

        if successor == leader {
            (self.term(leader).await? == term)
                .or_invalid(format!("another election crossed the transfer, and {leader} leads again"))?;
            return Err(Failure::Violation(format!("{leader} still leads after transfer-leadership")));
        }
        tracing::info!("transfer-leadership: from {leader} to {successor}");
        Ok(successor)
    }

    async fn leader_known_to(&self, server: Server) -> Checked<Server> {
        let leader = find_within(self.options.recovery, async || self.api.leader_known_to(server).await);
        leader.await.or_violation("no server leads")
    }

    async fn term(&self, server: Server) -> Checked<u64> {
        self.api.term(server).await.or_invalid(format!("{server} does not tell its term"))
    }

    /// Whether exactly these ports of the victim are closed, and its own connections work.
    async fn has_blocked(&self, victim: Server, blocked: &[Port]) -> bool {
        let is_as_meant = async |port: Port| {
            let is_right = if blocked.contains(&port) {
                self.is_closed(victim, port).await
            } else {
                all(victim.others(), async |other| self.connects(other, victim, port).await).await
            };
            is_right && self.connects(victim, victim.another(), port).await
        };
        all([API_PORT, PEER_PORT], is_as_meant).await
            && !(blocked.contains(&API_PORT) && self.api.answers_within(victim, Duration::from_secs(1)).await)
    }

    async fn is_closed(&self, server: Server, port: Port) -> bool {
        all(server.others(), async |other| !self.connects(other, server, port).await).await
    }

    async fn connects(&self, from: Server, to: Server, (port, _): Port) -> bool {
        let connect = format!(": </dev/tcp/{}/{port}", self.network.address(to.0));
        self.network.run(from.0, &["timeout", "1", "bash", "-c", &connect], "").await.is_ok()
    }

    async fn used_store(&self) -> Checked<Machines> {
        let machines = Machines::in_folder(self.folder);
        within(EFFECT_SECONDS, async || store::is_used(&machines.folder))
            .await
            .or_invalid("the servers do not use the store")?;
        Ok(machines)
    }

    /// Whether the server says so of itself. The alarms that it passes on for others begin with their node.
    async fn lacks_store(&self, server: Server) -> bool {
        let alarms = self.api.alarms(server, &["store_unavailable"]).await.unwrap_or_default();
        alarms.iter().any(|alarm| alarm.starts_with(store::FAILURE))
    }

    /// How many seconds the server's `Date` header is ahead.
    async fn clock_offset(&self, server: Server) -> Option<i64> {
        let response = self.api.response(server, "/livez", TIMEOUT).await?;
        let date = response.headers().get("date")?.to_str().ok()?;
        let told: i64 = run_here(&["date", "--date", date, "+%s"], "").await.ok()?.trim().parse().ok()?;
        Some(told - UNIX_EPOCH.elapsed().ok()?.as_secs().cast_signed())
    }
}
