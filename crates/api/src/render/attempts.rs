//! Conversion of attempts to API types.

use slotkeeper_model::domain::{self, AllocationId, AttemptRecord, JobAttempts, JobId, ProcessExit, State};

use super::timestamp;
use crate::attempts::{Attempt, AttemptOutcome};
use crate::batches::BatchTask;

pub fn ended(own: &JobAttempts, record: &AttemptRecord) -> Option<Attempt> {
    let (exit_code, signal) = match record.exit {
        ProcessExit::Unknown => (None, None),
        ProcessExit::Code(code) => (Some(code.into()), None),
        ProcessExit::Signal(signal) => (None, Some(signal.into())),
    };
    Some(Attempt {
        task: record.task,
        attempt: record.attempt,
        allocation_id: record.allocation,
        task_manager_id: own.machine_of(record)?.clone(),
        outcome: match record.outcome {
            domain::AttemptOutcome::Succeeded => AttemptOutcome::Succeeded,
            domain::AttemptOutcome::Failed => AttemptOutcome::Failed,
            domain::AttemptOutcome::Interrupted => AttemptOutcome::Interrupted,
        },
        started_at: timestamp(record.started_at),
        ended_at: Some(timestamp(record.started_at.after(record.duration_ms))),
        cause: Some(record.cause.code().to_owned()),
        exit_code,
        signal,
        out_of_memory: record.out_of_memory,
        memory_peak_bytes: (record.memory_peak_kib > 0).then(|| u64::from(record.memory_peak_kib) * 1024),
        left_processes: record.left_processes,
        pulling: false,
        termination_message: own.messages.get(&record.allocation).map(ToString::to_string),
    })
}

pub(super) fn running(state: &State, id: AllocationId) -> Option<Attempt> {
    let allocation = state.allocations().get(&id)?;
    let task = allocation.task.as_ref()?;
    Some(Attempt {
        task: task.index,
        attempt: task.attempt,
        allocation_id: id,
        task_manager_id: allocation.task_manager.clone(),
        outcome: AttemptOutcome::Running,
        started_at: timestamp(allocation.granted_at),
        ended_at: None,
        cause: None,
        exit_code: None,
        signal: None,
        out_of_memory: false,
        memory_peak_bytes: None,
        left_processes: false,
        pulling: allocation.is_pulling(),
        termination_message: None,
    })
}

/// Gives each of `tasks` that does not run its newest record. They are in the order of their indexes.
pub fn add_newest(state: &State, job: &JobId, tasks: &mut [BatchTask]) {
    let Some(own) = state.attempts_of(job) else { return };
    let lacks_one = |task: &BatchTask| {
        let may_have_started = task.attempt.is_some() || task.status.is_final();
        may_have_started && task.last_attempt.is_none()
    };
    let mut missing = tasks.iter().filter(|task| lacks_one(task)).count();
    for record in own.records.values().rev() {
        if missing == 0 {
            break;
        }
        if let Ok(found) = tasks.binary_search_by_key(&record.task, |task| task.index)
            && lacks_one(&tasks[found])
        {
            tasks[found].last_attempt = ended(own, record);
            missing -= 1;
        }
    }
}
