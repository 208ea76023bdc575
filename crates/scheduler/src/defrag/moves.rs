//! Turns a plan of moves into commands for one round, and checks it against the state of that moment.

use std::collections::BTreeMap;

use crate::blocklist::Blocklist;
use crate::context::PlacementContext;
use crate::filter::{Filter, Part};
use slotkeeper_state::{
    AllocationId, Command, Fulfil, JobId, MoveCommand, MoveStep, Rejection, RequirementName, RevocationCause,
    State, Step, TaskManagerId,
};

/// The most moves of one plan.
pub const MOVES_MAX: u32 = 200;

/// An allocation ends, and its requirement gets a slot on `to`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Move {
    /// The allocation.
    pub allocation: AllocationId,
    /// The TaskManager of the new slot.
    pub to: TaskManagerId,
}

/// Moves, and the grants that they make room for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rearrangement {
    /// At most [`MOVES_MAX`].
    pub moves: Vec<Move>,
    /// The job that gets `grants`.
    pub job: Option<JobId>,
    /// One for each slot.
    pub grants: Vec<(RequirementName, TaskManagerId)>,
}

/// The TaskManagers of new slots, by job and requirement, in the order of the plan.
type Targets<'a> = Vec<((&'a JobId, &'a RequirementName), Vec<&'a TaskManagerId>)>;

fn invalid(field: &str, problem: String) -> Rejection {
    Rejection::InvalidCommand { field: field.to_owned(), problem }
}

impl Rearrangement {
    /// Whether it changes nothing.
    pub fn is_empty(&self) -> bool {
        self.moves.is_empty() && self.grants.is_empty()
    }

    /// Commands that `state` accepts in this order: the ends, then the grants.
    ///
    /// # Errors
    /// Some part of the plan does not fit the state.
    pub fn commands(&self, state: &State, blocklist: &Blocklist) -> Result<Vec<Command>, Rejection> {
        let (mut commands, targets) = self.read(state)?;
        let mut copy = state.clone();
        let mut round = copy.begin_round(copy.session(), copy.now());
        let mut apply = |copy: &mut State, command: &Command| {
            let outcome = copy.apply_step(&mut round, &Step::new(None, command.clone()));
            let refused = outcome.result.as_ref().as_ref().err();
            refused.map_or(Ok(()), |rejection| {
                Err(invalid("moves", format!("the plan does not fit: {rejection}")))
            })
        };
        // Kept work would outlast its revocation, so the check releases the slots.
        for Move { allocation: id, .. } in &self.moves {
            let job = state.allocations().get(id).expect("it was just read").job.clone();
            apply(&mut copy, &Command::Release { job, allocations: vec![*id] })?;
        }
        for (line, places) in targets {
            let command = Command::Fulfil(fulfil(&copy, blocklist, line, &places)?);
            apply(&mut copy, &command)?;
            commands.push(command);
        }
        let is_short = |job: &JobId| {
            copy.jobs()
                .get(job)
                .is_some_and(|job| job.requirements.values().any(|line| line.below_minimum() > 0))
        };
        match self.job.as_ref().filter(|job| is_short(job)) {
            Some(job) => {
                Err(invalid("grants", format!("job `{job}` would still lack slots of its minimums")))
            }
            None => Ok(self.planned(state).unwrap_or(commands)),
        }
    }

    /// If a slot cannot end at once: the commands that leave all moves to the scheduler.
    fn planned(&self, state: &State) -> Option<Vec<Command>> {
        let (mut takes_time, mut commands) = (false, Vec::new());
        for Move { allocation: old, to } in &self.moves {
            let slot = state.allocations().get(old)?;
            let (job, requirement) = (slot.job.clone(), slot.requirement.clone()?);
            takes_time |= slot.sole_copy_kept_for_ms().is_some()
                || state.jobs().get(&job)?.requirements.get(&requirement)?.migrate().is_some();
            commands.push(Command::Move(MoveCommand {
                job,
                requirement,
                old: *old,
                step: MoveStep::Plan(to.clone()),
            }));
        }
        takes_time.then_some(commands)
    }

    /// The commands that end the moved allocations, and all new slots.
    fn read<'a>(&'a self, state: &'a State) -> Result<(Vec<Command>, Targets<'a>), Rejection> {
        let (mut ended, mut targets) = (BTreeMap::<&JobId, Vec<AllocationId>>::new(), Targets::new());
        let mut add = |line, to| match targets.iter_mut().find(|(known, _)| *known == line) {
            Some((_, places)) => places.push(to),
            None => targets.push((line, vec![to])),
        };
        for (name, to) in &self.grants {
            add(
                (self.job.as_ref().ok_or_else(|| invalid("job_id", "`grants` need a job".to_owned()))?, name),
                to,
            );
        }
        for Move { allocation: id, to } in &self.moves {
            let refused = |problem| invalid("moves", format!("allocation `{id}` {problem}"));
            let allocation =
                state.allocations().get(id).ok_or_else(|| refused("has ended or never existed"))?;
            let name =
                allocation.requirement.as_ref().ok_or_else(|| refused("serves no declared requirement"))?;
            let of_job = ended.entry(&allocation.job).or_default();
            if allocation.revocation.is_some() || of_job.contains(id) {
                return Err(refused("is being revoked, or comes twice"));
            }
            of_job.push(*id);
            add((&allocation.job, name), to);
        }
        let revoke = |(job, allocations): (&JobId, _)| Command::Revoke {
            allocations,
            for_job: job.clone(),
            cause: RevocationCause::Moved,
            grace_ms: 0,
        };
        Ok((ended.into_iter().map(revoke).collect(), targets))
    }
}

/// `apply` checks no constraints, so the slots go through a context.
fn fulfil(
    state: &State,
    blocklist: &Blocklist,
    (id, name): (&JobId, &RequirementName),
    places: &[&TaskManagerId],
) -> Result<Fulfil, Rejection> {
    let job = state
        .jobs()
        .get(id)
        .filter(|job| job.is_registered())
        .ok_or_else(|| Rejection::UnknownJob(id.clone()))?;
    let line = job
        .requirements
        .get(name)
        .ok_or_else(|| invalid("grants", format!("job `{id}` has no requirement `{name}`")))?;
    let quota = state.quota_of(job).ok_or_else(|| Rejection::UnknownQueue(job.queue.clone()))?;
    let filter = Filter::new(Part::of_requirement(state, id, line, line.pending()), state);
    let mut context = PlacementContext::new(state.indexes().capacity(), filter, &quota, blocklist.of(id));
    if let Some(full) = places.iter().find(|place| context.fill(place, 1) == 0) {
        return Err(invalid(
            "moves",
            format!("TaskManager `{full}` takes no slot of requirement `{name}` of job `{id}` now"),
        ));
    }
    let (job, version) = (id.clone(), job.requirements_version);
    Ok(Fulfil { job, version, requirement: name.clone(), placements: context.into_placed() })
}
