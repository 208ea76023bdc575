//! The invariants of batches.

use super::{Checked, Finding, require};
use crate::domain::model::batch::count;
use crate::domain::{BatchJob, BatchPhase, DependencyState, Job, JobId, State};

pub(super) fn tasks_finish_once(previous: &State, state: &Checked<'_>) -> Finding {
    for (id, job) in state.each(&state.jobs) {
        let Some(batch) = &job.batch else { continue };
        require(is_counted(batch), || format!("the counts of batch {id} differ from its tasks"))?;
        require(holds_its_tasks(state, job, batch), || format!("batch {id} differs from its requirement"))?;
        let Some(earlier) = earlier_batch(previous, id, job) else { continue };
        let was_retried = earlier.controls.reopenings < batch.controls.reopenings;
        let may_be_open = |index: &u32| match earlier.phase_of(*index) {
            BatchPhase::Waiting | BatchPhase::Running => true,
            BatchPhase::Succeeded => false,
            BatchPhase::Failed => was_retried,
            BatchPhase::Cancelled => was_retried || earlier.open.contains_key(index),
        };
        require(earlier.next <= batch.next && batch.open.keys().all(may_be_open), || {
            format!("a finished task of batch {id} is open again")
        })?;
    }
    Ok(())
}

fn earlier_batch<'a>(previous: &'a State, id: &JobId, job: &Job) -> Option<&'a BatchJob> {
    let earlier = previous.jobs.get(id).filter(|earlier| {
        (earlier.created_at, earlier.requirements_version) == (job.created_at, job.requirements_version)
    });
    earlier?.batch.as_deref()
}

pub(super) fn batches_wait_for_their_conditions(state: &Checked<'_>) -> Finding {
    for (id, job) in state.each(&state.jobs) {
        let Some(batch) = &job.batch else { continue };
        for other in batch.followed_jobs() {
            let awaited = state.jobs.get(other).and_then(|other| other.batch.as_ref());
            let end = awaited.map(|awaited| awaited.end_for_dependents());
            let mut known = batch.dependencies().filter(|(dependency, _)| dependency.job == *other);
            require(known.all(|(_, known)| Some(known) == end), || {
                format!("batch {id} does not know the state of job {other}")
            })?;
        }
        let is_met =
            batch.dependencies().all(|(dependency, known)| dependency.state(known) == DependencyState::Met);
        require(is_met || !batch.has_started(), || format!("batch {id} has started before its condition"))?;
        let may_start = is_met && !batch.controls.is_held;
        require(may_start || job.pending() == 0, || format!("batch {id} asks for slots while it must wait"))?;
    }
    Ok(())
}

fn is_counted(batch: &BatchJob) -> bool {
    let mut failed = 0;
    let mut cancelled = 0;
    let mut closed_below_next = 0;
    for (last, range) in &batch.failed_ranges {
        *(if range.is_cancelled { &mut cancelled } else { &mut failed }) +=
            batch.count_between(range.first, *last);
        if range.first < batch.next {
            closed_below_next += batch.count_between(range.first, (*last).min(batch.next - 1));
        }
    }
    let running = if batch.is_gang() { batch.running.len().min(1) } else { batch.running.len() };
    let open = count(batch.open.len()) * batch.unit_size();
    (failed, cancelled) == (batch.failed, batch.controls.cancelled)
        && (batch.next == 0 || batch.has_task(batch.next - 1))
        && batch.count_below(batch.next) == batch.succeeded + closed_below_next + open
        && (batch.ended_at.is_some() || batch.open.len() == running + batch.ready.len() + batch.delayed.len())
}

fn holds_its_tasks(state: &State, job: &Job, batch: &BatchJob) -> bool {
    let Some(line) = job.requirements.get(&batch.spec.requirement.name) else {
        return !job.is_running() && batch.running.is_empty();
    };
    (line.requirement.min, line.requirement.desired) == batch.demand()
        && line.granted.len() == batch.running.len()
        && batch.running.iter().all(|(index, id)| {
            let task = state.allocations.get(id).and_then(|slot| slot.batch_task());
            let open = batch.open.get(&batch.unit_of(*index));
            task.zip(open).is_some_and(|(task, open)| (task.index, task.attempt) == (*index, open.attempts))
        })
}
