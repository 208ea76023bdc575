//! Defragmentation: the fewest moves that empty TaskManagers, or make room for a job's minimums.
//!
//! A move ends an allocation and grants its requirement a slot elsewhere. So only slots of declared
//! requirements move. `greedy` finds a first plan, the solver improves it, and `moves` turns a plan into
//! commands.

mod greedy;
mod moves;

use std::collections::{BTreeMap, BTreeSet};

pub use self::moves::{MOVES_MAX, Move, Rearrangement};
use crate::blocklist::Blocklist;
use crate::filter::{Filter, Part};
use crate::packing::{BINS_MAX, Bin, Departure, Packing, is_shared};
use crate::programme::{Solution, Solver};
use crate::shortfall::tightest_limit;
use slotkeeper_state::{
    Allocation, AllocationId, JobId, QueuePhase, Rejection, RequirementName, RequirementState, State,
    TaskManagerId,
};

/// What the moves are for.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum DefragGoal {
    /// To empty as many TaskManagers as possible, up to this number.
    Free(u32),
    /// To grant the minimums that this job lacks.
    RoomFor(JobId),
}

/// Moves that reach a goal, and how far they are from the bounds of the linear relaxation.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct Defragmentation {
    /// Empty if none was found.
    pub plan: Rearrangement,
    /// The TaskManagers that the plan empties.
    pub freed: Vec<TaskManagerId>,
    /// No plan empties more.
    pub freed_bound: Option<f64>,
    /// No plan reaches as much with fewer moves.
    pub moves_bound: Option<f64>,
    /// Whether the solver has proved that no plan is better.
    pub is_optimal: bool,
    /// The TaskManagers that the plan and the bounds cover.
    pub considered: usize,
    /// Their allocations that were taken as fixed.
    pub fixed: usize,
}

/// The short requirements of a job, each with its class and its slots.
type Gang<'a> = Vec<(&'a RequirementName, usize, u32)>;

/// Plans at most `moves_max` moves. Nothing is moved.
///
/// # Errors
/// The job is unknown or lacks no minimum, or its queue would not admit the slots.
pub fn defragment(
    (state, blocklist): (&State, &Blocklist),
    goal: &DefragGoal,
    moves_max: u32,
    solver: &dyn Solver,
) -> Result<Defragmentation, Rejection> {
    let short = match goal {
        DefragGoal::Free(_) => Vec::new(),
        DefragGoal::RoomFor(job) => short_requirements(state, job)?,
    };
    let mut packing = Packing::new(state, blocklist, bins(state, &short));
    let gang: Option<Gang<'_>> =
        short.iter().map(|(name, part)| Some((*name, packing.class_of(*part)?, part.slots))).collect();
    let gang =
        gang.ok_or_else(|| invalid_job("its minimums have too many different profiles and constraints"))?;
    let fixed = add_departures(state, &mut packing);
    add_goal(&mut packing, goal, &gang, moves_max.min(MOVES_MAX));

    let start = greedy::plan(&packing, &gang);
    let solved = packing.solve(solver, start.as_deref());
    let start = start.map(|values| Solution { values, is_optimal: false });
    let mut found: Vec<_> = solved.into_iter().chain(start).collect();
    found.sort_by(|left, right| {
        packing.programme.gain(&right.values).total_cmp(&packing.programme.gain(&left.values))
    });
    let planned =
        found.into_iter().map(|solution| (rearrangement(&packing, goal, &gang, &solution.values), solution));
    let mut result = Defragmentation { considered: packing.bins.len(), fixed, ..Defragmentation::default() };
    let mut valid = planned.filter(|(plan, _)| plan.is_empty() || plan.commands(state, blocklist).is_ok());
    if let Some((plan, Solution { values, is_optimal })) = valid.next() {
        let freed = packing.bins.iter().filter(|bin| bin.empty.is_some_and(|empty| values[empty] == 1));
        result =
            Defragmentation { plan, freed: freed.map(|bin| bin.id.clone()).collect(), is_optimal, ..result };
    }
    let empties = || packing.bins.iter().filter_map(|bin| bin.empty);
    if let DefragGoal::Free(_) = goal {
        result.freed_bound = solver.bound(&packing.programme.counting(empties(), 1.0));
    }
    let mut fewest = packing.programme.counting(departures(&packing), -1.0);
    fewest.at_least(empties().map(|empty| (empty, 1)), result.freed.len() as i128);
    result.moves_bound = solver.bound(&fewest).map(f64::abs);
    Ok(result)
}

