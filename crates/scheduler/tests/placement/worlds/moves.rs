//! Planned moves lose no service.

use slotkeeper_scheduler::{Move, Rearrangement};
use slotkeeper_state::Migrate;
use slotkeeper_state::pool::PoolConfig;
use slotkeeper_state::*;

use super::shorthand::{fleet, line};
use super::world::World;
use crate::level_2::launching;
use crate::level_3::kept;
use crate::pools::{config, put, registration};
use crate::support::*;

fn web(replicas: u32, version: &str) -> Requirement {
    let migrate = Some(Migrate { max_parallel: 1, ready_after_ms: 2_000 });
    line(replicas, replicas, WorkSpec { migrate, ..launching("sh", version) })
}

/// Three replicas on `tm-0`, and these empty TaskManagers.
fn serving(empty: &[u32]) -> World {
    let mut world = fleet(&[3]);
    world.start("web", "default", 0, web(3, "v1"));
    world.pass(2);
    empty.iter().for_each(|slots| world.add(*slots));
    world
}

/// The fewest replicas that have run for 2 s, and the most slots, during these seconds.
fn watch(world: &mut World, seconds: u64) -> (usize, usize) {
    (0..seconds).fold((usize::MAX, 0), |(fewest, most), _| {
        world.pass(1);
        let slots = world.slots("web");
        let is_ready = |id: &&AllocationId| {
            world.state.allocations().get(id).unwrap().granted_at.after(2_000) <= world.state.now()
        };
        (fewest.min(slots.iter().filter(is_ready).count()), most.max(slots.len()))
    })
}

fn versions(world: &World) -> Vec<String> {
    let launch = |id: &AllocationId| {
        world.state.allocations().get(id).unwrap().work.as_ref().unwrap().launch.clone().unwrap()
    };
    world.slots("web").iter().map(|id| launch(id).args.concat()).collect()
}

#[test]
fn a_drain_moves_one_replica_at_a_time_also_across_a_change_of_leader() {
    let mut world = serving(&[3]);
    world.drain("tm-0", 60);
    assert_eq!(watch(&mut world, 3), (3, 4));
    world.change_leader();
    assert_eq!(watch(&mut world, 8), (3, 4));
    assert_eq!(world.hosts("web"), ["tm-1"; 3]);
}

#[test]
fn without_room_or_quota_for_both_the_old_replica_stops_first_and_keeps_its_room() {
    for empty in [&[][..], &[3]] {
        let mut world = serving(empty);
        world.queue("default", |queue| queue.maximum.slots = Some(3));
        world.start("other", "default", 5, requirement("w", 0, 1));
        world.declare("web", "default", 0, vec![web(3, "v2")]);
        assert_eq!(watch(&mut world, 10), (2, 3));
        assert_eq!(versions(&world), ["v2"; 3]);
    }
}

#[test]
fn a_failing_replacement_halts_the_move_and_the_former_launch_ends_it() {
    let mut world = serving(&[3]);
    let before = world.slots("web");
    world.declare("web", "default", 0, vec![web(3, "bad")]);
    for _ in 0..20 {
        world.pass(1);
        world
            .slots("web")
            .into_iter()
            .filter(|slot| !before.contains(slot))
            .for_each(|slot| world.crash(slot));
    }
    assert_eq!(world.slots("web"), before);
    world.start("web", "default", 0, web(3, "v1"));
    assert_eq!((watch(&mut world, 5), world.slots("web")), ((3, 3), before));
}

#[test]
fn without_any_room_the_replicas_stay_until_the_deadline() {
    let mut world = serving(&[]);
    world.drain("tm-0", 10);
    assert_eq!(watch(&mut world, 9), (3, 3));
    world.pass(2);
    assert_eq!((world.held(["web"]), world.state.jobs().get(&job("web")).unwrap().pending()), ([0], 3));
}

#[test]
fn a_victim_moves_within_its_grace() {
    let mut world = serving(&[1, 1, 1]);
    world.preempt(30);
    world.start(
        "large",
        "default",
        1,
        Requirement { profile: Some(profile(3000, 0)), ..requirement("w", 1, 1) },
    );
    assert_eq!(watch(&mut world, 10), (3, 4));
    assert_eq!(world.held(["web", "large"]), [3, 1]);
}

