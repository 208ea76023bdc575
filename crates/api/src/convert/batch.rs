//! Converts a batch with its short options. `apply` checks its counts and its dependencies.

use slotkeeper_model::domain::{self, AwaitedEnd, BatchOptions, BatchSpec, Dependency, TaskArray, limits};

use super::terms::Terms;
use super::{InvalidField, rules, wanted};
use crate::batches::BatchRequest;
use crate::job_options::{SlotOptions, SlotTerms};
use crate::work_files::{StoredDir, WorkFiles};

/// `counts_gpus` is as in `GET /v1/launchers`.
pub fn convert(
    mut request: BatchRequest,
    dir: Option<StoredDir>,
    counts_gpus: bool,
) -> Result<(BatchSpec, BatchOptions), InvalidField> {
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
        work_files: WorkFiles { dir, results, required, chdir, stdout, stderr },
        ..Terms::default()
    };
    let work = terms.checked("")?;
    let launch_bytes = work.iter().flat_map(|work| &work.launch).map(domain::Launch::bytes).sum::<usize>();
    let fitting = u32::try_from(limits::LAUNCH_BYTES_TOTAL_MAX / launch_bytes.max(1)).unwrap_or(u32::MAX);
    let parallel = if request.gang { tasks } else { fitting.min(limits::SLOTS_PER_REQUEST_MAX) };
    let requirement = domain::Requirement {
        name: domain::RequirementName::new("tasks").expect("the name is valid"),
        profile: wanted("profile", profile.as_ref())?,
        min: if request.gang { tasks } else { 0 },
        desired: request.parallel.unwrap_or(parallel).min(tasks),
        rules: rules("", request.constraints, request.prefer, request.strategy)?,
        work,
    };
    Ok((BatchSpec { requirement, tasks, retries: request.retries }, options))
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
    ];
    let after =
        named.into_iter().flat_map(|(jobs, awaits)| jobs.iter().map(move |job| (job.clone(), awaits)));
    let after: Vec<_> = after.map(|(job, awaits)| Dependency { job, awaits }).collect();
    super::check_count("after", after.len(), limits::DEPENDENCIES_MAX)?;
    if let Some(job) = request.after.iter().find(|job| request.after_failure.contains(job)) {
        return Err(InvalidField::new("after_failure", format!("job `{job}` cannot both succeed and fail")));
    }
    Ok(BatchOptions { array, after, hold: request.hold, max_failures: request.max_failures })
}
