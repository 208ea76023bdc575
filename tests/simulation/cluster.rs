//! Cluster simulation: openraft, our adapters and the leader on simulated machines, networks and disks.
//!
//! `trouble.rs` injects faults, `operator.rs` changes the membership, and `witness.rs` checks each node.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use slotkeeper_raft::{Status, StopReason, Timing};
use slotkeeper_state::Revision;

use crate::disk::SimulatedDisk;
use crate::network::{Network, peer_addr};
use crate::node::{Booting, Ending, Founding, Place, Running};
use crate::operator::Operator;
use crate::tally::Effect;
use crate::trace;
use crate::trouble::Cut;
use crate::unfit::Conditions;
use crate::witness::Witness;
use crate::world::World;

const TROUBLE_MS: u64 = 60_000;
/// The highest loss per 10,000 writes to a peer on a bad network, which one seed in seven has.
const BAD_LOSS_MAX: u64 = 3_000;
/// The interval for checking an unchanged node. Reading its status every millisecond costs a tenth of a run.
const QUIET_LOOK_MS: u64 = 10;
/// How many checks may still find a node running after a failed write.
const LOOKS_AFTER_FAILURE_MAX: u32 = 5;
/// The first byte of a log entry that holds a domain record.
const RECORD: u8 = 1;

/// The minimum count of each fault effect in 500 seeds.
pub const EFFECTS: [(Effect, u64); 17] = [
    (Effect::Crash, 12_000),
    (Effect::LostTail, 1_900),
    (Effect::Cut, 2_000),
    (Effect::FailedWrite, 450),
    (Effect::FullDisk, 2_000),
    (Effect::Pause, 1_300),
    (Effect::ClockJump, 4_000),
    (Effect::Truncation, 500),
    (Effect::InstalledSnapshot, 600),
    (Effect::MembershipChange, 1_900),
    (Effect::LeaderChange, 5_000),
    (Effect::ClosedTaskManager, 250),
    (Effect::LimitedQueue, 450),
    (Effect::FailedStart, 300),
    (Effect::OtherOffer, 1_000),
    (Effect::ElectionChangedHands, 500),
    (Effect::FencedWrite, 1_000),
];

pub struct Cluster {
    pub network: Network,
    pub operator: Operator,
    pub seats: Vec<Seat>,
    pub cut: Option<Cut>,
    pub conditions: Arc<Mutex<Conditions>>,
    pub unfit_until_ms: Option<u64>,
    pub slow_until_ms: Option<u64>,
    founding: Founding,
    witness: Witness,
    /// The committed log as far as a node has applied it: term and content.
    log: Vec<(u64, Bytes)>,
}

/// A node, across its restarts.
pub struct Seat {
    pub place: Place,
    pub running: Option<Running>,
    /// When it comes back, if it is down.
    pub back_at_ms: Option<u64>,
    /// When its disk has space again, if it has none.
    pub space_at_ms: Option<u64>,
    /// It was removed and has ended.
    pub is_gone: bool,
    booting: Option<Booting>,
    /// The next index to compare with the committed log.
    compared: u64,
    revision: Option<Revision>,
    /// How often it was seen to run after a write had failed.
    looks_after_failure: u32,
}

pub fn run(seed: u64) -> String {
    let size = if seed.is_multiple_of(3) { 5 } else { 3 };
    let mut world = World::new(seed, size);
    let mut cluster = Cluster::found(&mut world, size, seed.is_multiple_of(7));
    while world.now_ms < TROUBLE_MS {
        if !cluster.log.is_empty() {
            world.trouble_outside();
            cluster.trouble(&mut world);
        }
        cluster.step(&mut world);
    }
    cluster.recover(&mut world);
    let terms = cluster.log.last().map_or(0, |(term, _)| *term);
    format!(
        "{size} nodes, {} ms, {} entries, {terms} terms, {} steps of the operator, {} writes acknowledged",
        world.now_ms,
        cluster.log.len(),
        cluster.operator.done,
        world.acknowledged()
    )
}

impl Cluster {
    pub fn found(world: &mut World, size: usize, is_bad: bool) -> Self {
        // Most clusters have LAN delays and timeouts; the others have those of a WAN.
        let is_far = world.draw.percent(25);
        let (timing, delay_max_ms, usual_loss_max) =
            if is_far { (Timing::WAN, 80, 300) } else { (Timing::LAN, 15, 80) };
        let loss_max = if is_bad { BAD_LOSS_MAX } else { usual_loss_max };
        let network = Network::new(world.draw.fork(), delay_max_ms, loss_max);
        Self::found_with(world, size, timing, network)
    }

