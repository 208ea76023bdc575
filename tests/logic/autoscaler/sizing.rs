//! Which workers start, and when they stop.

use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use slotkeeper_scheduler::Cause;
use slotkeeper_scheduler::autoscaler::Observed;
use slotkeeper_state::pool::{PoolConfig, ThresholdStep, Thresholds, WORKER_ID_VALUE};
use slotkeeper_state::*;
use slotkeeper_testkit::counts::by_tier;

use super::world::World;
use crate::level_2::*;
use crate::pools::{config, pool, put};
use crate::support::*;

fn sized(name: &str, cores: u64, count: u32) -> Requirement {
    Requirement { profile: Some(profile(cores * 1000, cores << 30)), ..requirement(name, 0, count) }
}

/// The least cost of bins for `items`, by trying every assignment.
fn brute_force(items: &[u64], bins: &[u64], kinds: &[(u32, u64)]) -> u64 {
    let Some((item, rest)) = items.split_first() else {
        let cost = |used: &u64| {
            kinds.iter().filter(|(size, _)| u64::from(*size) >= *used).map(|(_, cost)| *cost).min()
        };
        return bins.iter().map(cost).sum::<Option<u64>>().unwrap_or(u64::MAX);
    };
    let mut best = u64::MAX;
    for index in 0..=bins.len() {
        let mut bins = bins.to_vec();
        bins.resize(bins.len().max(index + 1), 0);
        bins[index] += item;
        best = best.min(brute_force(rest, &bins, kinds));
    }
    best
}

#[test]
fn the_workers_for_a_small_demand_cost_the_least_and_are_ordered_once() {
    for seed in 0..by_tier(20, 150) {
        let mut random = StdRng::seed_from_u64(seed);
        let kinds = [1..4, 3..7, 6..12].map(|sizes| {
            let size: u32 = random.random_range(sizes);
            (size, u64::from(size) * random.random_range(7..14))
        });
        let names = ["a", "b", "c"];
        let mut world =
            World::new(names.into_iter().zip(kinds).map(|(name, (size, cost))| (name, config(size, cost))));
        let mut items = Vec::new();
        for job in names {
            let (cores, count) = (random.random_range(1..6), random.random_range(1..3));
            world.declare(job, "default", vec![sized("w", cores, count)]);
            items.extend((0..count).map(|_| cores));
        }
        let best = brute_force(&items, &[], &kinds);
        for _ in 0..2 {
            world.scale();
            let cost: u64 =
                names.into_iter().zip(kinds).map(|(name, (_, cost))| world.size(name) as u64 * cost).sum();
            assert_eq!(cost, best, "seed {seed}: {items:?} on {kinds:?}");
        }
    }
}

#[test]
fn many_small_jobs_share_large_workers_where_those_are_cheaper() {
    let mut world = World::new([("small", config(1, 10)), ("large", config(8, 60))]);
    (0..83).for_each(|number| world.want(&format!("job-{number}"), 0, 1));
    world.scale();
    assert_eq!((world.size("large"), world.size("small")), (10, 3));
}

#[test]
fn demand_starts_only_what_its_queue_may_have() {
    let mut world = World::new([("a", config(1, 1))]);
    let one_job = spec("serial").with(|policy| policy.running_jobs_max = Some(1));
    assert!(world.run(put_queues([
        spec("top").maximum(5),
        spec("x").under("top"),
        spec("y").under("top"),
        one_job
    ])));
    for (job, queue) in [("x", "x"), ("y", "y"), ("first", "serial"), ("second", "serial")] {
        world.declare(job, queue, vec![requirement("w", 0, 4)]);
    }
    world.pass(3);
    assert_eq!((world.size("a"), world.created.len()), (9, 9));
}

#[test]
fn a_gang_starts_only_what_it_lacks_and_nothing_if_it_cannot_be_whole() {
    let mut world = World::new([("a", PoolConfig { max: 3, ..config(2, 1) })]);
    assert!(world.run(register("own", "first", config(4, 0).template.offer.clone())));
    world.want("gang", 11, 11);
    world.pass(2);
    assert_eq!((world.size("a"), world.why("gang").cause), (0, Cause::NeverFits));
    world.want("gang", 7, 7);
    world.pass(2);
    assert_eq!((world.size("a"), world.held("gang")), (2, 7));
}

