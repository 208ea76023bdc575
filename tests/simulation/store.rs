//! The replicated store under the faults of `trouble.rs`, on slow links, and with copies that are lost,
//! damaged, or out of bytes or inodes.
//!
//! Reads and listings must find each acknowledged object. Every majority of the voters must hold it, and after
//! the last fault every server. One disk at a time may lose data, until the store has made up for it.

pub mod copy;
mod user;

use std::sync::{Arc, Mutex};

use slotkeeper_leader::Submission;
use slotkeeper_raft::Status;
use slotkeeper_raft::store::Room;
use slotkeeper_state::{Command, StorePlace, StoreRecord};
use uuid::Uuid;

use self::copy::{Files, MemoryCopy};
use self::user::{Ledger, User};
use crate::calls::place_of;
use crate::cluster::Cluster;
use crate::tally::{self, Effect};
use crate::trace;
use crate::world::World;

const TROUBLE_MS: u64 = 40_000;
/// Twice the longest pause between two repairs.
const REPAIR_MS: u64 = 60_000;
/// Longer than the limit for a short request.
const SLOW_TRANSFER_MS: u64 = 9_000;
const TURN_MS: u64 = 10;
const KEYS: usize = 40;
/// Only these first keys are removed, so the others stay through all changes of the members.
const REMOVED_KEYS: usize = 8;

/// The minimum count of each fault effect in 100 seeds.
pub const EFFECTS: [(Effect, u64); 6] = [
    (Effect::SlowTransfer, 10),
    (Effect::LostCopy, 40),
    (Effect::DamagedObject, 40),
    (Effect::LostMachine, 10),
    (Effect::MembershipChange, 100),
    (Effect::LeaderChange, 400),
];

struct Run {
    world: World,
    cluster: Cluster,
    ledger: Arc<Mutex<Ledger>>,
    /// The place whose disk has lost data, which the store has not made up for yet.
    harmed: Option<usize>,
    last_term: u64,
}

pub fn run(seed: u64) -> String {
    let size = if seed % 4 == 3 { 5 } else { 3 };
    let mut world = World::new(seed, size);
    let cluster = Cluster::found(&mut world, size, false);
    let has_slow_links = seed % 3 == 2;
    if has_slow_links {
        cluster.network.throttle(user::LARGE_BYTES, SLOW_TRANSFER_MS);
    }
    let mut run = Run { world, cluster, ledger: Arc::default(), harmed: None, last_term: 0 };

    while run.world.now_ms < TROUBLE_MS {
        if run.last_term > 0 {
            run.cluster.trouble(&mut run.world);
        }
        run.cluster.step(&mut run.world);
        if run.world.now_ms.is_multiple_of(TURN_MS) {
            (0..run.cluster.seats.len()).for_each(|place| run.use_store(place));
            run.check_and_harm();
        }
    }
    run.repair();
    if has_slow_links {
        run.store_large_object();
    }

    let acknowledged = run.ledger.lock().unwrap().acknowledged;
    format!(
        "{size} nodes, {} steps of the operator, {acknowledged} objects stored",
        run.cluster.operator.done
    )
}

impl Run {
    fn copy(&self, place: usize) -> &MemoryCopy {
        &self.cluster.seats[place].place.store
    }

    fn promised(&self) -> Vec<String> {
        let ledger = self.ledger.lock().unwrap();
        assert!(ledger.violations.is_empty(), "{:?}", ledger.violations);
        ledger.promised().into_iter().map(|(key, _)| key).collect()
    }

    fn use_store(&mut self, place: usize) {
        let (Some(server), Some(running)) = (&self.world.servers[place], &self.cluster.seats[place].running)
        else {
            return;
        };
        let draw = &mut self.world.draw;
        let is_leader = running.standing.borrow().is_leader();
        if self.world.paused[place].is_some() || !draw.percent(if is_leader { 20 } else { 1 }) {
            return;
        }

        let Some(store) = running.replication.current() else {
            let record = StoreRecord { id: Uuid::max(), place: StorePlace::Replicated, salt: [1; 32] };
            let operation = Command::SetStore(Some(record.into()));
            let leader = server.leader.clone();
            return server
                .machine
                .spawn(async move { drop(leader.submit(Submission::unkeyed(operation.into())).await) });
        };
        let user = User { store, consensus: running.consensus.clone(), ledger: Arc::clone(&self.ledger) };
        let [key, first, second] =
            [KEYS, REMOVED_KEYS, REMOVED_KEYS].map(|keys| format!("k{:02}", draw.index(keys)));
        let kind = draw.index(10);
        let patience_ms = if draw.percent(50) { draw.within(1..=60) } else { 20_000 };
        server.machine.spawn(async move {
            match kind {
                0..=2 if !is_leader => drop(user.store.scrub().await),
                _ if !is_leader => {}
                0..=3 => user.put(&key, kind > 0).await,
                4..=6 => user.get(&key).await,
                7 => user.list().await,
                _ => {
                    user.remove(&[first.clone(), second], patience_ms).await;
                    user.put(&first, kind == 8).await;
                }
            }
        });
    }

