//! Planned moves: one path for drains, notices, preemption, `defrag` and edits.
//!
//! A move asks for a replacement, waits until that has been ready for `ready_after`, and then evicts the old
//! slot. The moves are in the state. A new leader only starts the waits for `ready_after` again.

use std::collections::BTreeMap;

use super::timers::Timers;
use super::{Decision, Inputs, Scheduler};
use crate::filter::Part;
use crate::forecast::assume_ended;
use slotkeeper_state::{
    AllocationId, Command, Condition, Forecast, JobId, LogicalTime, MoveCommand, MoveStep, Queue,
    RequirementState, SlotMove, State, limits,
};

/// How often a move without a replacement looks for room.
const RETRY_MS: u64 = 1_000;

/// Steps in one decision, which must fit into a round.
const STEPS_MAX: usize = 16;

/// Since when each replacement has run.
type Running = BTreeMap<AllocationId, LogicalTime>;

#[derive(Debug, Clone, Default)]
pub(super) struct Moves {
    pub(super) due: Timers<JobId>,
    /// The jobs with moves under way.
    under_way: BTreeMap<JobId, Running>,
}

impl Moves {
    pub(super) fn are_under_way(&self) -> bool {
        !self.under_way.is_empty()
    }

    pub(super) fn concern(&self, job: &JobId) -> bool {
        self.under_way.contains_key(job)
    }
}

fn may_move(required: &RequirementState) -> bool {
    required.migrate().is_some() || required.moves != Default::default()
}

/// Whether a slot is to move, and its deadline.
fn must_move(state: &State, required: &RequirementState, id: AllocationId) -> Option<LogicalTime> {
    let slot = state.allocations().get(&id).filter(|slot| slot.lingering.is_none())?;
    let never = LogicalTime(u64::MAX);
    let drain = match state.task_managers().get(&slot.task_manager)?.condition {
        Condition::Draining { deadline } => Some(deadline.unwrap_or(never)),
        _ => None,
    };
    // A hung replica serves nothing, so it goes before those of an update.
    let hung = slot.failing_check().map(|_| LogicalTime(never.0 - 1));
    let notice = slot.revocation.as_ref().map(|notice| notice.at);
    let evicted = [drain, notice, hung].into_iter().flatten().min();
    evicted
        .filter(|_| required.migrate().is_some())
        .or_else(|| required.moves.planned.get(&id).map(|_| never))
}

/// The slots whose moves begin now, the earliest deadline first.
fn to_begin(state: &State, required: &RequirementState) -> Vec<AllocationId> {
    let most = required.migrate().map_or(limits::MOVES_PARALLEL_MAX, |terms| terms.max_parallel);
    let left = (most as usize).saturating_sub(required.moves.under_way.len());
    if left == 0 || required.moves.under_way.iter().any(|moving| moving.has_failed) {
        return Vec::new();
    }
    let due = required.granted.iter().filter_map(|id| Some((must_move(state, required, *id)?, *id)));
    let mut due: Vec<_> = due.filter(|(_, id)| !required.is_moving(*id)).collect();
    due.sort_unstable();
    due.into_iter().take(left).map(|(_, id)| id).collect()
}

impl Scheduler {
    pub(super) fn review_moves(&mut self, state: &State, id: &JobId) {
        if self.moves.concern(id)
            || state.jobs().get(id).is_some_and(|job| job.requirements.values().any(may_move))
        {
            self.moves.due.set(id.clone(), LogicalTime(0));
            self.is_idle = false;
        }
    }

