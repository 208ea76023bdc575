//! Tests of declared requirements: minimum first, then growth, by priority and age, within a budget.

use slotkeeper_model::domain::*;
use slotkeeper_model::scheduler::{RequirementCursor, WalkBudget, explain_requirement};

use super::world::{World, counts, cpu, job, labels, name, static_offer};

const PLENTY: WalkBudget = WalkBudget { slots: 1000, lines: 1000 };

fn line(name: &str, min: u32, desired: u32) -> Requirement {
    let name = RequirementName::new(name).unwrap();
    Requirement { name, profile: None, min, desired, rules: PlacementRules::default(), work: None }
}

/// Only where there is a label `zone`.
fn in_a_zone(line: Requirement) -> Requirement {
    let (label, operator) = (name("zone"), LabelOperator::Exists);
    let constraints = vec![Constraint::Label { label, operator, values: Vec::new() }];
    Requirement { rules: PlacementRules { constraints, ..Default::default() }, ..line }
}

impl World {
    fn declare(&mut self, of: &str, version: u64, requirements: Vec<Requirement>) {
        self.apply(Command::PutRequirements(PutRequirements {
            job: job(of),
            job_master_id: None,
            version: RequirementVersion(version),
            requirements,
        }));
    }

    /// Runs one round and applies its grants. Returns each served requirement with its number of slots.
    fn serve(&mut self, walk: &mut RequirementCursor, budget: WalkBudget) -> Vec<(String, usize)> {
        walk.begin_round(budget);
        self.serve_on(walk)
    }

    /// Like `serve`, but continues the current round.
    fn serve_on(&mut self, walk: &mut RequirementCursor) -> Vec<(String, usize)> {
        let mut served = Vec::new();
        while let Some(fulfil) = walk.next(&self.state, &self.registry, &self.avoidance) {
            served.push((format!("{}/{}", fulfil.job, fulfil.requirement), fulfil.placements.len()));
            self.apply(Command::Fulfil(fulfil));
        }
        assert_eq!(self.state.violations(), Vec::new());
        served
    }

    fn reasons(&self, of: &str, requirement: &str) -> Vec<(RefusalReason, u32)> {
        let requirement = RequirementName::new(requirement).unwrap();
        let reasons =
            explain_requirement(&self.state, &self.registry, &self.avoidance, &job(of), &requirement);
        counts(&reasons).into_iter().collect()
    }
}

fn served(line: &str, slots: usize) -> (String, usize) {
    (line.to_owned(), slots)
}

#[test]
fn a_line_gets_its_minimum_at_once_and_grows_as_room_comes() {
    let mut world = World::with(&["tm-1", "tm-2"], &static_offer(2));
    let mut walk = RequirementCursor::default();
    world.declare("job", 1, vec![line("workers", 3, 6)]);
    assert_eq!(world.serve(&mut walk, PLENTY), [served("job/workers", 3), served("job/workers", 1)]);
    assert!(walk.is_finished());
    assert_eq!(world.reasons("job", "workers"), [(RefusalReason::NoFreeSlot, 2)]);
    world.register("tm-3", &static_offer(4), Labels::new());
    assert_eq!(world.serve(&mut walk, PLENTY), [served("job/workers", 2)]);
    assert_eq!(world.reasons("job", "workers"), []);
    assert_eq!(world.serve(&mut walk, PLENTY), []);
}

#[test]
fn a_minimum_that_does_not_fit_takes_nothing_and_lets_others_pass() {
    let mut world = World::with(&["tm-1", "tm-2"], &static_offer(2));
    world.put_job("small", "default", 0);
    world.declare("job", 1, vec![line("workers", 5, 5)]);
    world.declare("small", 1, vec![line("workers", 1, 2)]);
    let mut walk = RequirementCursor::default();
    assert_eq!(world.serve(&mut walk, PLENTY), [served("small/workers", 1), served("small/workers", 1)]);
    assert_eq!(world.reasons("job", "workers"), [(RefusalReason::NotEnoughInAll, 2)]);
}