    /// The places of the voters, if the newest leader serves and does not change them.
    fn voters(&mut self) -> Option<Vec<usize>> {
        let seats = self.cluster.seats.iter().enumerate();
        let all = seats.filter_map(|(place, seat)| Some((place, seat.running.as_ref()?.consensus.status())));
        let (place, status): (usize, Status) =
            all.max_by_key(|(_, status)| (status.term, status.is_leader()))?;
        let serves = self.world.servers[place].as_ref()?.leader.is_serving() && status.is_leader();
        if !serves || status.term < self.last_term {
            return None;
        }
        self.last_term = status.term;

        let voters =
            status.members.iter().filter(|(member, _)| status.voters().any(|id| id == member.node_id));
        (!status.is_changing_voters).then(|| voters.map(|(member, _)| place_of(&member.api_addr)).collect())
    }

    fn check_and_harm(&mut self) {
        let promised = self.promised();
        let Some(voters) = self.voters() else { return };

        let needed = voters.len().div_ceil(2);
        let mut is_whole = true;
        for key in &promised {
            let holders = voters.iter().filter(|place| self.copy(**place).files().has(key)).count();
            let lost = usize::from(self.harmed.is_some());
            assert!(holders + lost >= needed, "of the voters {voters:?}, only {holders} have {key}");
            is_whole &= holders == voters.len();
        }

        if let Some(place) = self.harmed {
            let files = self.copy(place).files();
            let is_mended = !voters.contains(&place) || (!files.is_lost && files.damaged.is_empty());
            drop(files);
            self.harmed.take_if(|_| is_whole && is_mended);
        }
        self.harm(&voters, &promised);
    }

    fn harm(&mut self, voters: &[usize], promised: &[String]) {
        let place = *self.world.draw.one_of(voters);
        match self.world.draw.index(600) {
            0 => {
                let shortage = *self.world.draw.one_of(&[Room::Bytes(0), Room::NoInodes]);
                self.copy(place).files().shortage = Some(shortage);
            }
            1..=15 => self.copy(place).files().shortage = None,
            _ if self.harmed.is_some() || promised.is_empty() => {}
            16..=17 => self.lose_copy(place, Effect::LostCopy),
            18..=19 => {
                let key = self.world.draw.one_of(promised);
                if self.copy(place).files().has(key) {
                    trace::note(&format!("server {place} damages {key}"));
                    tally::saw(Effect::DamagedObject);
                    self.copy(place).files().damaged.insert(key.clone());
                    self.harmed = Some(place);
                }
            }
            20..=23 => {
                if let Some(place) =
                    self.cluster.operator.next_to_leave().filter(|place| voters.contains(place))
                {
                    self.cluster.switch_off(&mut self.world, place, "has lost its disk before");
                    self.cluster.seats[place].back_at_ms = None;
                    self.lose_copy(place, Effect::LostMachine);
                }
            }
            _ => {}
        }
    }

    fn lose_copy(&mut self, place: usize, effect: Effect) {
        trace::note(&format!("server {place} loses its copy of the store"));
        tally::saw(effect);
        *self.copy(place).files() = Files { is_lost: true, ..Files::default() };
        self.harmed = Some(place);
    }

    /// After the last fault, every server gets every object without a request for it.
    fn repair(&mut self) {
        (0..self.cluster.seats.len()).for_each(|place| self.copy(place).files().shortage = None);
        self.cluster.recover(&mut self.world);

        let voters = self.voters().expect("the cluster has recovered");
        for place in &voters {
            if let Some(store) = self.cluster.seats[*place].running.as_ref().unwrap().replication.current() {
                let machine = &self.world.servers[*place].as_ref().unwrap().machine;
                machine.spawn(async move { drop(store.scrub().await) });
            }
        }

        let until_ms = self.world.now_ms + REPAIR_MS;
        while let Some(place) = voters.iter().find(|place| !self.is_complete(**place)) {
            assert!(self.world.now_ms < until_ms, "server {place} does not catch up");
            (0..100).for_each(|_| self.cluster.step(&mut self.world));
        }
    }

    /// During the faults, few leaders last as long as a slow transfer. After them, it must succeed.
    fn store_large_object(&mut self) {
        let mut seats = self.cluster.seats.iter().enumerate();
        let (place, running) = seats
            .find_map(|(place, seat)| {
                Some((place, seat.running.as_ref().filter(|running| running.standing.borrow().is_leader())?))
            })
            .expect("the cluster has recovered");
        let store = running.replication.current().expect("the cluster has a store");
        let user = User { store, consensus: running.consensus.clone(), ledger: Arc::clone(&self.ledger) };

        let earlier = self.ledger.lock().unwrap().acknowledged;
        let machine = &self.world.servers[place].as_ref().unwrap().machine;
        machine.spawn(async move { user.put(user::LARGE_KEY, false).await });

        let until_ms = self.world.now_ms + 2 * SLOW_TRANSFER_MS;
        while self.ledger.lock().unwrap().acknowledged == earlier {
            assert!(self.world.now_ms < until_ms, "the slow transfer is not acknowledged");
            self.cluster.step(&mut self.world);
        }
    }

    fn is_complete(&self, place: usize) -> bool {
        let files = self.copy(place).files();
        !files.is_lost && self.promised().iter().all(|key| files.has(key))
    }
}
