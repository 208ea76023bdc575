//! What the owner of a job does after the submission: hold, retry, cancel, signal, change the time limit.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::extract::State;
use futures::future::join_all;
use slotkeeper_api::workload::batch_controls::{BatchPatch, JobTimeLimit, Retry, SignalRequest, Signalled};
use slotkeeper_api::workload::batches::Batch;
use slotkeeper_api::workload::launch_terms::LaunchTerms;
use slotkeeper_api::workload::relay::{Finding, Question, Topic};
use slotkeeper_api::workload::secrets::StoredSecrets;
use slotkeeper_api::workload::stop::signal_name;
use slotkeeper_api::{ProblemCode, convert};
use slotkeeper_leader::Intent;
use slotkeeper_state::{AllocationId, BatchControl, Command, JobId, Launch, RequestKey, TaskRetry};

use super::batch_inputs;
use super::batches::write;
use crate::access::{Actor, folders};
use crate::relay::job::JobWork;
use crate::relay::{self, ask};
use crate::request::extract::{JsonBody, Key, PathParameters};
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;
use crate::{App, history, store};

routes! {
    patch_batch: Leader, Job;
    set_time_limit: Leader, Job;
    retry_batch: Leader, Job;
    cancel_task: Leader, Job;
    signal_job: Leader, Job;
}

async fn control(
    app: &App,
    actor: &Actor,
    key: Option<RequestKey>,
    path: &PathParameters,
    control: BatchControl,
) -> Result<Answer<Batch>, Refusal> {
    let job: JobId = path.get("job_id")?;
    write(app, actor, key, &job.clone(), Command::ControlBatch { job, control }).await
}

/// Holds or resumes a batch, or changes how many of its tasks run at a time. A request does one of the two.
#[utoipa::path(patch, path = "/v1/jobs/{job_id}/batch", tag = "Batches", request_body = BatchPatch,
    responses((status = 200, body = Batch)))]
pub(crate) async fn patch_batch(
    State(app): State<App>,
    path: PathParameters,
    Key(key): Key,
    actor: Actor,
    JsonBody(patch): JsonBody<BatchPatch>,
) -> Result<Answer<Batch>, Refusal> {
    let change = match (patch.hold, patch.parallel) {
        (Some(true), None) => BatchControl::Hold,
        (Some(false), None) => BatchControl::Resume,
        (None, Some(parallel)) => BatchControl::SetParallel(parallel),
        _ => return Err(Refusal::invalid("body", "it has either `hold` or `parallel`")),
    };
    control(&app, &actor, key, &path, change).await
}

/// Changes the time limit of the running and the later tasks of a batch, or of a running `run` or `shell`.
///
/// A task that has already run for longer is stopped.
#[utoipa::path(put, path = "/v1/jobs/{job_id}/time-limit", tag = "Batches", request_body = JobTimeLimit,
    responses((status = 200, body = JobTimeLimit)))]
pub(crate) async fn set_time_limit(
    State(app): State<App>,
    path: PathParameters,
    Key(key): Key,
    JsonBody(limit): JsonBody<JobTimeLimit>,
) -> Result<Answer<JobTimeLimit>, Refusal> {
    let id: JobId = path.get("job_id")?;
    let limit_ms = limit.time.map(|time| time.0.ms);
    if let Some(job) = app.state().jobs().get(&id) {
        convert::batch::check_time_limit(limit_ms, job.batch.as_ref().and_then(|batch| batch.launch()))?;
    }

    let command = Command::SetTimeLimit(id, limit_ms);
    let written = app.submit(key, Intent::Command(command)).await?;
    Ok(Answer::written(written.revision, written.replayed, limit))
}

/// Runs the failed and cancelled tasks again, each with all its retries. Without any, nothing changes.
///
/// A succeeded task runs again only if its `results` are lost, or damaged in the store. In a pipeline, the
/// later stages then run again too.
#[utoipa::path(post, path = "/v1/jobs/{job_id}/batch/retry", tag = "Batches", request_body = Retry,
    responses((status = 200, body = Batch)))]
pub(crate) async fn retry_batch(
    State(app): State<App>,
    path: PathParameters,
    Key(key): Key,
    actor: Actor,
    JsonBody(retry): JsonBody<Retry>,
) -> Result<Answer<Batch>, Refusal> {
    self::retry(&app, &actor, key, &path.get("job_id")?, retry).await
}

pub(crate) async fn retry(
    app: &App,
    actor: &Actor,
    key: Option<RequestKey>,
    job: &JobId,
    retry: Retry,
) -> Result<Answer<Batch>, Refusal> {
    let lost = super::processes::lost_results(app, actor, job, retry.task).await?;
    let retry = task_retry(app, actor, job.clone(), retry, lost).await?;
    super::pipelines::prepare_later_stages(app, &retry).await?;
    if let (None, Ok(store)) = (&retry.tasks, store::open(app)) {
        store.give_up_lost_chunks(job).await?;
    }
    write(app, actor, key, job, Command::RetryTasks(retry)).await
}