#[test]
fn a_higher_priority_goes_first_and_among_equals_every_minimum_goes_before_any_growth() {
    let mut world = World::with(&["tm-1"], &static_offer(5));
    world.put_job("young", "default", 0);
    world.put_job("urgent", "default", 5);
    world.declare("job", 1, vec![line("a", 1, 9)]);
    world.declare("young", 1, vec![line("b", 1, 9)]);
    world.declare("urgent", 1, vec![line("c", 1, 2)]);
    let mut walk = RequirementCursor::default();
    let expected = [
        served("urgent/c", 1),
        served("urgent/c", 1),
        served("job/a", 1),
        served("young/b", 1),
        served("job/a", 1),
    ];
    assert_eq!(world.serve(&mut walk, PLENTY), expected);
}

#[test]
fn a_walk_goes_on_where_its_budget_ended_so_hopeless_lines_starve_nobody() {
    let mut world = World::with(&["tm-1"], &static_offer(4));
    for number in 0..5 {
        world.put_job(&format!("hopeless-{number}"), "default", 1);
        world.declare(&format!("hopeless-{number}"), 1, vec![in_a_zone(line("workers", 1, 1))]);
    }
    world.declare("job", 1, vec![line("workers", 1, 1)]);
    let mut walk = RequirementCursor::default();
    let budget = WalkBudget { slots: 10, lines: 3 };
    let mut rounds = 0;
    while world.serve(&mut walk, budget).is_empty() {
        rounds += 1;
        assert!(rounds < 10, "the last line is never reached");
    }
    assert_eq!(world.held("job").len(), 1);
    world.register("tm-2", &static_offer(5), labels(&[("zone", "a")]));
    for _ in 0..10 {
        world.serve(&mut walk, budget);
    }
    assert_eq!(world.state.indexes().pending().len(), 0);
}

#[test]
fn a_round_may_look_further_than_its_first_lines() {
    let mut world = World::with(&["tm-1"], &static_offer(9));
    for number in 0..5 {
        world.put_job(&format!("hopeless-{number}"), "default", 1);
        world.declare(&format!("hopeless-{number}"), 1, vec![line("too-many", 10 + number, 10 + number)]);
    }
    world.declare("job", 1, vec![line("workers", 1, 1)]);
    let mut walk = RequirementCursor::default();
    walk.begin_round(WalkBudget { slots: 10, lines: 2 });
    let mut looks = 1;
    let found = loop {
        match walk.next(&world.state, &world.registry, &world.avoidance) {
            Some(found) => break found,
            None => assert!(walk.look_further(2), "nobody is found in {looks} looks"),
        }
        looks += 1;
    };
    assert_eq!((found.job.to_string().as_str(), looks > 1), ("job", true));
    world.apply(Command::Fulfil(found));
    while walk.next(&world.state, &world.registry, &world.avoidance).is_none() && walk.look_further(2) {}
    assert!(walk.is_finished());
}

#[test]
fn a_change_under_way_is_not_missed_by_the_lines_that_were_passed() {
    let mut world = World::with(&["tm-1"], &static_offer(9));
    let zone = |version, of: &str, zone: &str, world: &mut World| {
        let values = vec![zone.to_owned()];
        let mut line = line("workers", 1, 1);
        line.rules.constraints =
            vec![Constraint::Label { label: name("zone"), operator: LabelOperator::Equal, values }];
        world.declare(of, version, vec![line]);
    };
    world.put_job("later", "default", 0);
    zone(1, "job", "a", &mut world);
    zone(1, "later", "b", &mut world);
    let mut walk = RequirementCursor::default();
    assert_eq!(world.serve(&mut walk, WalkBudget { slots: 10, lines: 1 }), []);
    world.register("tm-2", &static_offer(1), labels(&[("zone", "a")]));
    walk.note_change();
    let mut rounds = 0;
    while !walk.is_finished() {
        world.serve(&mut walk, WalkBudget { slots: 10, lines: 1 });
        rounds += 1;
        assert!(rounds < 20, "the walk never ends");
    }
    assert_eq!(world.held("job").len(), 1);
}

fn hopeless_lines() -> Vec<Requirement> {
    (0..9).map(|number| in_a_zone(line(&format!("line-{number}"), 1, 1))).collect()
}

#[test]
fn room_that_comes_goes_to_the_highest_priority_also_when_the_walk_has_passed_it() {
    let mut world = World::with(&["tm-1"], &static_offer(9));
    world.put_job("urgent", "default", 5);
    world.declare("urgent", 1, vec![in_a_zone(line("a", 1, 1))]);
    world.declare("job", 1, hopeless_lines());
    let mut walk = RequirementCursor::default();
    let budget = WalkBudget { slots: 10, lines: 3 };
    assert_eq!(world.serve(&mut walk, budget), []);
    world.register("tm-2", &static_offer(1), labels(&[("zone", "a")]));
    walk.note_change();
    assert_eq!(world.serve(&mut walk, budget), [served("urgent/a", 1)]);
}