fn invalid_job(problem: impl Into<String>) -> Rejection {
    Rejection::InvalidCommand { field: "job_id".to_owned(), problem: problem.into() }
}

fn short_requirements<'a>(
    state: &'a State,
    id: &'a JobId,
) -> Result<Vec<(&'a RequirementName, Part<'a>)>, Rejection> {
    let job = state
        .jobs()
        .get(id)
        .filter(|job| job.is_registered())
        .ok_or_else(|| Rejection::UnknownJob(id.clone()))?;
    let short = job.requirements.iter().filter(|(_, line)| line.below_minimum() > 0);
    let short: Vec<_> = short
        .map(|(name, line)| (name, Part::of_requirement(state, id, line, line.below_minimum())))
        .collect();
    if short.is_empty() {
        return Err(invalid_job(format!("job `{id}` lacks no slot of a declared minimum")));
    }
    if state.quota_of(job).is_none_or(|quota| quota.phase == QueuePhase::Stopped) {
        return Err(invalid_job(format!(
            "no move helps job `{id}`: queue `{}` or a parent of it is stopped",
            job.queue
        )));
    }
    let parts: Vec<_> = short.iter().map(|(_, part)| *part).collect();
    match tightest_limit(state, job, &parts) {
        Some(limit) => Err(invalid_job(format!("no move helps job `{id}`: {limit}"))),
        None => Ok(short),
    }
}

/// The least loaded TaskManagers. Without a gang, empty ones are left out: a move there would free none.
fn bins<'a>(state: &'a State, gang: &[(&RequirementName, Part<'a>)]) -> Vec<Bin<'a>> {
    let capacity = state.indexes().capacity();
    let entries = state.task_managers().keys().filter(|id| is_shared(state, id));
    let mut entries: Vec<_> = entries.filter_map(|id| Some((id, capacity.seat(id)?))).collect();
    entries.retain(|(_, entry)| !gang.is_empty() || entry.shape.slots_used() > 0);
    entries.sort_by_key(|(id, entry)| (entry.shape.load(), *id));
    let filters: Vec<_> = gang.iter().map(|(_, part)| Filter::new(*part, state)).collect();
    let suitable = entries.iter().filter(|(id, entry)| {
        filters
            .iter()
            .any(|filter| filter.holds(id, &entry.labels) && filter.part.fits(&entry.shape.emptied()) > 0)
    });
    let mut seen = BTreeSet::new();
    let chosen = suitable.take(BINS_MAX / 2).chain(&entries).filter(|(id, _)| seen.insert(*id));
    chosen.take(BINS_MAX).map(|(id, entry)| Bin::new(id, entry)).collect()
}

/// The requirement that would get another slot for this allocation at once.
fn movable<'a>(state: &'a State, allocation: &Allocation) -> Option<&'a RequirementState> {
    // A task would lose its progress.
    let job = state.jobs().get(&allocation.job).filter(|job| job.batch.is_none())?;
    let line = job.requirements.get(allocation.requirement.as_ref()?)?;
    let quota = state.quota_of(job)?;
    let is_admitted = quota.phase == QueuePhase::Running && quota.maximum.admits(&quota.used);
    (is_admitted
        && allocation.revocation.is_none()
        && line.below_minimum() == 0
        && line.moves.under_way.is_empty())
    .then_some(line)
}

