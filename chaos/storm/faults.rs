//! Fault injection: the action, duration and observed effect of each fault.
//!
//! `Ok` means that the effect was observed and the fault was fully removed. `Err` means that it could not be
//! injected or had no effect; no fault is skipped silently. Violations go to `Scene::findings` in either
//! case.

use std::time::{Duration, Instant};

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rustix::process::Signal;

use super::fault_kind::FaultKind;
use super::network::{CLIENTS, Counted, Fate, Flow, Network, Way};
use crate::cluster::{Cluster, SETTLE};
use crate::control_group::is_stopped;

/// How many servers must drop packets in a ring: the leader and the two that it cannot reach.
const RING_BITING_MIN: usize = 3;
/// A restart must beat the election timeout. A busy machine may need several attempts.
const RESTART_WITHIN: Duration = Duration::from_millis(100);
const RESTARTS_MAX: usize = 5;

/// The cluster and the network into which faults are injected.
pub struct Scene {
    pub cluster: Cluster,
    pub network: Network,
    pub random: StdRng,
    /// Servers that may still be added.
    pub spares: usize,
    /// Violations seen during faults.
    pub findings: Vec<String>,
}

pub(super) type Evidence = Result<String, String>;

impl Scene {
    /// Injects a fault, holds it, verifies its effect and removes it.
    pub async fn happen(&mut self, kind: FaultKind) -> Evidence {
        let leader = self.leader().await?;
        let mut others: Vec<usize> =
            self.cluster.running().into_iter().filter(|number| *number != leader).collect();
        others.shuffle(&mut self.random);
        let follower = *others.first().ok_or("a cluster of one has no faults to tell of")?;
        match kind {
            FaultKind::KillLeader => self.kill(&[leader]).await,
            FaultKind::KillFollower => self.kill(&[follower]).await,
            FaultKind::KillAll => self.kill(&[&[leader][..], &others[..]].concat()).await,
            FaultKind::RestartLeader => self.restart_at_once(leader),
            FaultKind::TerminateLeader => self.terminate(leader).await,
            FaultKind::TerminateFollower => self.terminate(follower).await,
            FaultKind::StopLeader => self.stop(&[leader]).await,
            FaultKind::StopFollower => self.stop(&[follower]).await,
            FaultKind::StopAll => self.stop(&self.cluster.running()).await,
            FaultKind::CutLeader => self.cut(&[(leader, others)], Way::Both, Fate::Drop).await,
            FaultKind::CutFollower => {
                let all = self.cluster.running().into_iter().filter(|number| *number != follower).collect();
                self.cut(&[(follower, all)], Way::Both, Fate::Drop).await
            }
            FaultKind::CutMinority => {
                let majority = others.split_off(others.len().div_ceil(2) - 1);
                let minority = [&[leader][..], &others[..]].concat();
                let cuts: Vec<_> = minority.into_iter().map(|number| (number, majority.clone())).collect();
                self.cut(&cuts, Way::Both, Fate::Drop).await
            }
            FaultKind::LeaderDeaf => self.cut(&[(leader, others)], Way::In, Fate::Drop).await,
            FaultKind::LeaderMute => self.cut(&[(leader, others)], Way::Out, Fate::Drop).await,
            FaultKind::Bridge => self.cut(&[(leader, vec![follower])], Way::Both, Fate::Drop).await,
            FaultKind::Ring => self.ring().await,
            FaultKind::Flapping => self.flap(leader, &others).await,
            FaultKind::Reset => self.cut(&[(leader, others)], Way::Both, Fate::Reset).await,
            FaultKind::Loss => self.lose().await,
            FaultKind::ClientsCut => self.cut_clients(leader).await,
            FaultKind::SlowLeader => self.slow(leader).await,
            FaultKind::LateLeader => self.delay(leader).await,
            FaultKind::LateFollower => self.delay(follower).await,
            FaultKind::SlowLinks => self.slow_links(leader).await,
            FaultKind::Reorder => self.reorder(leader).await,
            FaultKind::Duplicate => self.duplicate(leader).await,
            FaultKind::Replace => self.replace(leader, follower).await,
            FaultKind::HandOver => self.hand_over(leader).await,
            FaultKind::BrokenDisk => {
                let victim = if self.random.random() { leader } else { follower };
                self.break_disk(victim).await
            }
            FaultKind::SlowDisk => self.slow_disk(leader).await,
            FaultKind::SlowDisks => self.slow_disks(leader, &others).await,
            FaultKind::WrongClock => {
                let leads = self.random.random();
                self.give_wrong_clock(if leads { leader } else { follower }, leads).await
            }
            FaultKind::StarvedLeader => self.starve(leader).await,
            FaultKind::BlockedPorts => self.block_ports(leader, &[7400, 7401]).await,
            FaultKind::BlockedApi => self.block_ports(leader, &[7400]).await,
            FaultKind::BlockedPeer => self.block_ports(leader, &[7401]).await,
            FaultKind::LostStore => self.take_store(leader).await,
        }
    }

