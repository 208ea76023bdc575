//! Conversion of batches and their tasks to API types.

use std::collections::BTreeSet;

use slotkeeper_state::{
    AttemptResult, AttemptSize, Awaited, AwaitedEnd, BatchJob, BatchPhase, BatchSpec, DependencyState,
    EndedAttempt, Grant, JobId, State, TaskArray,
};

use super::timestamp;
use crate::capacity::devices::DeviceAmount;
use crate::capacity::resources::Profile;
use crate::units::{DurationText, Timestamp};
use crate::workload::batch_controls::BatchDependency;
use crate::workload::batch_usage::TaskSize;
use crate::workload::batches::{
    AvoidedMachine, Batch, BatchProgress, BatchStatus, BatchTask, FailedAttempt, Task, UnreachableMachine,
};
use crate::workload::listings::{BatchField, BatchFields, ListedBatch, SlurmSubmission};
use crate::workload::pipelines::RunOfBatch;

pub fn status(phase: BatchPhase) -> BatchStatus {
    match phase {
        BatchPhase::Waiting => BatchStatus::Waiting,
        BatchPhase::Running => BatchStatus::Running,
        BatchPhase::Succeeded => BatchStatus::Succeeded,
        BatchPhase::Failed => BatchStatus::Failed,
        BatchPhase::Cancelled => BatchStatus::Cancelled,
    }
}

pub fn progress(batch: &BatchJob) -> BatchProgress {
    let (running, cancelled) = match batch.ended_at {
        Some(_) if batch.stops_for_new_input() => (0, 0),
        None => (u32::try_from(batch.running.len()).unwrap_or(u32::MAX), 0),
        Some(_) => (0, batch.unfinished()),
    };
    BatchProgress {
        status: status(batch.stage_status().phase),
        tasks: batch.spec.tasks,
        waiting: batch.unfinished() - running - cancelled,
        running,
        succeeded: batch.succeeded,
        failed: batch.failed,
        cancelled: cancelled + batch.controls.cancelled,
        waits_for: waits_for(batch).map(str::to_owned),
        held_by_restore: batch.is_held_by_restore(),
        skipped: batch.stage_status().is_skipped,
        ended: (batch.is_gang_running() && running < batch.spec.tasks).then(|| batch.spec.tasks - running),
    }
}

pub fn waits_for(batch: &BatchJob) -> Option<&'static str> {
    let cause = match batch.awaited_begin_ms() {
        _ if batch.controls.is_held => "hold",
        Some(_) => "begin",
        None => "dependency",
    };
    (batch.ended_at.is_none() && batch.is_kept_waiting()).then_some(cause)
}

/// The member of a request that names such a dependency.
pub(crate) fn condition(awaits: AwaitedEnd) -> &'static str {
    match awaits {
        AwaitedEnd::Success => "after",
        AwaitedEnd::Any => "after_any",
        AwaitedEnd::Failure => "after_failure",
        AwaitedEnd::AnyFailure => "after_any_failure",
    }
}

pub fn dependency(Awaited { dependency, known, state }: Awaited<'_>) -> BatchDependency {
    let state = match state {
        DependencyState::Pending => "pending",
        DependencyState::Met => "met",
        DependencyState::Blocked => "blocked",
        DependencyState::Impossible => "impossible",
    };
    BatchDependency {
        job_id: dependency.job.clone(),
        condition: condition(dependency.awaits).to_owned(),
        state: state.to_owned(),
        status: known.phase.map(status),
    }
}

fn directly_blocked_by(batch: &BatchJob) -> Option<BatchDependency> {
    // The alternatives of `after_any_failure` share a state, but no retry changes a succeeded one.
    let has_state = |wanted| {
        let found = batch.dependencies().filter(|awaited| awaited.state == wanted);
        found.min_by_key(|awaited| {
            wanted == DependencyState::Blocked && awaited.known.phase == Some(BatchPhase::Succeeded)
        })
    };
    let awaits_retry = batch.ended_at.is_none() || batch.controls.resumes_itself;
    let blocked = || if awaits_retry { has_state(DependencyState::Blocked) } else { None };
    has_state(DependencyState::Impossible).or_else(blocked).map(dependency)
}