#[test]
fn defrag_moves_each_replica_to_its_target() {
    let mut world = serving(&[9, 3]);
    let moves = world
        .slots("web")
        .into_iter()
        .map(|allocation| Move { allocation, to: task_manager("tm-2") })
        .collect();
    let commands =
        Rearrangement { moves, ..Default::default() }.commands(&world.state, &world.blocklist).unwrap();
    commands.into_iter().for_each(|command| world.run(command));
    assert_eq!(watch(&mut world, 10), (3, 4));
    assert_eq!(world.hosts("web"), ["tm-2"; 3]);
}

#[test]
fn a_pool_orders_all_replacements_at_once() {
    let mut world = serving(&[]);
    world.run(put("pool", PoolConfig { idle_timeout_ms: 0, ..config(1, 1) }));
    world.drain("tm-0", 60);
    world.pass(1);
    assert_eq!(world.state.pools().workers().len(), 3);
    assert_eq!((watch(&mut world, 10), world.state.pools().last_worker()), ((3, 4), 3));
}

#[test]
fn an_edit_starts_no_second_copy_of_kept_work() {
    let mut world = fleet(&[2]);
    for version in ["v1", "v2"] {
        world.start("web", "default", 0, line(1, 1, kept(launching("sh", version), 60_000, false)));
    }
    assert_eq!(versions(&world), ["v1"]);
    assert!(world.state.assigned(&task_manager("tm-0")).is_empty());
    let epoch = world.state.task_managers().get(&task_manager("tm-0")).unwrap().epoch;
    world.run(Command::EndNotHeld { id: task_manager("tm-0"), epoch, allocations: world.slots("web") });
    world.pass(1);
    assert_eq!(versions(&world), ["v2"]);
}

#[test]
fn before_an_announced_loss_work_ends_in_time_for_its_stop_grace() {
    let (mut world, id) = (World::new(), task_manager("spot"));
    let mut command = registration(&id, &config(1, 0).template);
    if let Command::RegisterTaskManager { capabilities, .. } = &mut command {
        capabilities.stop_graces_ms =
            [("sh", 3_000), ("unused", 60_000)].map(|(name, ms)| (Name::new(name).unwrap(), ms)).into();
        capabilities.launchers = capabilities.stop_graces_ms.keys().cloned().collect();
    }
    world.run(command);
    world.start("web", "default", 0, line(1, 1, launching("sh", "v1")));
    world.run(Command::Pool(PoolCommand::Notice { id, deadline_ms: 12_000 }));
    assert_eq!(
        [7, 1].map(|seconds| {
            world.pass(seconds);
            world.slots("web").len()
        }),
        [1, 0]
    );
}

#[test]
fn a_lower_desired_keeps_the_replicas_that_have_moved() {
    let mut world = serving(&[3]);
    world.drain("tm-0", 60);
    world.pass(3);
    let moved = world.slots("web")[2];
    world.declare("web", "default", 0, vec![web(1, "v1")]);
    assert_eq!((world.slots("web"), world.hosts("web")), (vec![moved], vec!["tm-1"]));
}

#[test]
fn an_edit_that_outdates_no_slot_keeps_the_replacement() {
    let mut world = serving(&[3]);
    world.drain("tm-0", 60);
    world.pass(1);
    let (before, migrate) = (world.slots("web"), Some(Migrate { max_parallel: 1, ready_after_ms: 9_000 }));
    world.start("web", "default", 0, line(3, 3, WorkSpec { migrate, ..launching("sh", "v1") }));
    assert_eq!(world.slots("web"), before);
}

#[test]
fn no_replica_stops_for_a_replacement_that_ends_before_it() {
    let mut world = serving(&[3]);
    world.drain("tm-0", 60);
    world.pass(1);
    world.drain("tm-1", 4);
    assert_eq!(watch(&mut world, 8), (3, 4));
}
