//! Small random fleets and demand, and a brute force that knows nothing of the scheduler.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use slotkeeper_scheduler::solver::TimedSolver;
use slotkeeper_state::*;
use slotkeeper_testkit::counts::count_from;

use super::cluster::*;
use super::draw::Draw;
use crate::world::{labels, name, tm};

/// The seeds of a property: `SLOTKEEPER_SEED` alone, or `usual` times `SLOTKEEPER_PLANS` / 200.
pub fn seeds(usual: u64) -> std::ops::Range<u64> {
    let plans: u64 = count_from("SLOTKEEPER_PLANS", 25, 200);
    replayed_seed().map_or(0..usual * plans / 200, |seed| seed..seed + 1)
}

/// So much time that no result depends on the machine's load.
pub fn patient() -> TimedSolver {
    TimedSolver::new(Duration::from_secs(3_600))
}

pub fn spread(label: &str, per_value_max: u32) -> Constraint {
    Constraint::SpreadBy { label: name(label), per_value_max }
}

pub fn constrained(mut requirement: Requirement, constraints: &[Constraint]) -> Requirement {
    requirement.rules.constraints = constraints.to_vec();
    requirement
}

pub fn dynamic(cores: u64, heap_gib: u64) -> Offer {
    Offer::Dynamic { total: size(cores, heap_gib), slot_profile: size(1, 0) }
}

pub fn register(cluster: &mut Cluster, id: &str, offer: Offer, pairs: &[(&str, &str)]) {
    let command = Command::RegisterTaskManager {
        id: tm(id),
        session: TaskManagerSession::new("session").unwrap(),
        address: Arc::from("localhost:1"),
        offer,
        labels: labels(pairs),
        capabilities: Capabilities::default(),
        resumes: None,
        launchers: Default::default(),
        problem: None,
    };
    cluster.apply(command).unwrap();
}

/// Registers `count` TaskManagers in three zones and three racks.
pub fn random_fleet(cluster: &mut Cluster, draw: &mut Draw, count: u64) {
    for number in 0..count {
        let offer = if draw.percent(15) {
            Offer::Static { slots: draw.within(1..=3) as u32, slot_profile: size(draw.within(2..=4), 4) }
        } else {
            dynamic(draw.within(4..=10), draw.within(4..=10))
        };
        let pairs = [("zone", *draw.one_of(&["a", "b", "c"])), ("rack", *draw.one_of(&["1", "2", "3"]))];
        register(cluster, &format!("tm-{number}"), offer, &pairs);
    }
}

/// A gang of at most `slots_max` slots, with each constraint at a chance of `percent`.
pub fn random_requirement(draw: &mut Draw, slots_max: u64, percent: u64) -> Requirement {
    let mut line = gang(draw.within(1..=slots_max) as u32).of(draw.within(1..=4), draw.within(1..=4));
    let zone = Constraint::Label {
        label: name("zone"),
        operator: LabelOperator::NotEqual,
        values: vec!["a".to_owned()],
    };
    let all = [spread("zone", draw.within(1..=2) as u32), spread("rack", draw.within(1..=2) as u32), zone];
    line.rules.constraints = all.into_iter().filter(|_| draw.percent(percent)).collect();
    line
}

/// A requirement, and the TaskManager of each of its slots.
pub type Placed<'a> = (&'a Requirement, Vec<&'a TaskManagerId>);

/// The sum of what the slots take, if the otherwise empty fleet of `state` can hold them.
pub fn cost_if_valid(state: &State, lines: &[Placed<'_>]) -> Option<ResourceProfile> {
    let mut used: BTreeMap<&TaskManagerId, Usage> = BTreeMap::new();
    for (line, places) in lines {
        let worker = |id: &TaskManagerId| state.task_managers().get(id).unwrap();
        for id in places {
            let wanted = line.profile.as_ref().unwrap();
            let (profile, slots_max, total) = match &worker(id).offer {
                Offer::Static { slots, slot_profile } => (slot_profile, u64::from(*slots), None),
                Offer::Dynamic { total, .. } => (wanted, u64::MAX, Some(total)),
            };
            let own = used.entry(id).or_default();
            *own = own.checked_with(profile).unwrap();
            let holds = |rule: &Constraint| match rule {
                Constraint::SpreadBy { label, per_value_max } => {
                    let alike =
                        places.iter().filter(|other| worker(other).labels[label] == worker(id).labels[label]);
                    alike.count() <= *per_value_max as usize
                }
                rule => rule.admits(id, &worker(id).labels),
            };
            let fits = wanted.fits_within(profile)
                && own.slots <= slots_max
                && total.is_none_or(|total| own.profile.fits_within(total));
            (fits && line.rules.constraints.iter().all(holds)).then_some(())?;
        }
    }
    used.values().try_fold(ResourceProfile::default(), |sum, own| sum.checked_add(&own.profile))
}

/// Calls `visit` with every valid placement of the minimums of `lines`, and its cost.
pub fn each_placement<'a>(
    state: &'a State,
    lines: &[&'a Requirement],
    visit: &mut dyn FnMut(&[Placed<'a>], ResourceProfile),
) {
    fn extend<'a>(
        state: &'a State,
        placed: &mut [Placed<'a>],
        visit: &mut dyn FnMut(&[Placed<'a>], ResourceProfile),
    ) {
        let Some(cost) = cost_if_valid(state, placed) else { return };
        let Some(short) = placed.iter().position(|(line, places)| places.len() < line.min as usize) else {
            return visit(placed, cost);
        };
        let last = placed[short].1.last().copied();
        for id in state.task_managers().keys().filter(|id| Some(*id) >= last) {
            placed[short].1.push(id);
            extend(state, placed, visit);
            placed[short].1.pop();
        }
    }
    extend(state, &mut lines.iter().map(|line| (*line, Vec::new())).collect::<Vec<_>>(), visit);
}

/// Where the slots of all requirements are.
pub fn placement(state: &State) -> Vec<Placed<'_>> {
    let lines = state.jobs().iter().flat_map(|(_, job)| job.requirements.values());
    let place = |id| &state.allocations().get(id).unwrap().task_manager;
    lines.map(|line| (&line.requirement, line.granted.iter().map(place).collect())).collect()
}
