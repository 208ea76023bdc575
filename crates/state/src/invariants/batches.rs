//! The invariants of batches.

use super::{Checked, Finding, require};
use crate::entities::workload::attempt::history::ATTEMPT_RECORDS_MAX;
use crate::entities::workload::batch::count;
use crate::limits::to_u64;
use crate::{
    AttemptCause, AttemptOutcome, BatchJob, BatchPhase, DependencyState, Job, JobId, ProcessExit,
    Requirement, State, WorkSpec,
};

pub(super) fn tasks_finish_once(previous: &State, state: &Checked<'_>) -> Finding {
    for (id, job) in state.each(&state.jobs) {
        let Some(batch) = &job.batch else { continue };
        require(is_counted(batch), || format!("the counts of batch {id} differ from its tasks"))?;
        require(holds_its_tasks(state, job, batch), || format!("batch {id} differs from its requirement"))?;
        let Some(earlier) = earlier_batch(previous, id, job) else { continue };
        let was_retried = earlier.controls.reopenings() < batch.controls.reopenings();
        let may_be_open = |index: &u32| match earlier.phase_of(*index) {
            BatchPhase::Waiting | BatchPhase::Running => true,
            BatchPhase::Succeeded => was_retried && has_lost_results(state, id, batch, *index),
            BatchPhase::Failed => was_retried,
            BatchPhase::Cancelled => was_retried || earlier.open.contains_key(index),
        };
        require(earlier.next <= batch.next && batch.open.keys().all(may_be_open), || {
            format!("a finished task of batch {id} is open again")
        })?;
    }
    Ok(())
}

fn has_lost_results(state: &State, id: &JobId, batch: &BatchJob, unit: u32) -> bool {
    state.attempts_of(id).is_some_and(|own| {
        let is_withdrawn = |cause| matches!(cause, AttemptCause::ResultLost | AttemptCause::InputChanged);
        let mut lost = own.records.values().filter(|record| is_withdrawn(record.cause));
        own.dropped > 0 || lost.any(|record| batch.unit_of(record.task) == unit)
    })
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
        // The end of a job in the history changes only after it is unpacked.
        for other in batch.followed_jobs().filter(|other| !state.history().has(other)) {
            let awaited = state.jobs.get(other).and_then(|other| other.batch.as_ref());
            let end = awaited.map(|awaited| awaited.end_for_dependents());
            let mut known = batch.dependencies().filter(|own| own.dependency.job == *other);
            require(known.all(|own| Some(own.known) == end), || {
                format!("batch {id} does not know the state of job {other}")
            })?;
        }
        require(batch.needed_inputs().all(|source| !state.history().jobs.contains_key(&source)), || {
            format!("an input of batch {id} is in the history, where it can expire")
        })?;
        let is_met = batch.dependencies().all(|awaited| awaited.state == DependencyState::Met);
        // A stage waits again after a retry of an earlier one.
        let is_unaffected = !batch.has_started() || batch.controls.follows_stages;
        require(is_met || is_unaffected, || format!("batch {id} has started before its condition"))?;
        require(batch.ended_at.is_some() || batch.stage_in_the_way().is_none(), || {
            format!("stage {id} waits for a stage that has ended")
        })?;
        let may_start = is_met && !batch.controls.is_held && batch.awaited_begin_ms().is_none();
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
        return !job.is_registered() && batch.running.is_empty();
    };
    let (min, desired) = batch.demand();
    line.requirement == Requirement { min, desired, ..batch.active_requirement() }
        && line.granted.len() == batch.running.len()
        && batch.running.iter().all(|(index, id)| {
            let task = state.allocations.get(id).and_then(|slot| slot.batch_task());
            let open = batch.open.get(&batch.unit_of(*index));
            task.zip(open).is_some_and(|(task, open)| (task.index, task.attempt) == (*index, open.attempts))
        })
}

pub(super) fn records_agree_with_their_batches(state: &Checked<'_>) -> Finding {
    let history = &state.attempts;
    let mut count = 0;
    let mut message_bytes = 0;
    for (id, own) in state.each(&history.by_job) {
        let batch = state.jobs.get(id).and_then(|job| job.batch.as_ref());
        let batch = batch.ok_or_else(|| format!("job {id} has left its attempts"))?;
        count += u64::try_from(own.records.len()).unwrap_or(u64::MAX);
        let own_bytes: u64 = own.messages.values().map(|text| to_u64(text.len())).sum();
        require(own_bytes == own.message_bytes && own.messages.len() <= own.records.len(), || {
            format!("the termination messages of job {id} are miscounted")
        })?;
        message_bytes += own_bytes;

        let oldest = own.records.keys().next();
        require(oldest.is_none_or(|number| history.oldest.contains(&(*number, id.clone()))), || {
            format!("the oldest attempt of job {id} is not listed")
        })?;
        for record in
            state.each(own.records.values()).filter(|record| record.outcome == AttemptOutcome::Succeeded)
        {
            let is_own_exit = (record.cause, record.exit) == (AttemptCause::Exited, ProcessExit::Code(0));
            // A member of a gang waits for the others.
            let is_done = batch.is_gang() || batch.phase_of(record.task) == BatchPhase::Succeeded;
            let has_results =
                record.results_stored || !WorkSpec::requires_results(batch.spec.requirement.work.as_deref());
            require(is_own_exit && is_done && has_results, || {
                format!("task {} of job {id} has a false success", record.task)
            })?;
        }
    }
    require(
        count == history.count && message_bytes == history.message_bytes && count <= ATTEMPT_RECORDS_MAX,
        || format!("{count} attempts are miscounted"),
    )
}
