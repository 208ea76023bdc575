//! Slow disks, slow links and pauses on all servers at once, and the simulation that demands a leader.

use slotkeeper_raft::Timing;

use crate::cluster::Cluster;
use crate::network::Network;
use crate::trace;
use crate::world::World;

/// The longest time until a leader serves, and for how long it must then stay.
const ELECTION_MS: u64 = 30_000;
const STEADY_MS: u64 = 10_000;
/// The longest time until a leader that alone has slow links is replaced.
const HANDOVER_MS: u64 = 4_000;

/// What is added to each sync, or to each message between servers.
#[derive(Debug, Clone, Copy, Default)]
pub struct Slowness {
    pub sync_ms: u64,
    pub link_ms: u64,
}

const CASES: [Slowness; 5] = [
    Slowness { sync_ms: 300, link_ms: 160 },
    Slowness { sync_ms: 300, link_ms: 0 },
    Slowness { sync_ms: 1_000, link_ms: 0 },
    Slowness { sync_ms: 0, link_ms: 160 },
    Slowness { sync_ms: 0, link_ms: 500 },
];

/// Slows all servers, and kills the leader. The simulated disks report no sync times, so the elections must
/// find their timeouts by backing off.
pub fn run(seed: u64) -> String {
    let slowness = CASES[seed as usize % CASES.len()];
    let size = if seed % 3 == 2 { 5 } else { 3 };
    let world = &mut World::new(seed, size);
    let network = Network::new(world.draw.fork(), 4, 0);
    let mut cluster = Cluster::found_with(world, size, Timing::LAN, network);
    cluster.recover(world);

    let (_, term) = cluster.wait_for_leader(world);
    cluster.pause_all(world, 8_000);
    cluster.pass(world, 10_000);
    let (leader, term_after_pause) = cluster.wait_for_leader(world);
    assert_eq!(term_after_pause, term, "a pause of all servers has caused an election");

    // The followers still hear this leader in time, so they would not replace it by themselves.
    cluster.network.add_delay(world.draw.within(160..=300), Some(leader));
    cluster.pass(world, HANDOVER_MS);
    let (slow_leader, (leader, term)) = (leader, cluster.serving_leader(world).expect("a server leads"));
    assert_ne!(leader, slow_leader, "a leader with slow links stays, although the others have fast ones");
    cluster.slow_all(Slowness::default());
    cluster.pass(world, STEADY_MS);

    cluster.slow_all(slowness);
    let is_power_cut = world.draw.percent(50);
    cluster.end(world, leader, is_power_cut);
    let killed_at_ms = world.now_ms;
    let successor = cluster.wait_for_leader(world);
    let took_ms = world.now_ms - killed_at_ms;
    cluster.pass(world, STEADY_MS);
    assert_eq!(cluster.serving_leader(world), Some(successor), "the leader does not stay with {slowness:?}");

    cluster.boot(world, leader);
    cluster.recover(world);
    format!("{size} nodes, {slowness:?}, a leader after {took_ms} ms and {} terms", successor.1 - term)
}

impl Cluster {
    pub fn slow_all(&mut self, slowness: Slowness) {
        trace::note(&format!("all servers have {slowness:?}"));
        self.network.add_delay(slowness.link_ms, None);
        for seat in &self.seats {
            seat.place.disk.add_delay(slowness.sync_ms);
        }
    }

    pub fn pause_all(&mut self, world: &mut World, for_ms: u64) {
        for (place, seat) in self.seats.iter().enumerate() {
            if seat.running.is_some() {
                world.pause(place, for_ms);
            }
        }
    }

    fn pass(&mut self, world: &mut World, duration_ms: u64) {
        for _ in 0..duration_ms {
            self.step(world);
        }
    }

    /// The place and the term of the leader that has a session.
    fn serving_leader(&self, world: &World) -> Option<(usize, u64)> {
        let place =
            world.servers.iter().position(|one| one.as_ref().is_some_and(|one| one.leader.is_serving()))?;
        Some((place, self.seats[place].running.as_ref()?.consensus.status().term))
    }

    fn wait_for_leader(&mut self, world: &mut World) -> (usize, u64) {
        let until_ms = world.now_ms + ELECTION_MS;
        loop {
            if let Some(leader) = self.serving_leader(world) {
                return leader;
            }
            assert!(world.now_ms < until_ms, "no leader serves after {ELECTION_MS} ms");
            self.step(world);
        }
    }
}
