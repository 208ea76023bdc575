//! Machines and pools that are kept for queues.

use std::sync::Arc;

use slotkeeper_scheduler::{Decision, SlotRequest};
use slotkeeper_state::pool::{PoolConfig, Template};
use slotkeeper_state::{AllocationMode, Command, Requirement};

use super::shorthand::task;
use super::world::World;
use crate::pools::{config, put, registration};
use crate::support::*;

fn kept_for(name: &str) -> Template {
    Template { queues: [queue(name)].into(), ..Template::clone(&config(2, 0).template) }
}

fn teams() -> World {
    let mut world = World::new();
    ["org", "a", "b"].into_iter().for_each(|name| world.queue(name, |_| ()));
    world
}

#[test]
fn a_pool_starts_a_worker_only_when_the_queue_has_moved_below_its_own() {
    let mut world = teams();
    world.join(&task_manager("of-b"), &kept_for("b"));
    world.run(put("pool", PoolConfig { template: Arc::new(kept_for("org")), ..config(2, 1) }));
    world.start("job", "a", 0, requirement("w", 1, 1));
    world.pass(10);
    assert_eq!((world.held(["job"]), world.state.pools().last_worker()), ([0], 0));
    assert!(world.why("job").contains("kept for other queues than `a`"), "{}", world.why("job"));
    world.queue("a", |config| config.policy.parent = Some(queue("org")));
    world.pass(10);
    world.start("other", "default", 0, requirement("w", 1, 1));
    assert_eq!((world.held(["job", "other"]), world.state.pools().last_worker()), ([1, 0], 1));
}

#[test]
fn each_team_reserves_its_own_machine_for_its_gang() {
    let mut world = teams();
    ["a", "b"].into_iter().for_each(|team| world.join(&task_manager(team), &kept_for(team)));
    for (kind, slots) in [("first", 1), ("gang", 2), ("late", 1)] {
        for team in ["a", "b"] {
            world.start(&format!("{kind}-{team}"), team, 0, requirement("w", slots, slots));
        }
        world.pass(12);
    }
    assert_eq!(world.held(["first-a", "first-b", "late-a", "late-b"]), [1, 1, 0, 0]);
}

/// The tries after the end of a slot of the queue `b`, while `waiting` tasks of `a` cannot use its worker.
fn tries_beside(waiting: u64, worker: impl FnOnce(&mut World)) -> u32 {
    let mut world = teams();
    world.join(&task_manager("of-a"), &kept_for("a"));
    worker(&mut world);
    world.start("full", "a", 0, task(2, 2));
    for number in 0..waiting {
        let line = Requirement { profile: Some(profile(1_000, number)), ..task(0, 1) };
        world.declare(&format!("waiting-{number}"), "a", 0, vec![line]);
    }
    world.start("own", "b", 0, requirement("w", 0, 1));
    assert_eq!(world.hosts("own"), ["of-b"]);

    world.run(Command::DeleteJob { id: job("own") });
    world.schedule()
}

#[test]
fn an_end_wakes_no_demand_that_lacks_the_workers_launcher_or_queue() {
    let without_launcher =
        |world: &mut World| world.run(registration(&task_manager("of-b"), &config(2, 0).template));
    assert_eq!(tries_beside(20, without_launcher), 0);
    assert_eq!(tries_beside(20, |world| world.join(&task_manager("of-b"), &kept_for("b"))), 0);
}

#[test]
fn a_waiting_request_gets_the_machine_that_is_kept_for_its_queue_later() {
    for moves_queue in [false, true] {
        let mut world = teams();
        world.add(1);
        world.start("first", "default", 0, requirement("w", 1, 1));
        world.declare("asker", "a", 0, Vec::new());
        let request = SlotRequest {
            job: job("asker"),
            job_master_id: None,
            slots: 1,
            profile: Some(profile(400, 0)),
            mode: AllocationMode::AllOrNothing,
            rules: Default::default(),
            wait_ms: 60_000,
            work: None,
        };
        let ticket = world.scheduler.submit(&world.state, request, world.state.now());

        // A job of a higher priority takes most of the new machine, so the request is tried in vain.
        let team = if moves_queue { "org" } else { "a" };
        world.join(&task_manager("kept"), &kept_for(team));
        if moves_queue {
            world.schedule();
            world.queue("a", |config| config.policy.parent = Some(queue("org")));
        }
        let most = Requirement { profile: Some(profile(1_700, 0)), ..requirement("w", 1, 1) };
        let small = Requirement { profile: Some(profile(100, 0)), ..requirement("w", 1, 1) };
        world.declare("urgent", "a", 1, vec![most]);
        world.start("later", "a", 0, small);
        assert_eq!(world.hosts("urgent"), ["kept"]);

        world.run(Command::DeleteJob { id: job("urgent") });
        let decision = world.scheduler.next(&world.state, &world.blocklist, world.state.now(), &mut 100);
        assert!(
            matches!(decision, Some(Decision::Answer(answered, _)) if answered == ticket),
            "{decision:?}"
        );
    }
}