/// The batches that `batch` waits for, also further up the chain.
pub fn awaited<'a>(state: &'a State, batch: &'a BatchJob) -> impl Iterator<Item = (&'a JobId, &'a BatchJob)> {
    let mut open: Vec<_> = batch.followed_jobs().filter(|_| batch.ended_at.is_none()).collect();
    let mut seen = BTreeSet::new();
    std::iter::from_fn(move || {
        loop {
            let id = open.pop()?;
            let other = state.jobs().get(id).and_then(|job| job.batch.as_deref());
            if let Some(other) = other.filter(|other| other.ended_at.is_none() && seen.insert(id)) {
                open.extend(other.followed_jobs());
                return Some((id, other));
            }
        }
    })
}

pub fn blocked_by(state: &State, batch: &BatchJob) -> Option<BatchDependency> {
    directly_blocked_by(batch)
        .or_else(|| awaited(state, batch).find_map(|(_, other)| directly_blocked_by(other)))
}

pub fn array_text(array: &TaskArray) -> String {
    let run = |(first, last, step): (u32, u32, u32)| match step {
        _ if first == last => first.to_string(),
        1 => format!("{first}-{last}"),
        _ if last - first == step => format!("{first},{last}"),
        _ => format!("{first}-{last}:{step}"),
    };
    array.runs().map(run).collect::<Vec<_>>().join(",")
}

pub fn batch(state: &State, id: &JobId, batch: &BatchJob) -> Batch {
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

    let work = batch.spec.requirement.work.as_deref();
    let mut launch = super::launch(work);
    let table = launch.as_ref().and_then(|launch| launch.terms().table());
    let sources = launch.as_ref().map(|launch| launch.terms().input_sources()).unwrap_or_default();
    let secrets = launch.as_ref().map(|launch| launch.terms().secrets()).unwrap_or_default();
    // Unreadable files stay visible in `env`.
    let files = launch.as_mut().and_then(|launch| launch.terms_mut().take_files().ok()).unwrap_or_default();

    let mut requested = requested(&batch.spec);
    requested.dir_id = files.dir.map(|dir| dir.id.to_string());
    let mut devices = super::device_request(work);
    let profile = batch.spec.requirement.profile.clone().unwrap_or_default();
    for (name, count) in profile.extended() {
        // A reader would refuse a larger amount, which is then no number of devices.
        devices.extend(DeviceAmount::parse(&count.to_string()).ok().map(|amount| (name.clone(), amount)));
    }

    Batch {
        job_id: id.clone(),
        progress: progress(batch),
        parallel: batch.parallel(),
        retries: batch.spec.retries,
        gang: batch.is_gang(),
        launch,
        submitted_at: timestamp(batch.submitted_at),
        ended_at: batch.ended_at.map(timestamp),
        expires_at: state.kept_until(batch).map(timestamp),
        failures: batch.failed_attempts.iter().map(|ended| failed_attempt(ended)).collect(),
        avoided: avoided.collect(),
        unreachable: unreachable.collect(),
        attempts_with_left_processes: attempts.map_or(0, |own| own.with_left_processes),
        attempts_dropped: attempts.map_or(0, |own| own.dropped),
        array: batch.controls.options.array.as_ref().map(array_text),
        dependencies: batch.dependencies().map(dependency).collect(),
        blocked_by: directly_blocked_by(batch),
        max_failures: batch.controls.options.max_failures,
        results: files.results,
        required_results: files.required,
        requested: Some(requested),
        devices,
        table_format: table.map(|table| table.format),
        input_from: sources.into_iter().map(|source| source.job).collect(),
        never_fits: None,
        begin: batch.controls.options.begin_ms.map(|unix_ms| Timestamp { unix_ms }),
        notify: crate::workload::notifications::event_names(&batch.controls.options.notify),
        env_files: crate::workload::secrets::env_files(secrets),
        table_variables: Vec::new(),
        table_corrected_at: batch.controls.table_corrected_at.map(timestamp),
        run: batch.controls.options.run.as_ref().and_then(|run| RunOfBatch::new(run, id)),
    }
}

