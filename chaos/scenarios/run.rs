//! The steps and checks that all scenarios share.

use std::path::Path;

use super::api::Api;
use super::cli::Cli;
use super::load::Load;
use super::options::{Options, Scenario};
use super::target::{SERVERS, Server, State, Target};
use super::unfit::{API_PORT, PEER_PORT};
use super::waiting::{HEAL_SECONDS, START_SECONDS, find_within, pause, within};
use super::work::Work;
use crate::outcome::{Checked, OrFail};
use crate::storm::network::Network;

/// Clients give up a silent server after 5 s, so a majority must have acknowledged a write by then.
const SERVED_WITHIN_SECONDS: u64 = 5;

/// A cluster under load, into which a scenario injects its fault.
pub struct Run<'a> {
    pub options: &'a Options,
    pub folder: &'a Path,
    pub target: &'a mut dyn Target,
    pub api: Api,
    pub network: Network,
    pub cli: Cli,
    pub work: Work,
    load: Load,
}

/// Runs a scenario on servers that have been started, up to the verdict.
pub async fn exercise(options: &Options, folder: &Path, target: &mut dyn Target) -> Checked {
    let api = target.api();
    let is_whole = becomes_whole(target, &api, START_SECONDS).await;
    let exits = unexpected_exits(target);
    (is_whole && exits.is_empty()).or_invalid(format!(
        "the cluster is not whole within {START_SECONDS} s of its start; exits: {exits:?}"
    ))?;

    // The work starts first, because the load would take its agent's slots.
    let cli = Cli::new(options.target, folder, &api.urls);
    let mut work = Work::new(&cli, folder);
    if options.name.makes_leader_unfit() {
        work.start_task(&api, 1).await?;
    } else if options.name.slows_servers() {
        work.start_all_kinds(&api).await?;
    }
    let load = Load::start(options, folder, &api.urls).await?;
    let mut run = Run { options, folder, network: target.network()?, target, api, cli, work, load };
    run.expect_no_exit()?;

    run.inject_hold_and_heal().await?;
    run.expect_whole("the fault").await?;
    tracing::info!("the cluster is whole");
    run.load.finish(options.duration).await?;
    run.expect_no_exit()?;

    if options.name.makes_leader_unfit() {
        run.expect_alarms_to_end().await?;
        run.work.expect_same_task().await?;
    } else if options.name.slows_servers() {
        run.work.expect_unharmed(options.recovery).await?;
    }
    run.load.judge().await
}

impl Run<'_> {
    async fn inject_hold_and_heal(&mut self) -> Checked {
        match self.options.name {
            Scenario::Kill => self.kill_leader().await,
            Scenario::StopContinue => self.stop_leader().await,
            Scenario::PartitionLeader => self.isolate(self.leader().await?).await,
            Scenario::PartitionFollower => self.isolate(self.leader().await?.another()).await,
            Scenario::PartitionOneWay => self.partition_one_way().await,
            Scenario::RollingRestart => self.restart_in_turn().await,
            Scenario::AllAtOnce => self.kill_all().await,
            Scenario::BlockedPorts => self.block_ports(&[API_PORT, PEER_PORT]).await,
            Scenario::BlockedApi => self.block_ports(&[API_PORT]).await,
            Scenario::BlockedPeer => self.block_ports(&[PEER_PORT]).await,
            Scenario::LostStore => self.lose_store().await,
            Scenario::WrongClock => self.set_wrong_clock().await,
            Scenario::SharedFault => self.share_fault().await,
            Scenario::PausedServers => self.pause_all().await,
            Scenario::SlowDisks => self.slow_disks().await,
            Scenario::SlowLinks => self.slow_links().await,
            Scenario::All => unreachable!("`all` runs each scenario as a process of its own"),
        }
    }

    /// Leaves the fault in place for `--hold`. It must still have its effect then, and a majority must have
    /// served meanwhile.
    pub async fn hold(&self, has_effect: impl AsyncFn() -> bool) -> Checked {
        let seconds = self.options.hold;
        let before = self.load.acknowledged();
        tracing::info!("hold for {seconds} s");
        pause(seconds).await;
        has_effect().await.or_invalid("the fault did not last")?;

        if seconds >= SERVED_WITHIN_SECONDS && self.options.name.leaves_a_majority() {
            (self.load.acknowledged() > before).or_violation(format!(
                "no write was acknowledged in the {seconds} s of the fault, although a majority was left"
            ))?;
        }
        Ok(())
    }

    /// On a busy machine, an election may be under way.
    pub async fn await_leader(&self) -> Option<Server> {
        find_within(self.options.recovery, async || self.api.leader_among(&SERVERS).await).await
    }

    pub async fn leader(&self) -> Checked<Server> {
        let leader = self.await_leader().await.or_invalid("no leader to act on")?;
        tracing::info!("{leader} leads");
        Ok(leader)
    }

    pub async fn expect_service_without(&self, victim: Server, seconds: u64) -> Checked {
        let leader = find_within(seconds, async || self.api.successor(victim).await)
            .await
            .or_violation(format!("the others do not serve without {victim} within {seconds} s"))?;
        tracing::info!("the others serve, {leader} leads");
        Ok(())
    }

    pub async fn expect_whole(&self, after: &str) -> Checked {
        let is_whole = becomes_whole(self.target, &self.api, HEAL_SECONDS).await;
        self.expect_no_exit()?;
        is_whole.or_violation(format!("the cluster is not whole within {HEAL_SECONDS} s after {after}"))
    }

    pub fn expect_no_exit(&self) -> Checked {
        let exits = unexpected_exits(self.target);
        exits.is_empty().or_violation(format!("ended without being told to: {}", exits.join("; ")))
    }
}

/// Gives up early if a process has exited. One success is enough, because on a busy machine the next moment
/// may have another leader.
async fn becomes_whole(target: &dyn Target, api: &Api, seconds: u64) -> bool {
    let mut is_whole = false;
    within(seconds, async || {
        is_whole = api.is_whole().await;
        is_whole || !unexpected_exits(target).is_empty()
    })
    .await;
    is_whole
}

fn unexpected_exits(target: &dyn Target) -> Vec<String> {
    let ended = SERVERS.into_iter().filter(|server| target.state(*server) == Some(State::Ended));
    let describe = |server| format!("{server}, whose log ends with: {}", target.last_log_line(server));
    ended.map(describe).chain(target.other_exits()).collect()
}