/// Lets every movable allocation leave, at a cost of 1. Returns the number of the others.
fn add_departures<'a>(state: &'a State, packing: &mut Packing<'a>) -> usize {
    let (mut classes, mut fixed) = (BTreeMap::new(), 0);
    for bin in 0..packing.bins.len() {
        let here = state
            .task_managers()
            .get(packing.bins[bin].id)
            .into_iter()
            .flat_map(|known| known.slots.allocations());
        let mut leaving: BTreeMap<_, Vec<(AllocationId, &Allocation)>> = BTreeMap::new();
        for (id, allocation) in here.filter_map(|id| Some((*id, &**state.allocations().get(id)?))) {
            let class = movable(state, allocation).and_then(|line| {
                let slots = u32::try_from(line.granted.len()).unwrap_or(u32::MAX);
                let class = classes.entry((&allocation.job, &line.requirement.name));
                *class.or_insert_with(|| {
                    packing.class_of(Part::of_requirement(state, &allocation.job, line, slots))
                })
            });
            let devices: Vec<_> = allocation.devices().iter().map(|share| share.position).collect();
            match class {
                Some(class) => {
                    leaving.entry((class, &allocation.profile, devices)).or_default().push((id, allocation))
                }
                None => fixed += 1,
            }
        }
        for ((class, ..), mut allocations) in leaving {
            // The newest has the least work to lose.
            allocations.sort_by_key(|(_, allocation)| std::cmp::Reverse(allocation.fencing_token));
            let variable =
                packing.programme.variable(-1.0, u32::try_from(allocations.len()).unwrap_or(u32::MAX));
            packing.bins[bin].departures.push(Departure { class, variable, allocations });
        }
    }
    fixed
}

fn departures(packing: &Packing<'_>) -> Vec<usize> {
    packing.bins.iter().flat_map(|bin| &bin.departures).map(|departure| departure.variable).collect()
}

fn add_goal(packing: &mut Packing<'_>, goal: &DefragGoal, gang: &Gang<'_>, moves_max: u32) {
    if let DefragGoal::Free(most) = goal {
        for bin in &mut packing.bins {
            let movable: usize = bin.departures.iter().map(|departure| departure.allocations.len()).sum();
            if movable == bin.shape.slots_used() as usize {
                // One more empty TaskManager outweighs all moves.
                let empty = *bin.empty.insert(packing.programme.variable(f64::from(moves_max + 1), 1));
                for departure in &bin.departures {
                    packing
                        .programme
                        .at_most([(empty, departure.allocations.len() as i128), (departure.variable, -1)], 0);
                }
            }
        }
        packing
            .programme
            .at_most(packing.bins.iter().filter_map(|bin| Some((bin.empty?, 1))), (*most).into());
    }
    packing.close();
    gang.iter().for_each(|(_, class, _)| packing.add_clearing_rows(*class));
    for class in 0..packing.classes.len() {
        let added =
            gang.iter().filter(|(_, own, _)| *own == class).map(|(.., slots)| i128::from(*slots)).sum();
        let terms = packing.net_arrivals(class);
        packing.programme.exactly(terms, added);
        if gang.is_empty() {
            packing.spare_scarce_resources(class);
        }
    }
    let moves = departures(packing);
    packing.programme.at_most(moves.into_iter().map(|variable| (variable, 1)), moves_max.into());
}

/// Pairs the departures of each class with its arrivals. The arrivals that are left go to the gang.
fn rearrangement(packing: &Packing<'_>, goal: &DefragGoal, gang: &Gang<'_>, values: &[u32]) -> Rearrangement {
    let mut plan = Rearrangement::default();
    if let DefragGoal::RoomFor(job) = goal {
        plan.job = Some(job.clone());
    }
    for class in 0..packing.classes.len() {
        let mut targets = packing.targets(class, values);
        let departures =
            packing.bins.iter().flat_map(|bin| &bin.departures).filter(|departure| departure.class == class);
        let mut leaving: Vec<_> = departures
            .flat_map(|departure| &departure.allocations[..values[departure.variable] as usize])
            .collect();
        // A slot that would make way for its like stays. One with devices may get others on the same
        // TaskManager.
        leaving.retain(|(_, allocation)| {
            let own = targets
                .iter()
                .position(|id| **id == allocation.task_manager && allocation.devices().is_empty());
            own.map(|own| targets.remove(own)).is_none()
        });
        let mut targets = targets.into_iter().cloned();
        plan.moves
            .extend(leaving.iter().zip(targets.by_ref()).map(|((id, _), to)| Move { allocation: *id, to }));
        for (name, _, slots) in gang.iter().filter(|(_, own, _)| *own == class) {
            plan.grants.extend(targets.by_ref().take(*slots as usize).map(|to| ((*name).clone(), to)));
        }
    }
    plan
}
