//! Requests without a wait that arrive when a search for victims is due.

use slotkeeper_scheduler::{Decision, SlotRequest};
use slotkeeper_state::*;

use super::shorthand::fleet;
use super::world::World;
use crate::support::*;

fn only_on(host: &str) -> PlacementRules {
    PlacementRules { constraints: vec![Constraint::TaskManager(task_manager(host))], ..Default::default() }
}

/// A job of low priority fills `tm-0`, and `tm-1` is free. The scheduler has yet to try `urgent`.
fn before_sweep(urgent: Requirement) -> World {
    let mut world = fleet(&[2, 2]);
    world.preempt(30);
    world.declare("caller", "default", 0, Vec::new());
    world.start("low", "default", 0, Requirement { rules: only_on("tm-0"), ..requirement("w", 0, 2) });
    world.pass(2);
    world.declare("urgent", "default", 1, vec![urgent]);
    world
}

fn request_free_slot(world: &mut World) {
    let request = SlotRequest {
        job: job("caller"),
        job_master_id: None,
        slots: 1,
        profile: None,
        mode: AllocationMode::AllOrNothing,
        rules: only_on("tm-1"),
        wait_ms: 0,
        work: None,
    };
    world.scheduler.submit(&world.state, request, world.state.now());
}

fn next_decision(world: &mut World) -> Decision {
    world.scheduler.next(&world.state, &world.blocklist, world.state.now(), &mut 100).unwrap()
}

fn next_victims(world: &mut World) -> Vec<AllocationId> {
    let decision = next_decision(world);
    let Decision::Commands(_, commands) = &decision else { panic!("{decision:?}") };
    let [Command::Revoke { allocations, .. }] = commands.as_slice() else { panic!("{decision:?}") };
    allocations.clone()
}

#[test]
fn a_request_without_rivals_is_granted_before_the_search_and_the_victims_stay_the_same() {
    let urgent = Requirement { rules: only_on("tm-0"), ..requirement("w", 1, 1) };
    let expected = next_victims(&mut before_sweep(urgent.clone()));
    let mut world = before_sweep(urgent);

    request_free_slot(&mut world);
    let decision = next_decision(&mut world);
    let Decision::Answer(ticket, answer) = decision else { panic!("{decision:?}") };
    world.scheduler.withdraw(&world.state, ticket);
    world.run(Command::Allocate(answer));

    assert_eq!(world.hosts("caller"), ["tm-1"]);
    assert_eq!(next_victims(&mut world), expected);
}

#[test]
fn a_request_is_refused_before_the_search_of_a_gang_that_needs_its_task_manager() {
    let mut world = before_sweep(requirement("w", 4, 4));
    request_free_slot(&mut world);
    let decision = next_decision(&mut world);
    let Decision::Answer(ticket, answer) = decision else { panic!("{decision:?}") };
    world.scheduler.withdraw(&world.state, ticket);

    assert_eq!(answer.placements, []);
    assert_eq!(next_victims(&mut world).len(), 2);
}