    /// Records a violation, and returns its text for use as an error.
    pub(super) fn blame(&mut self, what: String) -> String {
        tracing::error!("{what}");
        self.findings.push(what.clone());
        what
    }

    pub(super) async fn leader(&mut self) -> Result<usize, String> {
        let leader = self.cluster.leader_within(SETTLE).await;
        leader.ok_or_else(|| self.blame(format!("no leader within {SETTLE:?}")))
    }

    /// Lets a fault last for a random time.
    pub(super) async fn hold(&mut self) {
        let milliseconds = self.random.random_range(500..3_500);
        tokio::time::sleep(Duration::from_millis(milliseconds)).await;
    }

    async fn kill(&mut self, victims: &[usize]) -> Evidence {
        for victim in victims {
            self.cluster.signal(*victim, Signal::KILL);
        }
        for victim in victims {
            let status = self.cluster.wait_exit(*victim);
            if status.is_some() {
                self.blame(format!("server {victim} was killed and ended by itself with {status:?}"));
            }
        }
        self.hold().await;
        let mut order = victims.to_vec();
        order.shuffle(&mut self.random);
        for victim in &order {
            self.cluster.start_server(*victim);
        }
        Ok(format!("killed {victims:?}, started {order:?}"))
    }

    fn restart_at_once(&mut self, victim: usize) -> Evidence {
        let mut gap = Duration::MAX;
        for _ in 0..RESTARTS_MAX {
            self.cluster.kill(victim);
            let ended = Instant::now();
            self.cluster.start_server(victim);
            gap = ended.elapsed();
            if gap <= RESTART_WITHIN {
                return Ok(format!("killed {victim}, started again after {gap:.1?}"));
            }
        }
        Err(format!("{RESTARTS_MAX} restarts came late, the last one after {gap:?}"))
    }

    async fn terminate(&mut self, victim: usize) -> Evidence {
        self.ask_to_end(victim).await;
        self.hold().await;
        self.cluster.start_server(victim);
        Ok(format!("terminated {victim}"))
    }

    /// Sends SIGTERM, and records a violation unless the server exits with status 0.
    pub(super) async fn ask_to_end(&mut self, victim: usize) {
        self.cluster.signal(victim, Signal::TERM);
        let deadline = Instant::now() + SETTLE;
        while !self.cluster.has_ended(victim) && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        if !self.cluster.has_ended(victim) {
            self.blame(format!("server {victim} does not end when asked to"));
            self.cluster.kill(victim);
            return;
        }
        let status = self.cluster.wait_exit(victim);
        if status != Some(0) {
            self.blame(format!("server {victim} ended with {status:?} when asked to"));
        }
    }

    async fn stop(&mut self, victims: &[usize]) -> Evidence {
        let milliseconds = *[100, 1_000, 2_500, 5_000]
            .get(self.random.random_range(0..4usize))
            .expect("the index is below the length");
        victims.iter().for_each(|victim| self.cluster.signal(*victim, Signal::STOP));
        let are_stopped = self.are_stopped(victims).await;
        tokio::time::sleep(Duration::from_millis(milliseconds)).await;
        let are_still_stopped = self.are_stopped(victims).await;
        victims.iter().for_each(|victim| self.cluster.signal(*victim, Signal::CONT));
        if are_stopped && are_still_stopped {
            Ok(format!("stopped {victims:?} for {milliseconds} ms"))
        } else {
            Err(format!("one of the servers {victims:?} was stopped and ran"))
        }
    }