#[test]
fn those_behind_have_their_turn_though_something_changes_in_every_round() {
    let mut world = World::with(&["tm-1"], &static_offer(9));
    world.put_job("urgent", "default", 5);
    world.declare("urgent", 1, hopeless_lines());
    world.declare("job", 1, vec![line("b", 1, 1), in_a_zone(line("c", 1, 1))]);
    let mut walk = RequirementCursor::default();
    let budget = WalkBudget { slots: 10, lines: 2 };
    let mut rounds = 0;
    while world.held("job").is_empty() {
        walk.note_change();
        assert_eq!(world.serve(&mut walk, budget), []);
        assert!(walk.turn_to_those_behind() && walk.look_further(budget.lines));
        world.serve_on(&mut walk);
        rounds += 1;
        assert!(rounds < 10, "the last line is never reached");
    }
    while !walk.is_finished() {
        world.serve(&mut walk, budget);
        rounds += 1;
        assert!(rounds < 20, "the walk never ends");
    }
}

#[test]
fn the_slots_of_a_round_are_bounded_except_for_a_minimum() {
    let mut world = World::with(&["tm-1"], &static_offer(100));
    world.declare("job", 1, vec![line("gang", 7, 20)]);
    let mut walk = RequirementCursor::default();
    let budget = WalkBudget { slots: 5, lines: 100 };
    assert_eq!(world.serve(&mut walk, budget), [served("job/gang", 7)]);
    assert_eq!(world.serve(&mut walk, budget), [served("job/gang", 5)]);
    assert!(!walk.is_finished());
    let rest: usize = (0..5).flat_map(|_| world.serve(&mut walk, budget)).map(|(_, slots)| slots).sum();
    assert_eq!(rest, 8);
}

#[test]
fn a_line_that_the_budget_cuts_short_is_served_until_the_walk_is_finished() {
    let mut world = World::with(&["tm-1"], &static_offer(100));
    let mut walk = RequirementCursor::default();
    assert_eq!(world.serve(&mut walk, PLENTY), []);
    assert!(walk.is_finished());
    world.declare("job", 1, vec![line("workers", 0, 20)]);
    for _ in 0..20 {
        world.serve(&mut walk, WalkBudget { slots: 5, lines: 100 });
        if walk.is_finished() {
            break;
        }
    }
    assert_eq!(world.held("job").len(), 20);
}

#[test]
fn lines_that_have_their_minimum_do_not_use_up_a_round_in_which_one_could_grow() {
    let mut world = World::with(&["tm-1"], &static_offer(20));
    for number in 0..20 {
        world.put_job(&format!("job-{number}"), "default", 0);
        world.declare(&format!("job-{number}"), 1, vec![line("workers", 1, 3)]);
    }
    let mut walk = RequirementCursor::default();
    assert_eq!(world.serve(&mut walk, PLENTY).len(), 20);
    world.register("tm-2", &static_offer(1), Labels::new());
    assert_eq!(world.serve(&mut walk, WalkBudget { slots: 10, lines: 3 }).len(), 1);
}

#[test]
fn lines_below_a_priority_wait_until_they_are_let() {
    let mut world = World::with(&["tm-1"], &static_offer(9));
    world.put_job("urgent", "default", 5);
    world.declare("urgent", 1, vec![line("a", 1, 2)]);
    world.declare("job", 1, vec![line("b", 1, 1)]);
    let mut walk = RequirementCursor::default();
    walk.hold_below(Some(6));
    assert_eq!(world.serve(&mut walk, PLENTY), []);
    walk.hold_below(Some(5));
    assert_eq!(world.serve(&mut walk, PLENTY), [served("urgent/a", 1), served("urgent/a", 1)]);
    assert!(!walk.is_finished());
    walk.hold_below(None);
    assert_eq!(world.serve(&mut walk, PLENTY), [served("job/b", 1)]);
    assert!(walk.is_finished());
}

