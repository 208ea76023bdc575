//! Batches under the real scheduler.

use slotkeeper::domain::*;
use slotkeeper::testing::BatchPhase;

use super::shorthand::{fleet, line};
use super::world::World;
use crate::level_2::launching;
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