    /// Whether the kernel reports the servers as stopped within a second.
    async fn are_stopped(&self, victims: &[usize]) -> bool {
        for _ in 0..100 {
            if victims.iter().all(|victim| is_stopped(self.cluster.pid(*victim))) {
                return true;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        false
    }

    /// Kills the leader, and records a violation unless the others elect a successor.
    pub(super) async fn demand_successor(&mut self, leader: usize) -> Evidence {
        self.cluster.kill(leader);
        let began = Instant::now();
        let successor = self.leader().await;
        let took = began.elapsed();
        self.hold().await;
        self.cluster.start_server(leader);
        Ok(format!("killed {leader}, and {} led after {took:.1?}", successor?))
    }

    /// Each server of `cuts` is cut from the servers named with it, for a while.
    async fn cut(&mut self, cuts: &[(usize, Vec<usize>)], way: Way, fate: Fate) -> Evidence {
        for (victim, others) in cuts {
            let others: Vec<String> = others.iter().map(|other| self.network.address(*other)).collect();
            self.network.hold_up(*victim, &others, way, fate).await?;
        }
        self.hold().await;
        self.lift(cuts.iter().map(|(victim, _)| *victim).collect(), cuts.len(), way, fate).await
    }

    /// Removes the filter rules. Fails unless they matched packets on at least `biting_min` servers.
    async fn lift(&self, victims: Vec<usize>, biting_min: usize, way: Way, fate: Fate) -> Evidence {
        let mut counts = Vec::new();
        for victim in &victims {
            counts.push(self.network.counted(*victim).await?);
            self.network.let_through(*victim).await?;
        }
        let is_partial = way != Way::Both || matches!(fate, Fate::Lose(_));
        let bites = |counted: &&Counted| counted.hit > 0 && (!is_partial || counted.passed > 0);
        let account = format!("{way:?} {fate:?} at {victims:?}: {counts:?}");
        if counts.iter().filter(bites).count() >= biting_min {
            Ok(account)
        } else {
            Err(format!("no packet met it: {account}"))
        }
    }

    async fn ring(&mut self) -> Evidence {
        let order = self.cluster.running();
        let count = order.len();
        let far = |at: usize| vec![order[(at + 2) % count], order[(at + count - 2) % count]];
        for (at, victim) in order.iter().enumerate() {
            let far: Vec<String> = far(at).iter().map(|other| self.network.address(*other)).collect();
            self.network.hold_up(*victim, &far, Way::Both, Fate::Drop).await?;
        }
        self.hold().await;
        // Followers that are neighbours of the leader may have nothing to say to the far ones.
        self.lift(order, RING_BITING_MIN, Way::Both, Fate::Drop).await
    }

    async fn flap(&mut self, victim: usize, others: &[usize]) -> Evidence {
        let addresses: Vec<String> = others.iter().map(|other| self.network.address(*other)).collect();
        let mut times = 0;
        for _ in 0..5 {
            self.network.hold_up(victim, &addresses, Way::Both, Fate::Drop).await?;
            // Most cuts are short. The others last well beyond the election of a new leader.
            let longest = if self.random.random_ratio(1, 4) { 5_000 } else { 1_200 };
            let cut = self.random.random_range(200..=longest);
            tokio::time::sleep(Duration::from_millis(cut)).await;
            times += usize::from(self.network.counted(victim).await?.hit > 0);
            self.network.let_through(victim).await?;
            let whole = self.random.random_range(100..600);
            tokio::time::sleep(Duration::from_millis(whole)).await;
        }
        if times >= 3 {
            Ok(format!("cut {victim} off {times} times"))
        } else {
            Err(format!("only {times} of 5 cuts around server {victim} met a packet"))
        }
    }

    async fn lose(&mut self) -> Evidence {
        let percent = self.random.random_range(5..=30);
        let servers = self.cluster.running();
        let cuts: Vec<_> = servers
            .iter()
            .map(|server| (*server, servers.iter().copied().filter(|other| other != server).collect()))
            .collect();
        self.cut(&cuts, Way::In, Fate::Lose(percent)).await
    }

    async fn cut_clients(&mut self, leader: usize) -> Evidence {
        self.network.hold_up(leader, &[CLIENTS.to_owned()], Way::Both, Fate::Drop).await?;
        self.hold().await;
        self.lift(vec![leader], 1, Way::Both, Fate::Drop).await
    }

    async fn slow(&mut self, victim: usize) -> Evidence {
        self.network.slow_down(Flow::From(victim)).await?;
        self.speed_up_later(Flow::From(victim)).await
    }

    /// Takes a shaper away after a while, which must have held something back.
    pub(super) async fn speed_up_later(&mut self, flow: Flow) -> Evidence {
        // On a busy machine, a new server may receive nothing for seconds.
        let deadline = Instant::now() + SETTLE;
        while self.network.held_back(flow).await? == 0 && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        self.hold().await;
        let held_back = self.network.held_back(flow).await?;
        self.network.speed_up(flow).await?;
        if held_back == 0 {
            return Err(format!("the shaper held nothing back: {flow:?}"));
        }
        Ok(format!("slowed {flow:?}: {held_back} packets held back"))
    }
}