#[test]
fn demand_that_no_template_serves_says_so() {
    let mut world = World::new([("a", config(2, 1))]);
    world.declare("job", "default", vec![sized("w", 3, 1)]);
    let why = world.why("job");
    assert!(why.cause == Cause::NeverFits && why.detail.contains("no pool's template"), "{why:?}");
    world.declare(
        "job",
        "default",
        vec![Requirement { work: Some(Arc::new(launching("x", "y"))), ..requirement("w", 0, 1) }],
    );
    world.pass(40);
    assert_eq!((world.created.len(), world.size("a")), (1, 0));
    assert!(world.why("job").detail.contains("no pool's template"));
}

#[test]
fn spread_and_exclusive_slots_get_workers_of_their_own() {
    let mut hosts = config(4, 1);
    Arc::make_mut(&mut hosts.template).labels.insert(name("host"), WORKER_ID_VALUE.to_owned());
    let mut world = World::new([("a", hosts)]);
    let mut spread = requirement("w", 3, 3);
    spread.rules.constraints.push(Constraint::SpreadBy { label: name("host"), per_value_max: 1 });
    world.declare("spread", "default", vec![spread]);
    world.declare(
        "alone",
        "default",
        vec![Requirement { work: Some(Arc::new(exclusive())), ..requirement("w", 0, 1) }],
    );
    world.pass(3);
    assert_eq!((world.created.len(), world.held("spread"), world.held("alone")), (4, 3, 1));
}

#[test]
fn a_pool_keeps_its_minimum_and_its_spares_and_otherwise_returns_to_zero() {
    let mut world = World::new([("a", PoolConfig { min: 2, spare: 1, ..config(1, 1) })]);
    world.pass(2);
    assert_eq!(world.size("a"), 2);
    world.want("job", 0, 4);
    world.pass(60);
    assert_eq!((world.size("a"), world.created.len()), (5, 5));
    world.want("job", 0, 0);
    world.pass(29);
    assert_eq!(world.size("a"), 5);
    world.pass(3);
    assert_eq!(world.size("a"), 2);
    world.run(put("a", PoolConfig { min: 2, ..config(2, 1) }));
    world.pass(5);
    assert!(
        world.instances.len() == 2 && world.instances.values().all(|instance| instance.template.slots == 2)
    );
    world.run(put("a", config(2, 1)));
    world.pass(32);
    assert_eq!(world.instances.len(), 0);
}

#[test]
fn oscillating_demand_starts_its_workers_once() {
    let mut world = World::new([("a", PoolConfig { spare: 1, ..config(2, 1) })]);
    // The default strategy would put a slot on each new spare.
    let strategy = StrategyName::new("most_utilization").ok();
    assert!(world.run(Command::PatchSettings(SettingsPatch { strategy, ..SettingsPatch::default() })));
    for phase in 0..40 {
        world.want("job", 0, if phase % 2 == 0 { 8 } else { 0 });
        world.pass(5);
    }
    assert_eq!((world.size("a"), world.created.len()), (5, 5));
}

#[test]
fn a_broken_pool_backs_off_says_why_and_leaves_its_demand_to_another() {
    let mut world = World::new([("cheap", config(1, 1))]);
    world.broken.insert(pool("cheap"), 0);
    world.want("job", 0, 1);
    world.pass(600);
    assert!((5..=10).contains(&world.broken[&pool("cheap")]), "{:?}", world.broken);
    let why = world.why("job");
    assert!(why.cause == Cause::WaitingForWorkers && why.detail.contains("image not found"), "{why:?}");
    world.run(put("dear", config(1, 9)));
    world.pass(2);
    assert_eq!((world.held("job"), world.size("dear")), (1, 1));
}

#[test]
fn a_worker_that_does_not_register_is_ended_with_the_providers_cause() {
    let mut world = World::new([("a", config(1, 1))]);
    world.want("job", 0, 1);
    world.scale();
    world
        .instances
        .values_mut()
        .for_each(|instance| instance.observed = Observed::Alive(Some("Unschedulable".into())));
    world.pass(5);
    assert!(world.why("job").detail.contains("is starting 1 (Unschedulable)"));
    world.pass(65);
    let cause = &world.ledger.state.pools().all().get(&pool("a")).unwrap().last_failure.as_ref().unwrap().1;
    assert!(cause.ends_with("start_timeout: Unschedulable"), "{cause}");
    assert_eq!((world.held("job"), world.instances.len()), (1, 1));
}

