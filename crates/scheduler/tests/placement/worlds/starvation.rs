//! Seeded worlds in which a large job competes with an endless stream of small work without time limits.
//!
//! The estimates are far off, a service may never end, and the leader changes. `SLOTKEEPER_WORLDS` sets the
//! number of worlds.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use slotkeeper_state::*;
use slotkeeper_testkit::counts::count_from;

use super::shorthand::{line, task};
use super::world::World;
use crate::level_2::{change, slots, spec};
use crate::support::*;

const RUN_SECONDS_MAX: u64 = 8;
/// Five times the longest run, and the minute in which a job that cannot start may hold the reservation.
const WAIT_SECONDS_MAX: u64 = 5 * RUN_SECONDS_MAX + 60;

/// Small jobs, of which some always wait.
struct Stream {
    random: StdRng,
    has_services: bool,
    has_one_owner: bool,
    /// The seconds that each job has yet to run.
    left: BTreeMap<String, u64>,
    count: usize,
}

impl Stream {
    fn step(&mut self, world: &mut World) {
        for (id, left) in self.left.clone() {
            if world.held([&id]) == [0] {
                continue;
            }
            self.left.insert(id.clone(), left - 1);
            if left == 1 {
                self.left.remove(&id);
                if world.state.jobs().get(&job(&id)).unwrap().batch.is_some() {
                    world.finish(&id);
                }
                world.run(Command::DeleteJob { id: job(&id) });
            }
        }

        while self.left.keys().filter(|id| world.held([id]) == [0]).count() < 3 {
            self.count += 1;
            let id = format!("small-{}", self.count);
            self.left.insert(id.clone(), self.random.random_range(4..=RUN_SECONDS_MAX));
            if self.has_services && self.random.random() {
                world.declare(&id, "default", 0, vec![line(0, 1, WorkSpec::default())]);
                world.schedule();
            } else {
                let owner = if self.has_one_owner { "ann" } else { &id };
                mislead(world, owner);
                world.submit_as(owner, &id, task(0, 1));
            }
        }
        if self.random.random_bool(0.03) {
            world.change_leader();
        }
        world.pass(1);
    }
}

/// A task that ends at once, on a machine of its own, makes its owner's estimate far too short.
fn mislead(world: &mut World, owner: &str) {
    let id = format!("instant-{}", world.state.revision().0);
    let mut instant = task(0, 1);
    instant.rules.constraints.push(Constraint::TaskManager(task_manager("side")));
    world.put_as(owner, &id, "side", 0);
    world.run(crate::level_3::submit(&id, instant, 1, 0));
    world.schedule();
    world.finish(&id);
}

fn play(seed: u64, searches_beside: bool) {
    let mut random = StdRng::seed_from_u64(seed);
    let mut world = World::new();
    if searches_beside {
        world.search_beside();
    }
    let (machines, size) = (random.random_range(2..=3), *[6, 8].choose(&mut random).unwrap());
    (0..machines).for_each(|_| world.add(size));
    let side =
        pool::Template { queues: [queue("side")].into(), ..(*crate::pools::config(1, 0).template).clone() };
    world.join(&task_manager("side"), &side);

    let mut limits = QueueLimits::default();
    let mut tree = change([spec("default"), spec("side")]);
    match seed % 4 {
        1 => tree.put[0].1.maximum = slots(u64::from(size) + 2),
        2 => limits.owner_maximum = slots(u64::from(size) + 1),
        _ => {}
    }
    world.try_command(with_limits(tree, &queue("default"), limits)).unwrap();
    if random.random() {
        world.start("endless", "default", 0, line(1, 1, WorkSpec::default()));
        let all = machines * size;
        world.submit_as("bob", "impossible", task(all, all));
    }

    let has_services = random.random_bool(0.3);
    let exclusive = WorkSpec { exclusive: seed % 4 == 3, ..(*task(0, 1).work.unwrap()).clone() };
    let mut stream =
        Stream { random, has_services, has_one_owner: seed % 4 == 2, left: BTreeMap::new(), count: 0 };
    (0..RUN_SECONDS_MAX).for_each(|_| stream.step(&mut world));
    world.submit_as("ann", "large", line(size, size, exclusive));

    let waited = (0..=WAIT_SECONDS_MAX).find(|_| {
        stream.step(&mut world);
        world.held(["large"]) != [0]
    });
    assert!(waited.is_some(), "seed {seed}: the large job starves: {}", world.why("large"));

    // The small jobs that have waited meanwhile get their turn too.
    world.finish("large");
    let waiting: Vec<_> = stream.left.keys().cloned().collect();
    let have_run = (0..=WAIT_SECONDS_MAX).any(|_| {
        stream.step(&mut world);
        waiting.iter().all(|id| !stream.left.contains_key(id))
    });
    assert!(have_run, "seed {seed}: small jobs starve");
}

#[test]
fn no_job_starves_however_wrong_the_estimates_are() {
    (0..count_from("SLOTKEEPER_WORLDS", 4, 40)).for_each(|seed| play(seed, false));
}

#[test]
fn no_job_starves_if_reservations_are_planned_on_copies() {
    (0..count_from("SLOTKEEPER_WORLDS", 4, 40)).for_each(|seed| play(seed, true));
}
