//! Requests on a large and fragmented fleet, where an index finds the refusals.

use std::sync::Arc;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};
use slotkeeper_scheduler::{Decision, Registry, Scheduler, SlotRequest};
use slotkeeper_state::pool::Template;
use slotkeeper_state::*;
use slotkeeper_testkit::counts::{by_tier, is_thorough};

use super::world::World;
use crate::level_2::*;
use crate::support::*;

fn request(random: &mut StdRng) -> SlotRequest {
    let work = [0, 0, 150, 470, 1_000, 2_000]
        .choose(random)
        .filter(|millis| **millis > 0)
        .map(|millis| on_gpus(*millis));
    let constraint = match random.random_range(0..6) {
        0 | 1 => Some(Constraint::Label {
            label: name("zone"),
            operator: LabelOperator::Equal,
            values: vec!["0".into()],
        }),
        2 => Some(Constraint::SpreadBy { label: name("zone"), per_value_max: 400 }),
        _ => None,
    };
    SlotRequest {
        job: job("job"),
        job_master_id: None,
        slots: *[1, 1, 1, 2].choose(random).unwrap(),
        profile: random
            .random_bool(0.9)
            .then(|| profile(random.random_range(1_000..9_000), random.random_range(0..8_000))),
        mode: *[AllocationMode::AllOrNothing, AllocationMode::BestEffort].choose(random).unwrap(),
        rules: PlacementRules { constraints: constraint.into_iter().collect(), ..Default::default() },
        wait_ms: 0,
        work: work.map(Arc::new),
    }
}

fn answer(scheduler: &mut Scheduler, state: &State, request: SlotRequest) -> Allocate {
    let ticket = scheduler.submit(state, request, state.now());
    let decision = scheduler.next(state, &Default::default(), state.now(), &mut 100);
    scheduler.withdraw(state, ticket);
    let Some(Decision::Answer(_, answer)) = decision else { panic!("{decision:?}") };
    answer
}

#[test]
fn a_refusal_has_the_counts_and_amounts_of_a_visit_to_every_task_manager() {
    let (mut world, random) = (World::new(), &mut StdRng::seed_from_u64(1));
    for number in 0..600 {
        let (offer, gpus) = match number % 5 {
            0 => (Offer::Static { slots: 2, slot_profile: profile(3_000, 6_000) }, 1),
            size => (
                Offer::Dynamic {
                    total: profile(4_000 << (size % 2), 8_000),
                    slot_profile: profile(2_000, 2_000),
                },
                if size == 1 { 0 } else { 2 },
            ),
        };
        let labels = [(name("zone"), (number % 2).to_string()), (name("host"), number.to_string())].into();
        world.join(
            &task_manager(&format!("tm-{number}")),
            &Template {
                offer,
                slots: 2,
                labels,
                devices: (0..gpus).map(gpu).collect(),
                queues: Default::default(),
            },
        );
    }
    world.declare("job", "default", 0, Vec::new());
    let mut refusals = 0;
    for _ in 0..1_500 {
        if !is_thorough() && refusals > 10 {
            break;
        }
        let request = request(random);
        let given = answer(&mut world.scheduler, &world.state, request.clone());
        if !given.reasons.is_empty() {
            // A new scheduler has no index.
            assert_eq!(
                given,
                answer(&mut Scheduler::new(Registry::default(), &world.state), &world.state, request)
            );
            refusals += u32::from(world.state.indexes().capacity().open().len() > 300);
        }
        let _ = world.try_run(Command::Allocate(given));
        match random.random_range(0..50) {
            0 => world.drain(&format!("tm-{}", random.random_range(0..600)), 60),
            1..=5 => world.run(Command::Release {
                job: job("job"),
                allocations: world.slots("job").into_iter().sample(random, 1),
            }),
            _ => {}
        }
    }
    assert!(refusals > by_tier(10, 200), "{refusals}");
}