fn failed_attempt(ended: &EndedAttempt) -> FailedAttempt {
    FailedAttempt {
        task: ended.index,
        attempt: ended.attempt,
        allocation_id: ended.allocation,
        task_manager_id: ended.task_manager.clone(),
        cause: ended.exact_cause().or(ended.reason.cause()).unwrap_or(ended.reason.code()).to_owned(),
        detail: super::reason_detail(&ended.reason),
        exit: super::exit(&ended.reason),
        interrupted: ended.result() == Some(AttemptResult::Interrupted),
        ended_at: timestamp(ended.at),
        row: None,
    }
}

pub fn batch_task(state: &State, batch: &BatchJob, index: u32) -> BatchTask {
    let allocation_id = batch.running.get(&index).copied();
    BatchTask {
        index,
        status: status(batch.phase_of(index)),
        attempt: batch.open.get(&batch.unit_of(index)).map(|open| open.attempts),
        allocation_id,
        task_manager_id: allocation_id
            .and_then(|id| Some(state.allocations().get(&id)?.task_manager.clone())),
        ended: batch.is_gang_running() && allocation_id.is_none(),
        cause: batch.cause_of(index).map(str::to_owned),
        last_attempt: allocation_id.and_then(|id| super::attempts::running(state, id)),
        row: None,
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
        run_at: None,
    })
}

/// A batch with at most `tasks_max` tasks comes with them.
pub fn listed(state: &State, id: &JobId, tasks_max: u32) -> Option<ListedBatch> {
    listed_with(state, id, tasks_max, BatchFields::USUAL)
}

/// Leaves the costly members empty, unless `fields` has them.
pub fn listed_with(state: &State, id: &JobId, tasks_max: u32, fields: BatchFields) -> Option<ListedBatch> {
    let job = state.jobs().get(id)?;
    let batch = job.batch.as_deref()?;
    let progress = progress(batch);
    let mut tasks = Vec::new();
    if fields.has(BatchField::Tasks) && progress.waiting < progress.tasks && progress.tasks <= tasks_max {
        tasks.extend(batch.tasks_from(0).map(|index| batch_task(state, batch, index)));
        super::attempts::add_newest(state, id, &mut tasks);
    }

    let requirement = &batch.spec.requirement;
    let work = requirement.work.as_deref();
    let profile = requirement.profile.as_ref().map(Profile::from).unwrap_or_default();
    let args = work.and_then(|work| work.launch.as_ref()).map_or(&[][..], |launch| &launch.args[..]);
    Some(ListedBatch {
        job_id: id.clone(),
        name: job.name.as_deref().map(str::to_owned),
        owner: job.owner.as_ref().map(ToString::to_string),
        queue: job.queue.clone(),
        priority: job.priority,
        progress,
        parallel: batch.parallel(),
        gang: batch.is_gang(),
        array: batch.controls.options.array.as_ref().map(array_text),
        dependencies: batch.dependencies().map(dependency).collect(),
        args: if fields.has(BatchField::Args) { args.to_vec() } else { Vec::new() },
        cpu_millis: profile.cpu_cores.millis,
        memory_bytes: profile.task_heap_memory.bytes,
        max_duration: work.and_then(|work| work.max_duration_ms).map(|ms| DurationText { ms }),
        submitted_at: timestamp(batch.submitted_at),
        ended_at: batch.ended_at.map(timestamp),
        tasks,
        slurm: if fields.has(BatchField::Slurm) { SlurmSubmission::from_args(args) } else { None },
    })
}

/// The size of each task, without its folder.
pub(crate) fn requested(spec: &BatchSpec) -> TaskSize {
    let profile = spec.requirement.profile.clone().unwrap_or_default();
    super::attempts::size(&AttemptSize::from_profile(&profile, spec.requirement.work.as_deref()))
}
