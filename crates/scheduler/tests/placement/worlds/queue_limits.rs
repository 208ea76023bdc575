//! The limits of a queue on time, memory and owners, and batches that wait for a date.

use slotkeeper_scheduler::Cause;
use slotkeeper_state::*;

use super::shorthand::{fleet, line};
use super::world::World;
use crate::level_2::{change, lasting, slots, spec};
use crate::level_3::submit;
use crate::pools::{config, put};
use crate::support::*;

const HOUR_MS: u64 = 3_600_000;

impl World {
    /// The queues `a` and `b` under `top`, which has these limits.
    fn limit(&mut self, limits: QueueLimits) {
        let tree = change([spec("top"), spec("a").under("top"), spec("b").under("top")]);
        self.try_command(with_limits(tree, &queue("top"), limits)).unwrap();
    }

    fn limit_owners(&mut self, count: u64) {
        self.limit(QueueLimits { owner_maximum: slots(count), ..QueueLimits::default() });
    }

    fn start_as(&mut self, owner: &str, id: &str, leaf: &str, priority: i32, wanted: Requirement) {
        self.put_as(owner, id, leaf, priority);
        self.run(declaration(id, 1, vec![wanted]));
        self.pass(1);
    }

    fn submitted(&mut self, id: &str, wanted: Requirement) -> Result<Requirement, Rejection> {
        self.declare(id, "a", 0, Vec::new());
        self.try_run(submit(id, wanted, 1, 0))?;
        Ok(self.state.jobs().get(&job(id)).unwrap().batch.as_ref().unwrap().spec.requirement.clone())
    }
}

fn wanting(min: u32, desired: u32) -> Requirement {
    line(min, desired, WorkSpec::default())
}

#[test]
fn one_owner_gets_the_maximum_across_jobs_and_leaves_and_others_get_the_rest() {
    let mut world = fleet(&[8]);
    world.limit_owners(3);
    world.start_as("alice", "first", "a", 0, wanting(0, 2));
    world.start_as("alice", "second", "b", 0, wanting(0, 5));
    world.start_as("bob", "other", "b", 0, wanting(0, 5));
    assert_eq!(world.held(["first", "second", "other"]), [2, 1, 3]);
    assert!(world.why("second").contains("owner_maximum of queue `top`"), "{}", world.why("second"));

    world.change_leader();
    world.run(Command::DeleteJob { id: job("first") });
    world.pass(1);
    assert_eq!(world.held(["second", "other"]), [3, 3]);

    world.limit_owners(4);
    world.pass(1);
    assert_eq!(world.held(["second", "other"]), [4, 4]);
}

#[test]
fn a_gang_at_the_owner_maximum_keeps_and_takes_nothing_from_other_people() {
    let mut world = fleet(&[4]);
    world.limit_owners(3);
    world.preempt(1);
    world.start_as("alice", "running", "a", 9, wanting(0, 2));
    world.start_as("alice", "gang", "a", 5, wanting(2, 2));
    world.start_as("bob", "low", "a", 0, wanting(0, 2));

    world.pass(120);
    assert_eq!(world.held(["running", "gang", "low"]), [2, 0, 2]);
}

#[test]
fn a_gang_above_the_owner_maximum_never_fits() {
    let mut world = fleet(&[8]);
    world.limit_owners(3);
    world.start_as("alice", "gang", "a", 0, wanting(4, 4));

    let missing = world.explain(&job("gang")).missing.remove(0);
    assert!(missing.cause == Cause::NeverFits && missing.detail.contains("owner_maximum"), "{missing:?}");
}

#[test]
fn a_pool_starts_no_worker_beyond_the_owner_maximum() {
    let mut world = World::new();
    world.limit_owners(2);
    world.run(put("pool", pool::PoolConfig { max: 10, ..config(1, 1) }));
    world.start_as("alice", "first", "a", 0, wanting(0, 4));
    world.start_as("alice", "second", "b", 0, wanting(0, 4));

    world.pass(15);
    assert_eq!(world.state.pools().workers().len(), 2);
    assert_eq!(world.held(["first", "second"]).iter().sum::<usize>(), 2);
}

#[test]
fn a_batch_inherits_the_defaults_and_is_refused_above_the_maximum() {
    let mut world = fleet(&[1]);
    world.limit(QueueLimits {
        time_default_ms: Some(HOUR_MS),
        time_max_ms: Some(2 * HOUR_MS),
        memory_per_core_default_bytes: Some(1 << 30),
        ..QueueLimits::default()
    });

    let half_a_core = Requirement { profile: Some(profile(500, 0)), ..wanting(0, 1) };
    let stored = world.submitted("plain", half_a_core).unwrap();
    assert_eq!(stored.profile, Some(profile(500, 1 << 29)));
    assert_eq!(stored.work.unwrap().max_duration_ms, Some(HOUR_MS));

    let refusal = world.submitted("long", line(0, 1, lasting(3 * HOUR_MS))).unwrap_err();
    assert!(refusal.to_string().contains("at most 2h, the time_max of queue `top`"), "{refusal}");

    world.add(1);
    world.start("service", "a", 0, wanting(0, 1));
    assert_eq!(
        world
            .state
            .allocations()
            .get(&world.slots("service")[0])
            .unwrap()
            .work
            .as_ref()
            .unwrap()
            .max_duration_ms,
        None
    );
}

#[test]
fn a_batch_cannot_move_into_a_queue_with_a_shorter_maximum() {
    let mut world = World::new();
    world.limit(QueueLimits { time_max_ms: Some(HOUR_MS), ..QueueLimits::default() });
    world.submit_batch("unlimited", "default", 0, wanting(0, 1));

    let refusal = world.try_run(put_job("unlimited", "a")).unwrap_err();
    assert!(refusal.to_string().contains("time_max"), "{refusal}");
}

#[test]
fn a_batch_starts_at_its_begin_also_under_a_new_leader() {
    let mut world = fleet(&[1]);
    let begin_ms = Some(world.state.dates().of(world.state.now()) + 10_000);
    world.submit_with(
        "later",
        "default",
        wanting(0, 1),
        BatchOptions { begin_ms, ..BatchOptions::default() },
    );
    world.pass(9);
    assert_eq!(world.held(["later"]), [0]);

    world.change_leader();
    world.pass(1);
    assert_eq!(world.held(["later"]), [1]);
}