    pub fn found_with(world: &mut World, size: usize, timing: Timing, network: Network) -> Self {
        // Few enough for a node that was away to find its place in the log purged.
        let snapshot_interval_entries = world.draw.within(5..=60);
        let list = (0..size).map(peer_addr).collect();
        let mut cluster = Self {
            network,
            operator: Operator::new(size, world.draw.fork()),
            seats: Vec::new(),
            cut: None,
            conditions: Arc::default(),
            unfit_until_ms: None,
            slow_until_ms: None,
            founding: Founding { list, timing, snapshot_interval_entries },
            witness: Witness::new(),
            log: Vec::new(),
        };
        for _ in 0..size {
            cluster.add_seat(world);
        }
        for place in 0..size {
            cluster.boot(world, place);
        }
        cluster
    }

    /// Ends all faults, and runs until the cluster has recovered.
    pub fn recover(&mut self, world: &mut World) {
        world.calm_down();
        self.calm_down(world);
        world.heal(|world| {
            self.step(world);
            self.agreement()
        });
    }

    fn add_seat(&mut self, world: &mut World) {
        self.seats.push(Seat {
            place: Place::new(self.seats.len(), SimulatedDisk::new(world.draw.fork())),
            running: None,
            back_at_ms: None,
            space_at_ms: None,
            is_gone: false,
            booting: None,
            compared: 0,
            revision: None,
            looks_after_failure: 0,
        });
    }

    pub fn boot(&mut self, world: &mut World, place: usize) {
        trace::note(&format!("server {place} starts"));
        let machine = world.switch_on();
        let seat = &mut self.seats[place];
        seat.booting = Some(seat.place.boot(machine, &self.network, &self.founding));
    }

    /// Kills the process at `place`, and crashes its disk.
    pub fn end(&mut self, world: &mut World, place: usize, is_power_cut: bool) {
        self.network.crash(place, is_power_cut);
        (world.servers[place], world.paused[place]) = (None, None);
        let seat = &mut self.seats[place];
        (seat.running, seat.booting) = (None, None);
        (seat.compared, seat.revision, seat.looks_after_failure) = (0, None, 0);
        seat.place.disk.crash();
        self.witness.crashed(place, seat.place.disk.promises());
    }

    /// Advances the whole simulation by one millisecond.
    pub fn step(&mut self, world: &mut World) {
        self.network.tick(world.now_ms);
        for seat in &self.seats {
            seat.place.disk.tick(world.now_ms);
        }
        if let Some(place) = self.operator.step(world.now_ms, &mut world.calls) {
            self.add_seat(world);
            world.add_place();
            self.boot(world, place);
        }
        self.step_booting(world);
        world.run_servers();
        for place in 0..self.seats.len() {
            self.observe(world, place);
        }
        world.run_the_others();
    }

    fn step_booting(&mut self, world: &mut World) {
        for (place, seat) in self.seats.iter_mut().enumerate() {
            let Some(booting) = &seat.booting else { continue };
            booting.step(world.now_ms);
            match booting.started() {
                None => {}
                Some(Err(error)) => panic!("server {place} can not start: {error}"),
                Some(Ok(consensus)) => {
                    let booting = seat.booting.take().expect("it was just seen");
                    let (server, running) =
                        booting.serve(consensus, world.leader_options(), &self.conditions);
                    trace::note(&format!("server {place} runs"));
                    (world.servers[place], seat.running) = (Some(server), Some(running));
                }
            }
        }
    }

