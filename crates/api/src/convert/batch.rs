//! Converts a batch with its short options. `apply` checks its counts and its dependencies.

use slotkeeper_state::notifications::Notify;
use slotkeeper_state::{
    AwaitedEnd, BatchOptions, BatchSpec, Dependency, Gpus, InputSource, TaskArray, TaskOverride, limits,
};

use super::terms::Terms;
use super::{InvalidField, rules, service, wanted};
use crate::workload::batch_controls::Retry;
use crate::workload::batches::{BatchRequest, InputFile};
use crate::workload::job_options::{SlotOptions, SlotTerms};
use crate::workload::launch_terms::LaunchTerms;
use crate::workload::notifications::NotifyEvent;
use crate::workload::secrets::StoredSecrets;
use crate::workload::tables::StoredTable;
use crate::workload::work_files::{StoredDir, WorkFiles};

/// What a request names in the store. The caller has checked that the job may use it.
#[derive(Default)]
pub struct StoredInputs {
    pub dir: Option<StoredDir>,
    /// With the number of its rows.
    pub table: Option<(StoredTable, u32)>,
    pub sources: Vec<InputSource>,
    pub secrets: StoredSecrets,
}

/// `counts_gpus` is as in `GET /v1/launchers`. Of a service, only the requirement counts.
pub fn convert(
    mut request: BatchRequest,
    StoredInputs { dir, table, sources, secrets }: StoredInputs,
    counts_gpus: bool,
) -> Result<(BatchSpec, BatchOptions), InvalidField> {
    service::complete(&mut request)?;
    if let Some((_, rows)) = table {
        set_tasks_to_rows(&mut request, rows)?;
    }
    let has_partial_inputs = await_sources(&mut request, &sources);

    let options = options(&mut request)?;
    let BatchRequest { cpus, mem, gpus, time, mut profile, mut devices, mut max_duration, tasks, .. } =
        request;
    let terms = SlotTerms { profile: &mut profile, devices: &mut devices, max_duration: &mut max_duration };
    let added = SlotOptions { cpus, mem, gpus, time }.add_to(terms, counts_gpus);
    added.map_err(|(field, problem)| InvalidField::new(field, problem))?;
    let BatchRequest { mut results, required_results: required, chdir, stdout, stderr, .. } = request;
    results.retain(|pattern| !required.contains(pattern));
    results.extend_from_slice(&required);
    let terms = Terms {
        launch: Some(request.launch),
        exclusive: request.exclusive,
        max_duration,
        devices,
        on_disconnect: request.on_disconnect,
        files_id: request.files_id,
        stop_grace: request.stop_grace,
        signal: request.signal,
        image: request.image,
        use_entrypoint: request.use_entrypoint,
        work_files: WorkFiles { dir, results, required, chdir, stdout, stderr, stdin: request.stdin },
        table: table.map(|(table, _)| table),
        input_sources: sources,
        has_partial_inputs,
        secrets,
        migrate: request.migrate,
        port: request.port,
        health: request.health,
        setup: request.setup,
        ..Terms::default()
    };
    let work = terms.checked("")?;
    let launch_bytes =
        work.iter().flat_map(|work| &work.launch).map(slotkeeper_state::Launch::bytes).sum::<usize>();
    let fitting = u32::try_from(limits::LAUNCH_BYTES_TOTAL_MAX / launch_bytes.max(1)).unwrap_or(u32::MAX);
    let parallel = if request.gang { tasks } else { fitting.min(limits::SLOTS_PER_REQUEST_MAX) };
    let mut requirement = slotkeeper_state::Requirement {
        name: slotkeeper_state::RequirementName::new("tasks").expect("the name is valid"),
        profile: wanted("profile", profile.as_ref())?,
        min: if request.gang { tasks } else { 0 },
        desired: request.parallel.unwrap_or(parallel).min(tasks),
        rules: rules("", request.constraints, request.prefer, request.strategy)?,
        work,
    };
    if let Some(replicas) = request.replicas {
        requirement = service::requirement(requirement, replicas, request.port);
    }
    Ok((BatchSpec { requirement, tasks, retries: request.retries }, options))
}

/// Checks a batch whose folder, table and secrets are not uploaded yet.
pub fn check_limits(request: &BatchRequest, files: &[InputFile]) -> Result<(), InvalidField> {
    super::check_count("input_from", request.input_from.len(), limits::DEPENDENCIES_MAX)?;
    let (spec, options) = convert(request.clone(), StoredInputs::default(), true)?;

    let files: Vec<_> = files.iter().cloned().map(super::input_file).collect();
    let of_files = if files.is_empty() { Ok(()) } else { slotkeeper_state::apply::check_files(&files) };
    let of_batch = || {
        slotkeeper_state::apply::check_spec(&spec)
            .and(slotkeeper_state::apply::check_options(&spec, &options))
    };
    let checked = if request.replicas.is_some() { of_files } else { of_files.and(of_batch()) };
    checked.map_err(|rejection| match rejection {
        slotkeeper_state::Rejection::InvalidCommand { field, problem } => InvalidField::new(field, problem),
        other => InvalidField::new("batch", other.to_string()),
    })
}

/// Lets the batch wait for the success of each source for which it names no other condition. Returns whether
/// it can start after a source that has not succeeded.
fn await_sources(request: &mut BatchRequest, sources: &[InputSource]) -> bool {
    let mut has_partial_inputs = false;
    for InputSource { job, .. } in sources {
        if request.after.contains(job) {
            continue;
        }
        let others = [&request.after_any, &request.after_failure, &request.after_any_failure];
        if others.iter().any(|jobs| jobs.contains(job)) {
            has_partial_inputs = true;
        } else {
            request.after.push(job.clone());
        }
    }
    has_partial_inputs
}

