//! Conversion of batches and their tasks to API types.

use super::render::{self, timestamp};
use crate::api::batches::{
    AvoidedMachine, Batch, BatchProgress, BatchStatus, BatchTask, FailedAttempt, Task, UnreachableMachine,
};
use crate::api::units::DurationText;
use crate::domain::{AttemptResult, BatchJob, BatchPhase, EndedAttempt, Grant, JobId, State};

pub(crate) fn status(phase: BatchPhase) -> BatchStatus {
    match phase {
        BatchPhase::Waiting => BatchStatus::Waiting,
        BatchPhase::Running => BatchStatus::Running,
        BatchPhase::Succeeded => BatchStatus::Succeeded,
        BatchPhase::Failed => BatchStatus::Failed,
        BatchPhase::Cancelled => BatchStatus::Cancelled,
    }
}

pub(super) fn progress(batch: &BatchJob) -> BatchProgress {
    let (running, cancelled) = match batch.ended_at {
        None => (u32::try_from(batch.running.len()).unwrap_or(u32::MAX), 0),
        Some(_) => (0, batch.unfinished()),
    };
    BatchProgress {
        status: status(batch.phase()),
        tasks: batch.spec.tasks,
        waiting: batch.unfinished() - running - cancelled,
        running,
        succeeded: batch.succeeded,
        failed: batch.failed,
        cancelled,
    }
}

pub(crate) fn batch(state: &State, id: &JobId, batch: &BatchJob) -> Batch {
    let avoided = batch.faults.avoided.iter().map(|(machine, until)| AvoidedMachine {
        task_manager_id: machine.clone(),
        until: timestamp(*until),
    });
    let lost = state.jobs().get(id).map(|job| state.unreachable_work(job)).unwrap_or_default();
    let unreachable = lost.into_iter().map(|(machine, work)| UnreachableMachine {
        task_manager_id: machine.clone(),
        tasks: work.slots,
        until: timestamp(work.until),
    });
    let attempts = state.attempts_of(id);
    Batch {
        job_id: id.clone(),
        progress: progress(batch),
        parallel: batch.spec.requirement.desired,
        retries: batch.spec.retries,
        gang: batch.is_gang(),
        launch: render::launch(batch.spec.requirement.work.as_deref()),
        submitted_at: timestamp(batch.submitted_at),
        ended_at: batch.ended_at.map(timestamp),
        expires_at: batch.expires_at.map(timestamp),
        failures: batch.failed_attempts.iter().map(|ended| failed_attempt(ended)).collect(),
        avoided: avoided.collect(),
        unreachable: unreachable.collect(),
        attempts_with_left_processes: attempts.map_or(0, |own| own.with_left_processes),
        attempts_dropped: attempts.map_or(0, |own| own.dropped),
    }
}

fn failed_attempt(ended: &EndedAttempt) -> FailedAttempt {
    FailedAttempt {
        task: ended.index,
        attempt: ended.attempt,
        allocation_id: ended.allocation,
        task_manager_id: ended.task_manager.clone(),
        cause: ended.exact_cause().or(ended.reason.cause()).unwrap_or(ended.reason.code()).to_owned(),
        detail: render::reason_detail(&ended.reason),
        exit: render::exit(&ended.reason),
        interrupted: ended.result() == Some(AttemptResult::Interrupted),
        ended_at: timestamp(ended.at),
    }
}

pub(crate) fn batch_task(state: &State, batch: &BatchJob, index: u32) -> BatchTask {
    let allocation_id = batch.running.get(&index).copied();
    BatchTask {
        index,
        status: status(batch.phase_of(index)),
        attempt: batch.open.get(&batch.unit_of(index)).map(|open| open.attempts),
        allocation_id,
        task_manager_id: allocation_id
            .and_then(|id| Some(state.allocations().get(&id)?.task_manager.clone())),
        cause: batch.cause_of(index).map(str::to_owned),
        last_attempt: allocation_id.and_then(|id| super::attempts::running(state, id)),
    }
}

pub(super) fn task(grant: &Grant) -> Option<Task> {
    let task = grant.task.as_ref()?;
    Some(Task {
        index: task.index,
        count: task.count,
        attempt: task.attempt,
        batch: grant.requirement.is_some(),
        master_addr: task.master.as_ref().map(|master| master.host.to_string()),
        master_port: task.master.as_ref().map(|master| master.port),
        files_id: grant.work.as_ref().and_then(|work| work.files).map(|id| hex::encode(id.0)),
        max_duration: grant.work.as_ref().and_then(|work| work.max_duration_ms).map(|ms| DurationText { ms }),
        notice: None,
    })
}