/// Also returns the jobs whose results the batch reads to the working state.
async fn task_retry(
    app: &App,
    actor: &Actor,
    id: JobId,
    retry: Retry,
    lost: BTreeSet<AllocationId>,
) -> Result<TaskRetry, Refusal> {
    let (job, person) = super::batches::job_with_person(app, &id)?;
    let launch = job.batch.as_ref().and_then(|batch| batch.launch());
    let holder = (&job.queue, person.as_ref());
    let dir = match &retry.dir_id {
        Some(dir) => Some(folders::stored(app, actor, holder, dir).await?),
        None => None,
    };
    let counts_gpus = retry.gpus.is_some() && super::launchers::counts_gpus(&app.state());
    let change = convert::batch::task_override(&retry, dir, launch, counts_gpus)?;

    let tasks = match (retry.task, retry.tasks) {
        (task, None) => task.map(|task| BTreeSet::from([task])),
        (None, Some(list)) if list.parallel.is_none() => Some(list.indexes),
        _ => {
            return Err(Refusal::invalid(
                "tasks",
                "it is a list such as `6,18-20`, without `%` and without `task`",
            ));
        }
    };

    let mut table = None;
    if let Some((named, batch)) = retry.table.zip(job.batch.clone()) {
        table = Some(batch_inputs::corrected_table(app, actor, holder, batch, &named).await?);
    }
    if !retry.confirmed {
        batch_inputs::check_change(app, launch, &retry.scripts, table.clone()).await?;
        let earlier = launch.and_then(|launch| LaunchTerms(&launch.env).table());
        if let (Some(earlier), Some(new), None) = (earlier, &table, &retry.dir_id) {
            batch_inputs::check_columns_stay(app, earlier, new.clone()).await?;
        }
    }
    let table = table.map(|stored| serde_json::json!(stored).to_string().into());

    let secrets = secret_variables(store::secrets_in(holder.0, holder.1, &retry.env_files)?);

    unpack_sources(app, launch).await?;
    Ok(TaskRetry { job: id, tasks, lost, change, table, secrets })
}

/// The variables of a launch that name these secrets.
pub(super) fn secret_variables(secrets: StoredSecrets) -> BTreeMap<String, String> {
    let mut variables = BTreeMap::new();
    for (name, secret) in &secrets {
        LaunchTerms(&mut variables).set_secret(name, secret);
    }
    variables
}

pub(super) async fn unpack_sources(app: &App, launch: Option<&Launch>) -> Result<(), Refusal> {
    for source in launch.into_iter().flat_map(Launch::input_sources).collect::<Vec<_>>() {
        history::unpack(app, &source.job).await?;
    }
    Ok(())
}

/// Cancels one task. A task that has ended keeps its status.
#[utoipa::path(delete, path = "/v1/jobs/{job_id}/batch/tasks/{task}", tag = "Batches",
    params(("task" = u32, Path, description = "The index of the task")),
    responses((status = 200, body = Batch)))]
pub(crate) async fn cancel_task(
    State(app): State<App>,
    path: PathParameters,
    Key(key): Key,
    actor: Actor,
) -> Result<Answer<Batch>, Refusal> {
    control(&app, &actor, key, &path, BatchControl::CancelTask(path.get("task")?)).await
}

/// Sends a signal to the first process in each launched slot of a job. Nothing enters the log.
#[utoipa::path(post, path = "/v1/jobs/{job_id}/signal", tag = "Jobs", request_body = SignalRequest,
    responses((status = 200, body = Signalled)))]
pub(crate) async fn signal_job(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    JsonBody(request): JsonBody<SignalRequest>,
) -> Result<Answer<Signalled>, Refusal> {
    let job_id: JobId = path.get("job_id")?;
    let name = signal_name(&request.signal).map_err(|problem| Refusal::invalid("signal", problem))?;
    let permit = relay::permit(&app, &actor)?;
    app.services.cluster.read_barrier().await?;
    let mut by_agent = BTreeMap::<_, Vec<_>>::new();
    for (id, agent) in JobWork::of(&app.state(), &job_id)?.launched(request.task) {
        by_agent.entry(agent).or_default().push(id);
    }
    let asked = by_agent.iter().map(|(agent, ids)| {
        let topic = Topic::Signal { ids: ids.clone(), name: name.clone() };
        ask(
            app.clone(),
            agent.clone(),
            Question { job_id: job_id.clone(), after: 0, topic },
            Arc::clone(&permit),
        )
    });
    let mut signalled = Signalled::default();
    for (agent, answer) in by_agent.keys().zip(join_all(asked).await) {
        match answer {
            Ok(Finding::Count(count)) => signalled.processes += count,
            Err(refusal) if refusal.code() != ProblemCode::AgentUnreachable => return Err(refusal),
            _ => signalled.unreachable.push(agent.clone()),
        }
    }
    Ok(Answer::read(app.services.replica.revision(), signalled))
}
