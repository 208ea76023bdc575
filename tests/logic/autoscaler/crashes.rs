//! Exactly once: the leader changes at any step, and the calls of former leaders arrive late.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use slotkeeper_scheduler::autoscaler::{Action, Call, CallResult, Observed};
use slotkeeper_state::pool::PoolConfig;
use slotkeeper_state::*;
use slotkeeper_testkit::counts::count_from;

use super::world::World;
use crate::pools::{config, pool};
use crate::support::*;

/// Only one seed in three starts an orphan, so a short run adds at most this many seeds until it has seen one.
const EXTRA_SEEDS_MAX: u64 = 50;

#[derive(Default)]
struct Run {
    decided: Vec<PoolCommand>,
    /// Calls in flight, each with whether its sender still leads.
    sent: Vec<(Call, bool)>,
    answered: Vec<(Call, CallResult)>,
    repeated_starts: u32,
    orphans: u32,
}

fn take<T>(items: &mut Vec<T>, random: &mut StdRng) -> Option<T> {
    (!items.is_empty()).then(|| items.swap_remove(random.random_range(0..items.len())))
}

impl Run {
    fn step(&mut self, world: &mut World, random: &mut StdRng) {
        match random.random_range(0..40) {
            0..2 => {
                world.change_leader();
                self.sent.iter_mut().for_each(|(_, is_current)| *is_current = false);
                self.answered.clear();
            }
            2..5 => {
                world.want(&format!("job-{}", random.random_range(0..2)), 0, random.random_range(0..3) * 5)
            }
            5..8 => world.schedule(),
            8..12 => self.decided.extend(world.decide()),
            12..19 if !self.decided.is_empty() => {
                world.run(Command::Pool(self.decided.remove(0)));
            }
            19..23 => self.sent.extend(world.due().into_iter().map(|call| (call, true))),
            23..30 => self.deliver(world, random),
            30..35 => take(&mut self.answered, random)
                .into_iter()
                .for_each(|(call, result)| world.record(&call, &result)),
            35..37 => world.boot(),
            37 => {
                let Some((id, instance)) = world.instances.iter_mut().next() else { return };
                if random.random() {
                    instance.observed = Observed::Failed("OOMKilled".into());
                } else {
                    self.decided.push(PoolCommand::Notice { id: task_manager(id), deadline_ms: 5_000 });
                }
            }
            _ => world.ledger.wall_ms += random.random_range(0..4_000),
        }
    }

    fn deliver(&mut self, world: &mut World, random: &mut StdRng) {
        let Some((call, is_current)) = take(&mut self.sent, random) else { return };
        if let Action::Start(id) = &call.action {
            self.repeated_starts += u32::from(world.instances.contains_key(id.as_str()));
            self.orphans += u32::from(!world.ledger.state.pools().workers().contains_key(id));
        }
        let result = world.execute(&call);
        // A call may take effect and time out all the same.
        let result = if random.random_ratio(1, 8) { Err("timed out".into()) } else { result };
        self.answered.extend(is_current.then_some((call, result)));
    }
}

#[test]
fn no_worker_is_started_twice_or_leaked_whenever_the_leader_changes() {
    let first: u64 = std::env::var("SLOTKEEPER_FIRST_SEED").map_or(0, |seed| seed.parse().unwrap());
    let end = first + count_from("SLOTKEEPER_POOL_SEEDS", 4, 40);
    let (mut repeated_starts, mut orphans) = (0, 0);
    for seed in first..end + EXTRA_SEEDS_MAX {
        let has_seen_both_faults = repeated_starts > 0 && orphans > 0;
        if seed >= end && has_seen_both_faults {
            break;
        }

        println!("SLOTKEEPER_FIRST_SEED={seed}");
        let limited = |slots, cost| PoolConfig { max: 4, idle_timeout_ms: 2_000, ..config(slots, cost) };
        let mut world = World::new([("small", limited(1, 10)), ("large", limited(4, 30))]);
        let (mut run, mut random) = (Run::default(), StdRng::seed_from_u64(seed));
        for _ in 0..600 {
            run.step(&mut world, &mut random);
            for name in ["small", "large"].map(pool) {
                assert!(
                    world
                        .ledger
                        .state
                        .pools()
                        .workers_of(&name)
                        .filter(|(_, worker)| !worker.has_notice)
                        .count()
                        <= 4
                );
            }
        }
        while !run.sent.is_empty() {
            run.deliver(&mut world, &mut random);
        }
        world.change_leader();
        for job in ["job-0", "job-1"] {
            world.want(job, 0, 0);
        }
        world.pass(30);
        assert_eq!((world.instances.len(), world.size("small"), world.size("large")), (0, 0, 0));
        assert!(
            world.ledger.state.task_managers().is_empty()
                && world.ledger.state.kept_cordons().by_id().is_empty()
        );
        assert!(world.created.values().all(|count| *count <= 1), "{:?}", world.created);
        world.want("job-0", 20, 20);
        world.pass(310);
        assert_eq!(world.held("job-0"), 20);
        (repeated_starts, orphans) = (repeated_starts + run.repeated_starts, orphans + run.orphans);
    }
    assert!(repeated_starts > 0 && orphans > 0, "{repeated_starts} repeated starts, {orphans} orphans");
}

#[test]
fn a_new_leader_adopts_starting_workers() {
    let mut world = World::new([("a", config(1, 1))]);
    world.want("job", 0, 50);
    for _ in 0..4 {
        world.scale();
        world.change_leader();
    }
    world.pass(2);
    assert_eq!((world.held("job"), world.created.len()), (50, 50));
}

#[test]
fn a_removed_worker_cannot_register_and_a_stopping_one_cannot_be_uncordoned() {
    let mut world = World::new([("a", config(1, 1))]);
    world.want("job", 0, 1);
    world.pass(2);
    let id = world.instances.keys().next().unwrap().clone();
    world.run(Command::Pool(PoolCommand::Delete(pool("a"))));
    world.pass(60);
    assert_eq!((world.held("job"), world.instances.len()), (1, 1));
    assert!(!world.run(Command::Uncordon { id: task_manager(&id) }));
    world.want("job", 0, 0);
    world.pass(2);
    assert!(world.instances.is_empty() && world.ledger.state.pools().all().is_empty());
    assert!(!world.run(register(&id, "late", config(1, 1).template.offer.clone())));
}

#[test]
fn a_provider_that_cannot_end_a_worker_blocks_neither_its_successor_nor_the_deletion() {
    let mut world = World::new([("a", PoolConfig { min: 1, max: 1, ..config(1, 1) })]);
    world.scale();
    let id = task_manager(world.instances.keys().next().unwrap());
    assert!(!world.run(Command::Pool(PoolCommand::Forget(id.clone()))));
    world.run(Command::Pool(PoolCommand::Report(id.clone(), WorkerReport::Failed("401".into()))));
    assert_eq!(world.ledger.state.pools().room(&pool("a")), 0);
    world.run(crate::pools::put(
        "a",
        PoolConfig { provider: Name::new("other").unwrap(), max: 1, ..config(1, 1) },
    ));
    assert_eq!(world.ledger.state.pools().room(&pool("a")), 1);
    world.run(Command::Pool(PoolCommand::Delete(pool("a"))));
    assert!(world.run(Command::Pool(PoolCommand::Forget(id))) && world.ledger.state.pools().all().is_empty());
}
