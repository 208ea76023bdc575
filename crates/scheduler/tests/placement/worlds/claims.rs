//! Claims, guarantees, charges and pools, and the tries that a change costs.

use std::sync::Arc;

use slotkeeper_state::Reclaim;
use slotkeeper_state::pool::PoolConfig;
use slotkeeper_state::*;

use super::shorthand::{fleet, line};
use super::world::World;
use crate::level_2::*;
use crate::pools::{config, pool, put};
use crate::support::*;

const CPU: Resource = Resource::Plain(0);

fn slots(min: u32, desired: u32) -> Requirement {
    requirement("w", min, desired)
}

#[test]
fn a_job_in_a_crash_loop_gives_up_its_room_and_stops_preempting() {
    let mut world = fleet(&[4]);
    world.preempt(1);
    world.start("healthy", "default", 0, slots(4, 4));
    world.start("broken", "default", 9, slots(1, 1));
    for second in 0..100 {
        world.pass(1);
        world.slots("broken").into_iter().for_each(|slot| world.crash(slot));
        if second == 50 {
            world.change_leader();
        }
    }
    let victims =
        world.history.iter().filter(|(_, event)| matches!(event, Event::AllocationRevoking { .. })).count();
    assert_eq!((victims, world.held(["healthy"])), (4, [4]));
    assert!(world.why("broken").contains("preempts nothing"));
}

#[test]
fn notices_are_withdrawn_as_far_as_they_are_not_needed_or_cannot_help() {
    let mut world = fleet(&[2, 2]);
    world.preempt(60);
    world.start("low", "default", 0, slots(0, 4));
    world.start("high", "default", 1, slots(4, 4));
    let deadline = world.state.due_at();
    world.change_leader();
    world.add(1);
    world.pass(1);
    assert_eq!((world.state.indexes().revoked().len(), world.state.due_at()), (3, deadline));
    world.drain("tm-0", 600);
    world.pass(1);
    assert_eq!(world.state.indexes().revoked().len(), 0);
}

#[test]
fn a_guarantee_counts_by_the_resource_that_is_short() {
    for preempts in [true, false] {
        let (mut world, mut template) = (World::new(), config(64, 0).template);
        Arc::make_mut(&mut template).devices = (0..4).map(gpu).collect();
        world.join(&task_manager("tm"), &template);
        for queue in ["a", "b"] {
            world.queue(queue, |queue| {
                queue.policy.guaranteed.set(&CPU, 4000);
                queue.policy.guaranteed.set(&Resource::Extended(name("gpu.millidevices")), 2000);
            });
        }
        world.start("etl", "a", 0, slots(0, 56));
        world.start("borrower", "b", 0, line(0, 4, on_gpus(1000)));
        world.start("owner", "a", 0, line(0, 4, on_gpus(1000)));
        if preempts {
            world.preempt(1);
        } else {
            world.run(Command::Release {
                job: job("borrower"),
                allocations: world.slots("borrower")[..2].to_vec(),
            });
        }
        world.pass(5);
        assert_eq!(world.held(["etl", "borrower", "owner"]), [56, 2, 2]);
    }
}

#[test]
fn a_borrowing_gang_goes_last_and_its_priority_protects_it_unless_reclaim_is_any() {
    let mut world = fleet(&[8]);
    world.preempt(1);
    for (queue, slots) in [("a", 2), ("b", 6)] {
        world.queue(queue, |queue| queue.policy.guaranteed.slots = Some(slots));
    }
    world.start("single", "a", 1, slots(0, 1));
    world.start("gang", "a", 1, slots(7, 7));
    world.start("owner", "b", 0, slots(0, 1));
    assert!(world.why("owner").contains("`reclaim`"));
    let scheduling = SchedulingPatch { reclaim: Some(Reclaim::Any), ..Default::default() };
    world.run(Command::ChangeSettings(SettingsPatch { scheduling, ..Default::default() }));
    for (desired, held) in [(1, [0, 7, 1]), (4, [1, 0, 4])] {
        world.start("owner", "b", 0, slots(0, desired));
        world.pass(3);
        assert_eq!(world.held(["single", "gang", "owner"]), held);
    }
}

