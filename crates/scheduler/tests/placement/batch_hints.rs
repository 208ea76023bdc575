//! Tests that a batch hint gives the same plan as asking the strategy for every slot.

use std::sync::Arc;

use slotkeeper_scheduler::{
    AnyFit, BatchHint, Candidate, LeastUtilization, MostUtilization, Registry, Strategy, View,
};
use slotkeeper_state::*;

use super::world::{World, cpu, labels, name, request, static_offer};

/// Wraps a strategy under another name, without its batch hint.
struct Asked<S>(S, &'static str);

impl<S: Strategy> Strategy for Asked<S> {
    fn name(&self) -> &'static str {
        self.1
    }

    fn choose<'v>(&self, view: &View<'v>) -> Option<Candidate<'v>> {
        self.0.choose(view)
    }
}

const PAIRS: [(&str, &str); 3] = [
    ("any_fit", "any_fit_asked"),
    ("least_utilization", "least_utilization_asked"),
    ("most_utilization", "most_utilization_asked"),
];

/// Forty TaskManagers of three kinds in three zones.
fn world() -> World {
    let mut world = World::new();
    let dynamic = Offer::Dynamic { total: cpu(6_500), slot_profile: cpu(1_000) };
    for number in 0..40 {
        let offer = match number % 5 {
            0 => dynamic.clone(),
            1 => static_offer(3),
            _ => static_offer(8),
        };
        world.register(&format!("tm-{number:02}"), &offer, labels(&[("zone", ["a", "b", "c"][number % 3])]));
    }
    world.put_job("job", "default", 0);
    let mut registry = Registry::default();
    registry.register(Arc::new(Asked(AnyFit, PAIRS[0].1)));
    registry.register(Arc::new(Asked(LeastUtilization, PAIRS[1].1)));
    registry.register(Arc::new(Asked(MostUtilization, PAIRS[2].1)));
    World { registry, ..world }
}

fn rules(number: u32) -> Vec<Constraint> {
    match number % 3 {
        0 => vec![Constraint::SpreadBy { label: name("zone"), per_value_max: 20 + number }],
        _ => Vec::new(),
    }
}

#[test]
fn a_batch_hint_gives_the_slots_that_asking_for_each_gives() {
    for (with_hint, asked) in PAIRS {
        let mut world = world();
        for number in 0..24 {
            let mut wanted = request("job", 1 + number * 13 % 50, with_hint);
            wanted.mode = AllocationMode::BestEffort;
            wanted.profile = (number % 4 == 1).then(|| cpu(700));
            wanted.rules.constraints = rules(number);
            let mut each = wanted.clone();
            each.rules.strategy = Some(StrategyName::new(asked).unwrap());
            assert_eq!(world.plan(&wanted), world.plan(&each), "{with_hint}, request {number}");
            world.allocate(&wanted);
            let held = world.held("job");
            let every_third = held.into_iter().step_by(3).collect();
            world.apply(Command::Release { job: super::world::job("job"), allocations: every_third });
        }
    }
}

#[test]
fn the_strategies_of_the_program_have_batch_hints_and_one_of_ones_own_is_asked() {
    assert_eq!(LeastUtilization.batch_hint(), BatchHint::RoundRobin);
    assert_eq!((AnyFit.batch_hint(), MostUtilization.batch_hint()), (BatchHint::Fill, BatchHint::Fill));
    assert_eq!(Asked(AnyFit, "own").batch_hint(), BatchHint::PerSlot);
}