#[test]
fn a_lost_worker_is_terminated_only_after_a_minute() {
    let mut world = World::new([("p", PoolConfig { min: 1, ..config(1, 1) })]);
    world.pass(60);
    let (id, known) = world.ledger.state.task_managers().iter().next().unwrap();
    let (id, epoch) = (id.clone(), known.epoch);
    assert!(world.run(Command::ExpireTaskManager { id: id.clone(), epoch }));

    world.pass(55);
    assert!(world.ledger.state.pools().workers().keys().eq([&id]));
    world.pass(30);
    assert!(!world.ledger.state.pools().workers().contains_key(&id));
}

#[test]
fn a_notice_orders_the_replacement_at_once_and_keeps_it_until_the_deadline() {
    let mut world = World::new([("a", PoolConfig { max: 1, ..config(2, 1) })]);
    world.want("job", 0, 2);
    world.pass(2);
    let id = task_manager(world.instances.keys().next().unwrap());
    assert!(world.run(Command::Pool(PoolCommand::Notice { id: id.clone(), deadline_ms: 55_000 })));
    assert_eq!(world.size("a"), 2);
    world.pass(55);
    world.run(Command::ExpireDue);
    world.pass(2);
    assert_eq!(
        (world.held("job"), world.created.len(), world.instances.contains_key(id.as_str())),
        (2, 2, false)
    );
}

#[test]
fn thresholds_hold_starts_back_until_the_load_or_the_wait_is_high_enough() {
    let steps = [(3, 0), (6, 1), (9, 3)]
        .map(|(start_at, stop_below)| ThresholdStep { start_at, stop_below })
        .to_vec();
    let thresholds = Some(Thresholds { steps, wait_max_ms: 20_000 });
    let mut world = World::new([("a", PoolConfig { thresholds, idle_timeout_ms: 0, ..config(2, 1) })]);
    for (desired, seconds, size) in [(2, 5, 0), (3, 5, 1), (6, 2, 2), (0, 3, 0), (1, 15, 0), (1, 25, 1)] {
        world.want("job", 0, desired);
        world.pass(seconds);
        assert_eq!(world.size("a"), size, "{desired} slots");
    }
}

#[test]
fn the_load_counts_all_slots_of_a_gang_that_fits_in_part() {
    let steps = [1, 9, 17].map(|start_at| ThresholdStep { start_at, stop_below: 0 }).to_vec();
    let thresholds = Some(Thresholds { steps, wait_max_ms: 600_000 });
    let mut world = World::new([("a", PoolConfig { thresholds, ..config(8, 1) })]);
    for (job, slots) in [("one", 1), ("gang", 8)] {
        world.want(job, slots, slots);
        world.pass(2);
    }
    assert_eq!(world.held("gang"), 8);
}

#[test]
fn shares_of_devices_start_as_many_workers_as_hold_them_in_the_pool_that_has_devices() {
    let mut with_devices = config(8, 50);
    Arc::make_mut(&mut with_devices.template).devices = vec![gpu(0), gpu(1)];
    let mut world = World::new([("plain", config(8, 1)), ("gpus", with_devices)]);
    let line = Requirement { work: Some(Arc::new(on_gpus(600))), ..requirement("w", 0, 5) };
    world.declare("job", "default", vec![line]);
    world.scale();
    assert_eq!((world.size("plain"), world.size("gpus")), (0, 3));
}

#[test]
fn at_equal_prices_work_without_devices_starts_no_worker_with_devices() {
    let mut with_devices = config(4, 1);
    Arc::make_mut(&mut with_devices.template).devices = vec![gpu(0)];
    let mut world = World::new([("gpus", with_devices), ("plain", config(8, 1))]);
    world.declare("job", "default", vec![requirement("w", 0, 1)]);
    world.scale();
    assert_eq!((world.size("plain"), world.size("gpus")), (1, 0));
}