#[test]
fn a_line_that_is_cut_short_goes_before_those_behind_it() {
    let mut world = World::with(&["tm-1"], &static_offer(10));
    world.put_job("urgent", "default", 5);
    world.declare("urgent", 1, vec![line("a", 0, 10)]);
    world.declare("job", 1, vec![line("b", 0, 10)]);
    let mut walk = RequirementCursor::default();
    let budget = WalkBudget { slots: 6, lines: 100 };
    assert_eq!(world.serve(&mut walk, budget), [served("urgent/a", 6)]);
    assert_eq!(world.serve(&mut walk, budget), [served("urgent/a", 4)]);
}

#[test]
fn a_walk_that_is_held_begins_at_the_top_when_something_has_changed_there() {
    let mut world = World::with(&["tm-1"], &static_offer(9));
    world.put_job("urgent", "default", 5);
    world.declare("urgent", 1, vec![in_a_zone(line("a", 1, 1))]);
    world.declare("job", 1, vec![line("b", 1, 1)]);
    let mut walk = RequirementCursor::default();
    walk.hold_below(Some(5));
    assert_eq!(world.serve(&mut walk, PLENTY), []);
    world.register("tm-2", &static_offer(1), labels(&[("zone", "a")]));
    walk.note_change();
    assert_eq!(world.serve(&mut walk, PLENTY), [served("urgent/a", 1)]);
}

#[test]
fn a_walk_is_not_through_because_those_behind_are_held() {
    // The change comes while the cursor is among the eligible requirements, or among those held back.
    for lines_before_the_change in [8, 24] {
        let mut world = World::with(&["tm-1"], &static_offer(9));
        world.put_job("urgent", "default", 5);
        world.put_job("waiting", "default", 5);
        world.declare("urgent", 1, hopeless_lines());
        world.declare("job", 1, (0..30).map(|number| in_a_zone(line(&format!("l{number}"), 1, 1))).collect());
        let mut walk = RequirementCursor::default();
        assert_eq!(world.serve(&mut walk, WalkBudget { slots: 10, lines: lines_before_the_change }), []);
        world.declare("waiting", 1, vec![line("a", 1, 1)]);
        walk.note_change();
        walk.hold_below(Some(5));
        let is_through = (0..20).any(|_| {
            world.serve(&mut walk, WalkBudget { slots: 10, lines: 2 });
            if walk.turn_to_those_behind() && walk.look_further(10) {
                world.serve_on(&mut walk);
            }
            walk.is_through()
        });
        assert!(is_through);
        assert_eq!(world.held("waiting").len(), 1, "a request of its priority would go first");
    }
}

#[test]
fn a_line_spreads_over_its_own_slots_only() {
    let mut world = World::new();
    world.put_job("job", "default", 0);
    for (id, zone) in [("tm-1", "a"), ("tm-2", "b")] {
        world.register(id, &static_offer(9), labels(&[("zone", zone)]));
    }
    let spread = |name_of: &str| {
        let rules = PlacementRules {
            constraints: vec![Constraint::SpreadBy { label: name("zone"), per_value_max: 1 }],
            ..Default::default()
        };
        Requirement { rules, ..line(name_of, 0, 3) }
    };
    world.declare("job", 1, vec![spread("left"), spread("right")]);
    let mut walk = RequirementCursor::default();
    assert_eq!(world.serve(&mut walk, PLENTY), [served("job/left", 2), served("job/right", 2)]);
    assert_eq!(world.reasons("job", "left"), [(RefusalReason::Spread, 2)]);
}

#[test]
fn what_was_hopeless_is_tried_again_when_room_grows() {
    let mut world = World::with(&["tm-1"], &Offer::Dynamic { total: cpu(1000), slot_profile: cpu(1000) });
    let large = |version, cpu_millis, world: &mut World| {
        let requirement = Requirement { profile: Some(cpu(cpu_millis)), ..line("workers", 1, 1) };
        world.declare("job", version, vec![requirement]);
    };
    large(1, 600, &mut world);
    world.put_job("other", "default", 0);
    let mut walk = RequirementCursor::default();
    assert_eq!(world.serve(&mut walk, PLENTY), [served("job/workers", 1)]);
    let requirement = Requirement { profile: Some(cpu(600)), ..line("workers", 1, 1) };
    world.declare("other", 1, vec![requirement]);
    assert_eq!(world.serve(&mut walk, PLENTY), []);
    assert_eq!(world.reasons("other", "workers"), [(RefusalReason::NotEnoughFree, 1)]);
    world.declare("job", 2, Vec::new());
    assert_eq!(world.serve(&mut walk, PLENTY), [served("other/workers", 1)]);
}
