//! Batches under the real scheduler.

use slotkeeper_state::BatchPhase;
use slotkeeper_state::*;
use slotkeeper_testkit::counts::by_tier;

use super::oracle::check_purchases;
use super::shorthand::{fleet, line};
use super::world::World;
use crate::level_2::{launching, on_gpus};
use crate::level_3::submit;
use crate::pools::{config, put};
use crate::support::*;

/// The agent reports that the members have stopped, one after the other.
fn stop_members(world: &mut World) {
    for slot in world.slots("gang") {
        world.pass(1);
        let id = task_manager("tm-0");
        world.run(Command::EndNotHeld {
            epoch: world.state.task_managers().get(&id).unwrap().epoch,
            id,
            allocations: vec![slot],
        });
    }
}

fn running_gang() -> World {
    let mut world = fleet(&[3]);
    world.submit_batch("gang", "default", 0, line(3, 3, launching("sh", "")));
    world.pass(1);
    world
}

#[test]
fn the_next_task_gets_the_only_slot_at_once() {
    let mut world = fleet(&[1]);
    world.submit_batch("batch", "default", 0, line(0, 3, launching("sh", "")));
    for _ in 0..5 {
        world.schedule();
        world.exit(world.slots("batch")[0], 0);
    }
    assert_eq!(
        world.state.jobs().get(&job("batch")).unwrap().batch.as_ref().unwrap().phase(),
        BatchPhase::Succeeded
    );
}

#[test]
fn a_gang_keeps_its_room_between_attempts_also_across_a_leader_change() {
    for changes_leader in [false, true] {
        let mut world = running_gang();
        world.start("rival", "default", 1, line(0, 3, WorkSpec::default()));
        world.crash(world.slots("gang")[0]);
        assert!(world.why("gang").contains("when all members of this one have stopped"));
        stop_members(&mut world);
        if changes_leader {
            world.change_leader();
        }
        world.pass(2);
        assert_eq!(world.held(["gang", "rival"]), [3, 0]);
    }
}

#[test]
fn a_preempted_gang_gives_its_room_up_and_returns_as_the_next_attempt() {
    let mut world = running_gang();
    world.preempt(1);
    world.start("urgent", "default", 1, line(2, 2, WorkSpec::default()));
    world.pass(10);
    stop_members(&mut world);
    world.pass(1);
    assert_eq!(world.held(["gang", "urgent"]), [0, 2]);
    world.run(Command::DeleteJob { id: job("urgent") });
    world.pass(1);
    assert_eq!(world.state.grant(world.slots("gang")[2]).unwrap().task.unwrap().attempt, 2);
}

#[test]
fn a_batch_keeps_its_place_when_its_tasks_end() {
    let mut world = fleet(&[4]);
    for (id, parallel) in [("first", 2), ("second", 50)] {
        world.declare(id, "default", 0, Vec::new());
        world.run(submit(id, line(0, parallel, launching("sh", "")), 50, 0));
        world.pass(1);
    }
    for turn in 0..10 {
        world.exit(world.slots("first")[0], 0);
        if turn == 5 {
            world.change_leader();
        }
        world.pass(1);
        assert_eq!(world.held(["first", "second"]), [2, 2]);
    }
}

#[test]
fn a_gang_goes_on_the_fewest_machines_unless_it_names_a_strategy() {
    let spreading = Some(StrategyName::new("least_utilization").unwrap());
    for (ranks, strategy, machines) in [(4, None, 1), (10, None, 2), (4, spreading, 4)] {
        let mut world = fleet(&[2, 2, 8, 2]);
        let mut gang = line(ranks, ranks, launching("sh", ""));
        gang.rules.strategy = strategy;
        world.submit_batch("gang", "default", 0, gang);
        world.pass(1);
        assert_eq!(
            world.hosts("gang").into_iter().collect::<std::collections::BTreeSet<_>>().len(),
            machines
        );
    }
}

#[test]
fn the_members_of_a_gang_share_a_card_only_when_no_other_is_left() {
    for (ranks, cards) in [(2, 2), (4, 4), (6, 4)] {
        let mut world = World::new();
        let template = pool::Template {
            devices: (0..2).map(crate::level_2::gpu).collect(),
            ..(*config(8, 0).template).clone()
        };
        ["a", "b"].into_iter().for_each(|id| world.join(&task_manager(id), &template));
        let work = WorkSpec { devices: on_gpus(250).devices, ..launching("sh", "") };
        world.submit_batch("gang", "default", 0, line(ranks, ranks, work));
        world.pass(1);
        let card = |id| {
            let held = world.state.allocations().get(&id).unwrap();
            (held.task_manager.clone(), held.devices()[0].position)
        };
        assert_eq!(
            world.slots("gang").into_iter().map(card).collect::<std::collections::BTreeSet<_>>().len(),
            cards
        );
    }
}

#[test]
fn a_gang_that_a_quota_cannot_complete_buys_ever_less_and_runs_once_the_quota_grows() {
    for (ranks, idle_timeout_ms) in [(2, 1_000), (4, 3_000), (7, 20_000)].into_iter().take(by_tier(1, 3)) {
        let mut world = World::new();
        world.quota = ranks as usize - 1;
        world.run(put("pool", pool::PoolConfig { idle_timeout_ms, ..config(1, 1) }));
        world.submit_batch("gang", "default", 0, line(ranks, ranks, launching("sh", "")));
        world.pass(900);
        check_purchases(&world.history, world.quota);
        world.quota = usize::MAX;
        world.pass(1_000);
        assert_eq!(world.held(["gang"]), [ranks as usize]);
    }
}
