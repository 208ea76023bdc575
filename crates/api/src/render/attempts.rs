//! Conversion of attempts to API types.

use slotkeeper_state::{
    AllocationId, AttemptCause, AttemptRecord, AttemptSize, JobAttempts, JobId, ProcessExit, State,
};

use super::timestamp;
use crate::units::DurationText;
use crate::workload::attempts::{Attempt, AttemptOutcome};
use crate::workload::batch_usage::{BatchUsage, Measurement, TaskSize};
use crate::workload::batches::BatchTask;
use crate::workload::work_files::StoredDir;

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
            slotkeeper_state::AttemptOutcome::Succeeded => AttemptOutcome::Succeeded,
            slotkeeper_state::AttemptOutcome::Failed => AttemptOutcome::Failed,
            slotkeeper_state::AttemptOutcome::Interrupted => AttemptOutcome::Interrupted,
        },
        started_at: timestamp(record.started_at),
        ended_at: Some(timestamp(record.started_at.after(record.duration_ms))),
        time_limit_at: None,
        cause: Some(record.cause.code().to_owned()),
        exit_code,
        signal,
        out_of_memory: record.out_of_memory,
        memory_peak_bytes: memory_peak_bytes(record),
        cpu_ms: cpu_ms(record),
        granted: own.sizes.get(&record.size).map(size),
        left_processes: record.left_processes,
        pulling: false,
        setting_up: false,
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
        time_limit_at: allocation.expires_at().map(timestamp),
        cause: None,
        exit_code: None,
        signal: None,
        out_of_memory: false,
        memory_peak_bytes: None,
        cpu_ms: None,
        granted: Some(size(&AttemptSize::from_profile(&allocation.profile, allocation.work.as_deref()))),
        left_processes: false,
        pulling: allocation.is_pulling(),
        setting_up: allocation.is_setting_up(),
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

fn memory_peak_bytes(record: &AttemptRecord) -> Option<u64> {
    (record.memory_peak_kib > 0).then(|| u64::from(record.memory_peak_kib) * 1024)
}

fn cpu_ms(record: &AttemptRecord) -> Option<u64> {
    (record.cpu_ms > 0).then_some(record.cpu_ms)
}

pub(super) fn size(size: &AttemptSize) -> TaskSize {
    let dir = size.retry_dir.as_ref().and_then(|json| serde_json::from_str::<StoredDir>(json).ok());
    TaskSize {
        cpu_millis: size.cpu_millis,
        memory_bytes: size.memory_bytes,
        max_duration: size.max_duration_ms.map(|ms| DurationText { ms }),
        dir_id: dir.map(|dir| dir.id.to_string()),
    }
}

/// Takes some milliseconds for the largest batch.
pub fn usage(own: &JobAttempts) -> BatchUsage {
    let has_run_to_its_end = |record: &&AttemptRecord| {
        record.outcome != slotkeeper_state::AttemptOutcome::Interrupted && !record.cause.is_failed_start()
    };
    let mut newest: Vec<_> = own.records.values().rev().filter(has_run_to_its_end).collect();
    // The sort is stable, and quick because tasks end nearly in order.
    newest.sort_by_key(|record| std::cmp::Reverse(record.task));
    newest.dedup_by_key(|record| record.task);

    let measure = |value_of: fn(&AttemptRecord) -> Option<u64>| {
        let mut values: Vec<u64> = newest.iter().copied().filter_map(value_of).collect();
        let max = *values.iter().max()?;
        let tasks = values.len();
        Some(Measurement { median: *values.select_nth_unstable(tasks / 2).1, max, tasks: tasks as u64 })
    };
    let sizes = || newest.iter().filter_map(|record| own.sizes.get(&record.size));
    BatchUsage {
        tasks: newest.len() as u64,
        granted: TaskSize {
            cpu_millis: sizes().map(|size| size.cpu_millis).max().unwrap_or(0),
            memory_bytes: sizes().map(|size| size.memory_bytes).max().unwrap_or(0),
            max_duration: sizes().filter_map(|size| size.max_duration_ms).max().map(|ms| DurationText { ms }),
            dir_id: None,
        },
        cpu_ms: measure(cpu_ms),
        cpu_millis: measure(|record| cpu_ms(record)?.saturating_mul(1000).checked_div(held_ms(record))),
        memory_peak_bytes: measure(memory_peak_bytes),
        duration_ms: measure(|record| Some(held_ms(record))),
        out_of_memory: newest.iter().filter(|record| record.out_of_memory).count() as u64,
        timed_out: newest.iter().filter(|record| record.cause == AttemptCause::MaxDuration).count() as u64,
    }
}

/// From the dates, because the state's clock stands still in an outage.
fn held_ms(record: &AttemptRecord) -> u64 {
    let end = timestamp(record.started_at.after(record.duration_ms));
    end.unix_ms.saturating_sub(timestamp(record.started_at).unix_ms).max(record.duration_ms)
}
