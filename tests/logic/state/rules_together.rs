//! Tests that one command for many slots equals many single-slot commands in the same round.

use slotkeeper_state::{Allocate, AllocationId, Command, Event, Fulfil, Offer, Step};

use crate::support::*;

/// Where the slots go: back and forth, so that TaskManagers come again after others.
const PLACES: [&str; 9] = ["left", "right", "left", "wide", "wide", "left", "right", "wide", "left"];

fn furnished() -> Ledger {
    let mut ledger = Ledger::new();
    ledger.static_task_manager("left", 6);
    ledger.register("right", "first", Offer::Static { slots: 4, slot_profile: profile(500, 1 << 20) });
    ledger.dynamic_task_manager("wide", 8);
    ledger.job("job");
    ledger.job("other");
    ledger.declare("job", 1, &[("map", 0, 9), ("reduce", 0, 2)]);
    ledger.allocate("other", &["left", "wide"]);
    ledger
}

/// Applies the commands in one round and gives its events.
fn round(ledger: &mut Ledger, commands: Vec<Command>) -> Vec<Event> {
    let commands = commands.into_iter().map(|command| Step::new(None, command));
    let applied = ledger.round(commands.collect());
    assert!(applied.outcomes.iter().all(|outcome| outcome.result.is_ok()), "{:?}", applied.outcomes);
    applied.events
}

/// Applies `together` to one copy and `each` to another, and compares.
fn compare(ledger: &Ledger, together: Vec<Command>, each: Vec<Command>) -> Ledger {
    let (mut one, mut many) = (ledger.clone(), ledger.clone());
    assert_eq!(round(&mut one, together), round(&mut many, each));
    assert_eq!(difference(&one.state, &many.state), None);
    one
}

fn held(ledger: &Ledger) -> Vec<AllocationId> {
    ledger.find_job("job").allocations.iter().copied().collect()
}

#[test]
fn slots_of_one_request_are_those_of_as_many_requests() {
    let ledger = furnished();
    let request = |places: &[&str]| -> Allocate { ledger.allocation("job", places) };
    let each = PLACES.iter().map(|place| Command::Allocate(request(&[place])));
    compare(&ledger, vec![Command::Allocate(request(&PLACES))], each.collect());
}

#[test]
fn slots_of_a_declared_line_are_served_and_released_together_as_one_by_one() {
    let ledger = furnished();
    let fulfil = |places: &[&str]| -> Fulfil { ledger.fulfilment("job", "map", places) };
    let each = PLACES.iter().map(|place| Command::Fulfil(fulfil(&[place])));
    let mut ledger = compare(&ledger, vec![Command::Fulfil(fulfil(&PLACES))], each.collect());
    ledger.fulfil("job", "reduce", &["left"]);
    ledger.wait_ms(500);
    // The drain completes in the middle of the release, with this TaskManager's last slot.
    ledger.reply(Command::Drain { id: task_manager("right"), deadline_ms: None });
    let mut back = held(&ledger);
    back.rotate_left(4);
    let each = back.iter().map(|id| release("job", &[*id])).collect();
    compare(&ledger, vec![release("job", &back)], each);
}