#[test]
fn a_priority_above_the_maximum_of_any_ancestor_is_refused() {
    let mut world = World::new();
    world.queue("top", |queue| queue.policy.priority_max = Some(5));
    world.queue("leaf", |queue| queue.policy.parent = QueueName::new("top").ok());
    let put = |priority| Command::PutJob {
        id: job("job"),
        queue: QueueName::new("leaf").unwrap(),
        priority,
        job_master_id: None,
        lease_ms: None,
        details: Default::default(),
        takeover: None,
    };
    world.run(put(5));
    assert!(world.try_run(put(6)).unwrap_err().to_string().contains("priority_max of queue `top`"));
}

#[test]
fn a_queue_is_charged_for_a_whole_exclusive_worker_and_for_omitted_memory() {
    let mut world = fleet(&[4, 4]);
    world.queue("a", |queue| queue.maximum.set(&Resource::Plain(1), 6 << 30));
    let used = |world: &World| world.state.queues()[&QueueName::new("a").unwrap()].used.clone();
    world.start("alone", "a", 0, line(2, 2, exclusive()));
    assert_eq!((world.hosts("alone"), used(&world).slots), (vec!["tm-0"; 2], 4));
    world.start(
        "small",
        "a",
        0,
        Requirement { profile: Some(profile(100, 0)), ..line(0, 9, launching("sh", "x")) },
    );
    assert_eq!(world.held(["small"]), [2]);
    world.run(Command::DeleteJob { id: job("alone") });
    assert_eq!(used(&world), Usage { slots: 2, profile: profile(200, 2 << 30) });
}

#[test]
fn a_gang_gets_the_workers_that_it_has_ordered_also_under_a_new_leader() {
    let mut world = World::new();
    world.run(put("pool", PoolConfig { max: 4, ..config(1, 1) }));
    world.queue("ahead", |queue| queue.policy.guaranteed.slots = Some(1));
    world.start("gang", "default", 0, slots(4, 4));
    world.start("later", "ahead", 0, slots(0, 1));
    world.change_leader();
    world.pass(5);
    assert_eq!(world.held(["gang", "later"]), [4, 0]);
}

#[test]
fn pools_that_have_failed_rank_last() {
    let mut world = World::new();
    world.silent = ["a", "b", "c"].map(pool).into();
    for (name, cost) in [("a", 1), ("b", 1), ("c", 1), ("dear", 3)] {
        world.run(put(name, PoolConfig { start_timeout_ms: 5_000, ..config(1, cost) }));
    }
    world.start("job", "default", 0, slots(0, 1));
    world.pass(20);
    assert_eq!((world.held(["job"]), world.state.pools().last_worker()), ([1], 4));
}

#[test]
fn a_job_that_starts_nowhere_gets_one_more_worker_and_then_backs_off() {
    let mut world = World::new();
    world.run(put("pool", config(1, 1)));
    world.declare("typo", "default", 0, vec![slots(0, 1)]);
    for _ in 0..60 {
        world.pass(1);
        world.state.pools().workers().keys().for_each(|id| world.blocklist.avoid(id, Some(&job("typo"))));
    }
    assert_eq!(world.state.pools().last_worker(), 2);
}

#[test]
fn cheap_work_does_not_keep_an_idle_dear_worker() {
    let mut world = World::new();
    world.run(put("cheap", config(2, 1)));
    world.run(put("dear", config(8, 30)));
    world.start("base", "default", 0, slots(0, 1));
    world.start("large", "default", 0, Requirement { profile: Some(profile(8000, 0)), ..slots(0, 1) });
    world.pass(3);
    world.run(Command::DeleteJob { id: job("large") });
    world.start("web", "default", 0, slots(0, 1));
    assert_eq!(world.hosts("web"), world.hosts("base"));
}

#[test]
fn a_release_costs_as_few_tries_with_a_long_backlog_as_with_a_short_one() {
    let tries = [40, 400].map(|backlog| {
        let mut world = fleet(&[64]);
        world.start("running", "default", 0, slots(0, 62));
        (0..backlog).for_each(|number| {
            world.declare(&format!("job-{number}"), "default", 0, vec![slots(8 - number % 6, 8)])
        });
        world.pass(6);
        world.declare("running", "default", 0, vec![slots(0, 60)]);
        world.schedule()
    });
    assert!(tries[0] == tries[1] && tries[1] < 10, "{tries:?}");
}
