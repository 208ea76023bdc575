//! Tests of declared requirements: minimum first, then growth, by priority and age.

use slotkeeper_scheduler::{Decision, explain_requirement};
use slotkeeper_state::*;

use super::world::{World, counts, cpu, job, labels, name, static_offer};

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
            release: Vec::new(),
        }));
    }

    /// Applies the grants of a scheduler. Returns each served requirement with its number of slots.
    fn serve(&mut self) -> Vec<(String, usize)> {
        let (mut scheduler, mut served) = (self.scheduler(), Vec::new());
        while let Some(decision) =
            scheduler.next(&self.state, &self.avoidance, self.state.now(), &mut { u32::MAX })
        {
            let Decision::Commands(_, commands) = decision else { panic!("unexpected: {decision:?}") };
            let mut round = self.state.begin_round(self.state.session(), self.state.now());
            for command in commands {
                let Command::Fulfil(fulfil) = &command else { panic!("unexpected: {command:?}") };
                served.push((format!("{}/{}", fulfil.job, fulfil.requirement), fulfil.placements.len()));
                let outcome = self.state.apply_step(&mut round, &Step::new(None, command));
                assert!(outcome.result.is_ok(), "{outcome:?}");
            }
            let events = self.state.end_round(round).events;
            scheduler.observe(&self.state, &events);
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
    world.declare("job", 1, vec![line("workers", 3, 6)]);
    assert_eq!(world.serve(), [served("job/workers", 3), served("job/workers", 1)]);
    assert_eq!(world.reasons("job", "workers"), [(RefusalReason::NoFreeSlot, 2)]);
    world.register("tm-3", &static_offer(4), Labels::new());
    assert_eq!(world.serve(), [served("job/workers", 2)]);
    assert_eq!(world.reasons("job", "workers"), []);
    assert_eq!(world.serve(), []);
}

#[test]
fn a_minimum_that_does_not_fit_takes_nothing_and_lets_others_pass() {
    let mut world = World::with(&["tm-1", "tm-2"], &static_offer(2));
    world.put_job("small", "default", 0);
    world.declare("job", 1, vec![line("workers", 5, 5)]);
    world.declare("small", 1, vec![line("workers", 1, 2)]);
    assert_eq!(world.serve(), [served("small/workers", 1), served("small/workers", 1)]);
    assert_eq!(world.reasons("job", "workers"), [(RefusalReason::NotEnoughInAll, 2)]);
}

#[test]
fn a_higher_priority_goes_first_and_among_equals_the_older_job() {
    let mut world = World::with(&["tm-1"], &static_offer(5));
    world.put_job("young", "default", 0);
    world.put_job("urgent", "default", 5);
    world.declare("job", 1, vec![line("a", 1, 9)]);
    world.declare("young", 1, vec![line("b", 1, 9)]);
    world.declare("urgent", 1, vec![line("c", 1, 2)]);
    let expected = [served("urgent/c", 1), served("urgent/c", 1), served("job/a", 1), served("job/a", 2)];
    assert_eq!(world.serve(), expected);
}

#[test]
fn lines_that_fit_nowhere_hold_nobody_up_and_are_served_when_room_comes() {
    let mut world = World::with(&["tm-1"], &static_offer(4));
    for number in 0..5 {
        world.put_job(&format!("hopeless-{number}"), "default", 1);
        world.declare(&format!("hopeless-{number}"), 1, vec![in_a_zone(line("workers", 1, 1))]);
    }
    world.declare("job", 1, vec![line("workers", 1, 1)]);
    assert_eq!(world.serve(), [served("job/workers", 1)]);

    world.register("tm-2", &static_offer(5), labels(&[("zone", "a")]));
    world.serve();
    assert_eq!(world.state.indexes().pending().len(), 0);
}

#[test]
fn room_that_comes_goes_to_the_highest_priority() {
    let mut world = World::with(&["tm-1"], &static_offer(9));
    world.put_job("urgent", "default", 5);
    world.declare("job", 1, vec![in_a_zone(line("a", 1, 1))]);
    world.declare("urgent", 1, vec![in_a_zone(line("a", 1, 1))]);
    assert_eq!(world.serve(), []);

    world.register("tm-2", &static_offer(1), labels(&[("zone", "a")]));
    assert_eq!(world.serve(), [served("urgent/a", 1)]);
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
    let granted = world.serve();
    for name in ["job/left", "job/right"] {
        assert_eq!(granted.iter().filter(|(line, _)| line == name).map(|(_, slots)| slots).sum::<usize>(), 2);
    }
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
    assert_eq!(world.serve(), [served("job/workers", 1)]);
    let requirement = Requirement { profile: Some(cpu(600)), ..line("workers", 1, 1) };
    world.declare("other", 1, vec![requirement]);
    assert_eq!(world.serve(), []);
    assert_eq!(world.reasons("other", "workers"), [(RefusalReason::NotEnoughFree, 1)]);
    world.declare("job", 2, Vec::new());
    assert_eq!(world.serve(), [served("other/workers", 1)]);
}
