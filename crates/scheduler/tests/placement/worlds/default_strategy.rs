//! Where the strategy `auto` puts batches, services and gangs.

use std::collections::BTreeSet;

use slotkeeper_state::*;

use super::shorthand::{line, task};
use super::world::World;
use crate::level_2::{name, on_gpus};

/// Machines with 8 slots, these GPUs and this rack.
fn machines(all: &[(u16, &str)]) -> World {
    let mut world = World::new();
    all.iter().for_each(|(gpus, rack)| world.add_machine(8, *gpus, rack));
    world
}

fn sorted_hosts(world: &World, id: &str) -> String {
    let mut hosts = world.hosts(id);
    hosts.sort();
    hosts.join(" ").replace("tm-", "")
}

#[test]
fn only_a_cluster_founded_at_level_7_has_auto() {
    let mut upgraded = World::at(FeatureLevel::SIX);
    upgraded.run(Command::RaiseFeatureLevel {
        level: FeatureLevel::SEVEN,
        confirmed_in: upgraded.state.session(),
    });
    assert_eq!(upgraded.state.settings().strategy.as_str(), "least_utilization");
    assert_eq!(World::new().state.settings().strategy.as_str(), "auto");
}

#[test]
fn small_batches_leave_whole_machines_free() {
    for gpus in [0, 8] {
        let mut world = machines(&[(gpus, ""); 4]);
        let ids = ["a", "b", "c", "d"];
        for id in ids {
            world.submit_as("ann", id, if gpus > 0 { line(0, 1, on_gpus(1000)) } else { task(0, 1) });
        }
        assert_eq!(
            ids.iter().flat_map(|id| world.hosts(id)).collect::<BTreeSet<_>>().len(),
            1,
            "{gpus} GPUs"
        );
    }
}

#[test]
fn work_without_gpus_fills_the_plain_machines_first_and_a_service_is_spread_on_them() {
    let mut world = machines(&[(2, ""), (0, ""), (0, "")]);
    world.submit_as("ann", "batch", task(0, 3));
    world.start("web", "default", 0, line(0, 4, WorkSpec::default()));
    assert_eq!(
        (sorted_hosts(&world, "batch"), sorted_hosts(&world, "web")),
        ("1 1 1".into(), "1 1 2 2".into())
    );

    world.start("more", "default", 0, line(0, 10, WorkSpec::default()));
    assert_eq!(sorted_hosts(&world, "more"), "0 1 1 1 2 2 2 2 2 2");
}

#[test]
fn a_gang_without_gpus_takes_a_gpu_machine_only_when_the_plain_ones_are_full() {
    let mut world = machines(&[(2, ""), (0, ""), (2, ""), (0, "")]);
    world.submit_as("ann", "pair", task(16, 16));
    assert!(world.hosts("pair").iter().all(|host| ["tm-1", "tm-3"].contains(host)));

    world.submit_as("ann", "more", task(16, 16));
    assert_eq!(world.held(["pair", "more"]), [16, 16]);
}

#[test]
fn a_service_with_more_slots_than_are_counted_is_still_spread() {
    let mut world = World::new();
    (0..3).for_each(|_| world.add_machine(100, 1, ""));
    world.start("web", "default", 0, line(0, 210, WorkSpec::default()));
    assert_eq!(world.hosts("web").iter().filter(|host| **host == "tm-0").count(), 70);
}

#[test]
fn without_devices_requirements_go_where_least_utilization_puts_them() {
    let placed = |strategy: &str| {
        let mut world = World::new();
        let strategy = Some(strategy.parse().unwrap());
        world.run(Command::ChangeSettings(SettingsPatch { strategy, ..SettingsPatch::default() }));
        [3, 8, 5].into_iter().for_each(|slots| world.add(slots));
        for (id, min, desired) in [("a", 0, 1), ("b", 3, 4), ("c", 0, 1), ("d", 5, 5)] {
            world.start(id, "default", 0, line(min, desired, WorkSpec::default()));
        }
        ["a", "b", "c", "d"].map(|id| world.hosts(id).join(" "))
    };
    assert_eq!(placed("auto"), placed("least_utilization"));
}

#[test]
fn a_gang_takes_the_fullest_rack_that_holds_it_and_else_several() {
    let mut world = machines(&[(0, "a"), (0, "b"), (0, "a"), (0, "b"), (0, "a"), (0, ""), (0, "c")]);
    let strategy_parameters = Some([(name("topology"), "rack".to_owned())].into());
    let scheduling = SchedulingPatch { strategy_parameters, ..Default::default() };
    world.run(Command::ChangeSettings(SettingsPatch { scheduling, ..Default::default() }));

    let machines_of =
        |world: &World, id| world.hosts(id).into_iter().map(str::to_owned).collect::<BTreeSet<_>>();
    world.submit_as("ann", "pair", task(16, 16));
    assert_eq!(machines_of(&world, "pair"), ["tm-1".to_owned(), "tm-3".to_owned()].into());
    world.submit_as("ann", "wide", task(32, 32));
    assert!(machines_of(&world, "wide").is_superset(&["tm-0", "tm-2", "tm-4"].map(str::to_owned).into()));
    assert_eq!(world.held(["wide"]), [32]);
}