    /// The next steps of one job. Their events bring the job up for the next.
    pub(super) fn next_move(&mut self, inputs: Inputs<'_>) -> Option<Decision> {
        let Inputs { state, now, .. } = inputs;
        while let Some(job) = self.moves.due.pop_due(now) {
            let requirements = || {
                state
                    .jobs()
                    .get(&job)
                    .into_iter()
                    .flat_map(|job| job.requirements.values())
                    .filter(|required| may_move(required))
            };
            let known = self.moves.under_way.remove(&job).unwrap_or_default();
            let mut steps = Vec::new();
            let moves = || requirements().flat_map(|required| &required.moves.under_way);
            let runs = |id: &AllocationId| {
                let Some(slot) = state.allocations().get(id).filter(|slot| slot.lingering.is_none()) else {
                    return false;
                };
                requirements().any(|line| line.granted.contains(id) && line.standing(*id, slot).is_ready())
            };
            let running: Running = moves()
                .filter_map(|moving| moving.replacement)
                .filter(runs)
                .map(|id| (id, known.get(&id).copied().unwrap_or(now)))
                .collect();
            for required in requirements() {
                let mut add = |old, step| {
                    steps.push(Command::Move(MoveCommand {
                        job: job.clone(),
                        requirement: required.requirement.name.clone(),
                        old,
                        step,
                    }))
                };
                for moving in &required.moves.under_way {
                    self.step_of(inputs, &job, required, moving, &running)
                        .into_iter()
                        .for_each(|step| add(moving.old, step));
                }
                to_begin(state, required).into_iter().for_each(|old| add(old, MoveStep::Begin));
            }
            if moves().next().is_some() {
                self.moves.under_way.insert(job.clone(), running);
            }
            if !steps.is_empty() {
                steps.truncate(STEPS_MAX);
                return Some(Decision::Commands(job, steps));
            }
        }
        None
    }

    fn step_of(
        &mut self,
        inputs: Inputs<'_>,
        job: &JobId,
        required: &RequirementState,
        moving: &SlotMove,
        running: &Running,
    ) -> Option<MoveStep> {
        let Inputs { state, now, .. } = inputs;
        let old = state.allocations().get(&moving.old);
        if let Some(replacement) = moving.replacement {
            let ready_at =
                running.get(&replacement)?.after(required.migrate().map_or(0, |terms| terms.ready_after_ms));
            let ends_at = |id| must_move(state, required, id).unwrap_or(LogicalTime(u64::MAX));
            return match old {
                _ if now < ready_at => {
                    self.moves.due.set(job.clone(), ready_at);
                    None
                }
                // The replacement has notice itself, and would end before the old slot.
                Some(_) if ends_at(replacement) < ends_at(moving.old) => None,
                Some(_) => (!moving.is_stopping).then_some(MoveStep::StopOld),
                None => Some(MoveStep::End),
            };
        }
        match old {
            Some(_) if moving.is_stopping => return None,
            Some(_) if must_move(state, required, moving.old).is_none() => {
                return (required.pending() > 0).then_some(MoveStep::End);
            }
            Some(_) if required.migrate().is_none() => return Some(MoveStep::StopOld),
            // A victim waits in line like any other demand.
            Some(slot) if slot.revocation.is_some() => return None,
            _ if moving.has_failed || required.unreplaced().next() != Some(moving) => return None,
            _ => self.moves.due.set(job.clone(), now.after(RETRY_MS)),
        }
        let ticket = self
            .backlog
            .of_requirement(job, &required.requirement.name)
            .filter(|ticket| self.claim_of(*ticket).is_none())?;
        let no_quota = Queue::default();
        let part = [Part::of_requirement(state, job, required, 1)];
        let claimed = self.claimed_room();
        let placer = self.placer(inputs, &no_quota, &claimed);
        if placer.fits_in(state, &part) {
            // A move gives back as much as it takes, so it need not wait in line.
            self.claim_own_slot(state, ticket, moving.to.as_ref());
            return None;
        }
        if old.is_none()
            || required.moves.under_way.iter().any(SlotMove::stops_first)
            || self.pools_can_serve(inputs, &part, &claimed, false)
        {
            return None;
        }
        let mut future = Forecast::of(state);
        let mut others = required.granted.clone();
        assume_ended(&mut future, [moving.old]);
        others.remove(&moving.old);
        // A move that is ahead will leave room for this one.
        let is_alone =
            required.moves.under_way.iter().all(|other| other.replacement.is_none() || other.is_stopping);
        (is_alone && placer.fits_in(&future, &[Part { held: Some(&others), ..part[0] }]))
            .then_some(MoveStep::StopOld)
    }
}
