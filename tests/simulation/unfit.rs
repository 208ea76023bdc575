//! Servers that are alive but unfit to lead: the faults, and the simulation that demands a handover.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use slotkeeper_leader::Leader;
use slotkeeper_raft::Timing;
use slotkeeper_raft::{Check, FitnessProbes, ProbeError};

use crate::calls::place_of;
use crate::cluster::Cluster;
use crate::network::Network;
use crate::trace;
use crate::world::World;

/// 3 s with the default timing.
const HANDOVER_LEASES: u64 = 10;
/// A probe of an API that accepts connections and never answers takes longer.
const SLOW_HANDOVER_LEASES: u64 = 24;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    BothPorts,
    ApiPort,
    PeerPort,
    Store,
    Clock,
    /// The API does not answer while the server leads.
    Overload,
}

pub const FAULTS: [Fault; 6] =
    [Fault::ApiPort, Fault::BothPorts, Fault::Overload, Fault::PeerPort, Fault::Store, Fault::Clock];

/// What the probes of all servers find.
#[derive(Default)]
pub struct Conditions {
    faults: BTreeMap<usize, Fault>,
    leader: Option<usize>,
    /// The servers that reach no other server's API.
    without_route: BTreeSet<usize>,
    /// The store's service is unsure for a while before and after each outage.
    is_store_unsure: bool,
}

pub struct Probes {
    pub place: usize,
    pub leader: Leader,
    pub conditions: Arc<Mutex<Conditions>>,
}

#[async_trait]
impl FitnessProbes for Probes {
    async fn api(&self, address: &str, connect_timeout: Duration) -> Result<(), ProbeError> {
        let target = place_of(address);
        let (fault, leader, lacks_route) = {
            let known = self.conditions.lock().unwrap();
            (known.faults.get(&target).copied(), known.leader, known.without_route.contains(&self.place))
        };

        if lacks_route || matches!(fault, Some(Fault::ApiPort | Fault::BothPorts)) {
            tokio::time::sleep(connect_timeout).await;
            return Err(ProbeError::Connect("timed out".to_owned()));
        }
        if fault == Some(Fault::Overload) && leader == Some(target) {
            std::future::pending::<()>().await;
        }
        Ok(())
    }

    fn store(&self) -> Check {
        let known = self.conditions.lock().unwrap();
        match known.faults.get(&self.place) {
            _ if known.is_store_unsure => Check::Unsure,
            Some(Fault::Store) => Check::Failing,
            _ => Check::Passing,
        }
    }

    fn is_disk_full(&self) -> bool {
        self.leader.is_disk_full()
    }
}

/// Gives one fault to the leader, then to a follower, and then to all servers.
pub fn run(seed: u64) -> String {
    let fault = FAULTS[seed as usize % FAULTS.len()];
    let size = if seed % 5 == 4 { 5 } else { 3 };
    let world = &mut World::new(seed, size);
    let network = Network::new(world.draw.fork(), 4, 0);
    let mut cluster = Cluster::found_with(world, size, Timing::LAN, network);
    cluster.recover(world);
    // The probes of a server that started late have failed.
    cluster.pass_leases(world, HANDOVER_LEASES);
    if matches!(fault, Fault::ApiPort | Fault::BothPorts | Fault::PeerPort) {
        cluster.slow_links_briefly(world);
    }

    let leases = if fault == Fault::Overload { SLOW_HANDOVER_LEASES } else { HANDOVER_LEASES };
    let (first, term) = cluster.leader_and_term();
    cluster.make_unfit(world, &[first], fault);
    cluster.pass_leases(world, leases);
    let (second, next_term) = cluster.leader_and_term();
    assert_ne!(second, first, "a leader with the fault {fault:?} keeps leading");
    assert_eq!(next_term, term + 1, "the handover took more than one election");
    assert!(world.servers[second].as_ref().unwrap().leader.is_serving(), "the successor does not serve");

    cluster.conditions.lock().unwrap().without_route.insert(first);
    cluster.pass_leases(world, HANDOVER_LEASES);
    assert_eq!(cluster.leader_and_term(), (second, next_term), "one follower has deposed a good leader");
    cluster.recover(world);

    // With all peer ports blocked there is no cluster.
    if !matches!(fault, Fault::BothPorts | Fault::PeerPort) {
        cluster.share_fault(world, fault, leases);
    }
    format!("{size} nodes, {fault:?}, {} ms", world.now_ms)
}

impl Cluster {
    /// From now on, exactly these servers have the fault. A wrong clock stays wrong.
    pub fn make_unfit(&mut self, world: &mut World, places: &[usize], fault: Fault) {
        trace::note(&format!("the servers {places:?} have the fault {fault:?}"));
        self.conditions.lock().unwrap().faults = places.iter().map(|place| (*place, fault)).collect();

        let blocked = |port: Fault| match fault == port || fault == Fault::BothPorts {
            true => places.iter().copied().collect(),
            false => BTreeSet::new(),
        };
        self.network.block_ports(blocked(Fault::PeerPort));
        world.calls.unreachable = blocked(Fault::ApiPort);

        if fault == Fault::Clock {
            for server in places.iter().filter_map(|place| world.servers[*place].as_ref()) {
                server.machine.set_wall_offset_ms(3_600_000);
            }
        }
    }

    pub fn make_all_fit(&mut self, world: &mut World) {
        self.unfit_until_ms = None;
        *self.conditions.lock().unwrap() = Conditions::default();
        self.network.block_ports(BTreeSet::new());
        world.calls.unreachable.clear();
    }

    /// Slow answers that are over must not delay the detection of a blocked port.
    fn slow_links_briefly(&mut self, world: &mut World) {
        self.network.add_delay(Timing::LAN.election_max_ms * 2, None);
        self.pass_leases(world, HANDOVER_LEASES * 2);
        self.network.add_delay(0, None);
        self.pass_leases(world, HANDOVER_LEASES * 2);
    }

    fn share_fault(&mut self, world: &mut World, fault: Fault, leases: u64) {
        let before = self.leader_and_term();
        let all: Vec<_> = (0..self.seats.len()).collect();
        for (places, leases) in [(&all[..], leases), (&[], HANDOVER_LEASES / 2)] {
            self.conditions.lock().unwrap().is_store_unsure = true;
            self.make_unfit(world, places, fault);
            self.pass_leases(world, 4);
            self.conditions.lock().unwrap().is_store_unsure = false;
            self.pass_leases(world, leases);
        }
        assert_eq!(self.leader_and_term(), before, "leadership has moved for the shared fault {fault:?}");
    }

    fn pass_leases(&mut self, world: &mut World, leases: u64) {
        for _ in 0..leases * Timing::LAN.election_max_ms {
            self.conditions.lock().unwrap().leader = world
                .servers
                .iter()
                .position(|server| server.as_ref().is_some_and(|one| one.leader.is_serving()));
            self.step(world);
        }
    }

    fn leader_and_term(&self) -> (usize, u64) {
        let all = self.seats.iter().map(|seat| seat.running.as_ref().unwrap().consensus.status());
        let newest =
            all.enumerate().filter(|(_, status)| status.is_leader()).max_by_key(|(_, status)| status.term);
        newest.map(|(place, status)| (place, status.term)).expect("a server leads")
    }
}