    /// Checks a node's status and the entries that it applied since the last check. Includes a node that has
    /// just stopped, which may have applied and answered a write first.
    fn observe(&mut self, world: &mut World, place: usize) {
        let seat = &mut self.seats[place];
        let Some(running) = &mut seat.running else { return };
        let ending = running.ending.lock().unwrap().take();
        if ending.is_none() && world.paused[place].is_some() {
            return;
        }
        let revision = world.servers[place].as_ref().map(|server| server.replica.revision());
        let has_news = revision != seat.revision || running.standing.has_changed().unwrap_or(true);
        if ending.is_none() && !has_news && !world.now_ms.is_multiple_of(QUIET_LOOK_MS) {
            return;
        }
        seat.looks_after_failure += u32::from(seat.place.disk.has_failed());
        assert!(
            seat.looks_after_failure <= LOOKS_AFTER_FAILURE_MAX,
            "server {place} outlives a failed write"
        );
        running.standing.mark_unchanged();
        let status = running.consensus.status();
        self.witness.look(place, &status, &seat.place.disk);
        // A membership entry changes no revision, and a node that installs a snapshot never shows it.
        if revision != seat.revision || status.applied_index >= seat.compared {
            seat.revision = revision;
            self.compare(world, place, status.applied_index);
        }
        if let Some(ending) = ending {
            self.ended(world, place, ending);
        }
    }

    /// Handles a node that stopped by itself, which is allowed only after its removal or a failed write. A
    /// paused node may notice the failure after the disk has space again.
    fn ended(&mut self, world: &mut World, place: usize, ending: Ending) {
        match ending {
            Ending::Stopped(StopReason::Removed) if self.operator.removes(place) => {
                self.switch_off(world, place, "has learned it");
            }
            Ending::Stopped(StopReason::Storage(error)) if self.seats[place].place.disk.has_failed() => {
                trace::note(&format!("server {place} ends: {error}"));
                self.end(world, place, false);
                self.seats[place].back_at_ms = Some(world.now_ms);
            }
            Ending::Stopped(reason) => panic!("server {place} ended by itself: {reason:?}"),
            Ending::Fault(fault) => panic!("server {place} ended by itself: {fault:?}"),
        }
    }

    /// A node that was removed is gone for ever.
    pub fn switch_off(&mut self, world: &mut World, place: usize, why: &str) {
        trace::note(&format!("server {place} was removed and {why}"));
        self.end(world, place, false);
        self.seats[place].is_gone = true;
    }

    /// Compares the entries that a node applied with the committed log, and extends that log. The replica may
    /// be ahead of the node's status.
    fn compare(&mut self, world: &mut World, place: usize, applied: u64) {
        let seat = &mut self.seats[place];
        while seat.compared <= applied || seat.revision > Some(world.oracle.state().revision()) {
            let index = seat.compared;
            seat.compared += 1;
            let Some((term, content)) = seat.place.disk.archived(index) else {
                assert!(index <= applied, "server {place} applied {index}, which it does not have");
                continue;
            };
            let at = usize::try_from(index).unwrap();
            match self.log.get(at) {
                // An installed snapshot may have replaced diverging entries that were never applied.
                Some(_) if index <= seat.place.disk.snapshot_index() => {}
                Some(known) => assert_eq!(
                    (known.0, &known.1),
                    (term, &content),
                    "server {place} applied another entry at {index}"
                ),
                None => {
                    assert_eq!(at, self.log.len(), "server {place} applied {index} before what precedes it");
                    if content.first() == Some(&RECORD) {
                        world.oracle.committed(&content[1..]);
                    }
                    self.log.push((term, content));
                }
            }
        }
    }

    /// Checks that one node leads, all others follow it, and the members are those that the operator wants.
    fn agreement(&self) -> Result<(), String> {
        let running = self.seats.iter().filter_map(|seat| seat.running.as_ref());
        let all: Vec<Status> = running.map(|running| running.consensus.status()).collect();
        let mut leaders = all.iter().filter(|status| status.is_leader());
        let (Some(leader), None) = (leaders.next(), leaders.next()) else {
            return Err("there is not exactly one leader".to_owned());
        };
        let agrees = |status: &&Status| {
            let follows = status.leader.as_ref().is_some_and(|member| member.node_id == leader.node_id);
            let is_settled = status.members == leader.members && !status.is_changing_voters;
            status.term == leader.term && follows && is_settled
        };
        if let Some(other) = all.iter().find(|status| !agrees(status)) {
            return Err(format!("{leader:?}\nand {other:?}"));
        }
        let (wanted, voters) = (self.operator.voters(), leader.voters().collect::<Vec<u64>>());
        match wanted.as_ref() == Some(&voters) && voters.len() == leader.members.len() {
            true => Ok(()),
            false => Err(format!("the operator wants {wanted:?} and the members are {:?}", leader.members)),
        }
    }
}