/// Also gives the request the `tasks` and the `parallel` of its array.
fn options(request: &mut BatchRequest) -> Result<BatchOptions, InvalidField> {
    let array = request.array.as_ref().map(|array| TaskArray::new(&array.indexes));
    if let Some((given, array)) = request.array.as_ref().zip(array.as_ref()) {
        if ![1, array.len()].contains(&request.tasks) {
            return Err(InvalidField::new(
                "tasks",
                "`array` has another number of tasks; give only one of them",
            ));
        }
        request.tasks = array.len();
        request.parallel = request.parallel.or(given.parallel);
    }
    let named = [
        (&request.after, AwaitedEnd::Success),
        (&request.after_any, AwaitedEnd::Any),
        (&request.after_failure, AwaitedEnd::Failure),
        (&request.after_any_failure, AwaitedEnd::AnyFailure),
    ];
    let after =
        named.into_iter().flat_map(|(jobs, awaits)| jobs.iter().map(move |job| (job.clone(), awaits)));
    let after: Vec<_> = after.map(|(job, awaits)| Dependency { job, awaits }).collect();
    super::check_count("after", after.len(), limits::DEPENDENCIES_MAX)?;
    if let Some(job) = request.after.iter().find(|job| request.after_failure.contains(job)) {
        return Err(InvalidField::new("after_failure", format!("job `{job}` cannot both succeed and fail")));
    }
    let alternatives = &request.after_any_failure;
    if !alternatives.is_empty() && alternatives.iter().all(|job| request.after.contains(job)) {
        return Err(InvalidField::new("after_any_failure", "`after` needs all of these jobs to succeed"));
    }
    Ok(BatchOptions {
        array,
        after,
        hold: request.hold,
        max_failures: request.max_failures,
        begin_ms: request.begin.map(|date| date.unix_ms),
        notify: notify(request),
        run: None,
    })
}

fn notify(request: &BatchRequest) -> Notify {
    if request.notify.is_empty() {
        return Notify::default();
    }
    Notify {
        on_begin: request.notify.contains(&NotifyEvent::Begin),
        on_end: request.notify.contains(&NotifyEvent::End),
        on_fail: request.notify.contains(&NotifyEvent::Fail),
        mail_user: request.mail_user.as_deref().map(Into::into),
    }
}

fn set_tasks_to_rows(request: &mut BatchRequest, rows: u32) -> Result<(), InvalidField> {
    match &request.array {
        Some(array) if array.indexes.last() >= Some(&rows) => {
            Err(InvalidField::new("array", format!("the table has only the tasks 0 to {}", rows - 1)))
        }
        Some(_) => Ok(()),
        None if ![1, rows].contains(&request.tasks) => {
            Err(InvalidField::new("tasks", format!("the table has {rows} tasks; leave `tasks` out")))
        }
        None => {
            request.tasks = rows;
            Ok(())
        }
    }
}

/// Checks a new time limit for the tasks of a batch that was submitted with `launch`.
pub fn check_time_limit(
    limit_ms: Option<u64>,
    launch: Option<&slotkeeper_state::Launch>,
) -> Result<(), InvalidField> {
    let Some((limit_ms, launch)) = limit_ms.zip(launch) else { return Ok(()) };
    let lead_ms = LaunchTerms(&launch.env).stop_signal().map_or(0, |signal| signal.lead.ms);
    if limit_ms < 100 || limit_ms <= lead_ms {
        let least = if lead_ms < 100 {
            "at least 100ms".to_owned()
        } else {
            format!(
                "more than {}, the lead of the job's `signal`",
                crate::units::DurationText { ms: lead_ms }
            )
        };
        return Err(InvalidField::new("time", least));
    }
    Ok(())
}

/// What a retry changes in the tasks of a batch that was submitted with `launch`.
pub fn task_override(
    retry: &Retry,
    dir: Option<StoredDir>,
    launch: Option<&slotkeeper_state::Launch>,
    counts_gpus: bool,
) -> Result<TaskOverride, InvalidField> {
    let invalid = |(field, problem): (&str, String)| InvalidField::new(field, problem);
    let Retry { cpus, mem, gpus, time, .. } = *retry;
    let mut max_duration = None;
    let mut profile = None;
    let mut devices = Default::default();
    let slot = SlotTerms { profile: &mut profile, devices: &mut devices, max_duration: &mut max_duration };
    SlotOptions { cpus, mem, gpus, time }.add_to(slot, counts_gpus).map_err(invalid)?;
    let new_gpus = Gpus {
        device_millis: super::devices::demand("", devices)?.0.into_values().sum(),
        amount: profile.map_or(0, |profile| profile.extended_resources.into_values().sum()),
    };

    check_time_limit(max_duration.map(|limit| limit.ms), launch)?;
    if let Some(terms) = launch.map(|launch| LaunchTerms(&launch.env)) {
        terms.files().unwrap_or_default().check(dir.is_some(), terms.image().is_some()).map_err(invalid)?;
    }

    Ok(TaskOverride {
        cpu_millis: cpus.map(|cores| cores.millis),
        memory_bytes: mem.map(|memory| memory.0.bytes),
        max_duration_ms: max_duration.map(|limit| limit.ms),
        dir: dir.map(|dir| serde_json::json!(dir).to_string().into()),
        gpus: gpus.map(|_| new_gpus),
    })
}
