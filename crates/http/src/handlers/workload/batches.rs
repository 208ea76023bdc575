//! `/v1/jobs/{job_id}/batch`: submits, reads and cancels a job's batch.

use std::ops::Bound;
use std::sync::Arc;

use axum::extract::State;
use slotkeeper_api::convert::batch;
use slotkeeper_api::render::{attempts, batches};
use slotkeeper_api::workload::attempts::Attempt;
use slotkeeper_api::workload::batch_controls::NeverFits;
use slotkeeper_api::workload::batch_usage::BatchUsage;
use slotkeeper_api::workload::batches::{Batch, BatchRequest, BatchStatus, BatchTask};
use slotkeeper_api::{Page, ProblemCode, render};
use slotkeeper_leader::{Intent, SubmitError};
use slotkeeper_state::{
    BatchAction, BatchCommand, BatchJob, BatchOptions, BatchSpec, Command, Dependency, JobId, Name,
    QueueName, Rejection, RequestKey,
};

use super::{batch_inputs, job_waits, launchers};
use crate::access::Actor;
use crate::request::extract::{JsonBody, Key, NoBody, PathParameters, QueryParameters};
use crate::request::pagination::PageOf;
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;
use crate::{App, history, store};

routes! {
    put_batch: Leader, Job;
    get_batch: Read, Job;
    cancel_batch: Leader, Job;
    list_batch_tasks: Read, Job;
    list_batch_attempts: Read, Job;
    get_batch_usage: Read, Job;
}

/// The waiting batches of a pipeline that the scheduler examines for one answer.
const FIT_CHECKS_MAX: usize = 200;

/// Submits the batch of a job, and answers with its present progress.
///
/// An equal batch changes nothing, also after it has ended. A different one: 409 `batch_conflict`.
#[utoipa::path(put, path = "/v1/jobs/{job_id}/batch", tag = "Batches", request_body = BatchRequest,
    responses((status = 200, body = Batch)))]
pub(crate) async fn put_batch(
    State(app): State<App>,
    path: PathParameters,
    Key(key): Key,
    actor: Actor,
    JsonBody(mut request): JsonBody<BatchRequest>,
) -> Result<Answer<Batch>, Refusal> {
    let id: JobId = path.get("job_id")?;
    super::services::refuse_replicas(&request)?;
    let (job, person) = job_with_person(&app, &id)?;
    let holder = (&job.queue, person.as_ref());
    super::pipelines::expand_awaited_runs(&app, &actor, &mut request, &[]);
    let inputs = batch_inputs::find(&app, &actor, holder, &request, &[]).await?;
    let (spec, options) = convert(&app, request, inputs)?;
    // A repeated submission gets the answer of the first.
    if job.batch.is_none() {
        check(&app, &actor, holder, &spec, &options.after).await?;
    }

    let action = BatchAction::Submit(spec.into(), options.into());
    write(&app, &actor, key, &id, Command::Batch(BatchCommand { job: id.clone(), action })).await
}

pub(crate) fn job_with_person(
    app: &App,
    id: &JobId,
) -> Result<(Arc<slotkeeper_state::Job>, Option<Name>), Refusal> {
    let state = app.state();
    let job = state.jobs().get(id).ok_or_else(|| Refusal::from(&Rejection::UnknownJob(id.clone())))?;
    Ok((Arc::clone(job), state.person_of(id)))
}

pub(crate) fn convert(
    app: &App,
    request: BatchRequest,
    inputs: batch::StoredInputs,
) -> Result<(BatchSpec, BatchOptions), Refusal> {
    app.check_strategy("strategy", request.strategy.as_ref())?;
    if !request.required_results.is_empty() {
        store::open(app)?;
    }

    let counts_gpus = request.gpus.is_some() && launchers::counts_gpus(&app.state());
    Ok(batch::convert(request, inputs, counts_gpus)?)
}

/// Also returns the jobs that the batch depends on to the working state.
pub(crate) async fn check(
    app: &App,
    actor: &Actor,
    (queue, person): (&QueueName, Option<&Name>),
    spec: &BatchSpec,
    dependencies: &[Dependency],
) -> Result<(), Refusal> {
    for dependency in dependencies {
        let job = &dependency.job;
        if !history::with_job(app, job, async { actor.sees_job(&app.state(), job) }).await? {
            return Err(Refusal::from(&Rejection::UnknownJob(job.clone())));
        }
        history::unpack(app, job).await?;
    }

    let refusal = render::launch(spec.requirement.work.as_deref())
        .and_then(|launch| launchers::refusal_by_all(&app.state(), person, queue, launch));
    refusal.map_or(Ok(()), |problem| {
        Err(Refusal::invalid("launch", format!("no agent can start it: {problem}")))
    })
}

/// Cancels a batch: its tasks stop. The job stays, with its output. An ended batch keeps its status.
#[utoipa::path(delete, path = "/v1/jobs/{job_id}/batch", tag = "Batches",
    responses((status = 200, body = Batch)))]
pub(crate) async fn cancel_batch(
    State(app): State<App>,
    path: PathParameters,
    Key(key): Key,
    actor: Actor,
    _body: NoBody,
) -> Result<Answer<Batch>, Refusal> {
    let id: JobId = path.get("job_id")?;
    let command = Command::Batch(BatchCommand { job: id.clone(), action: BatchAction::Cancel });
    write(&app, &actor, key, &id, command).await
}

pub(crate) async fn write(
    app: &App,
    actor: &Actor,
    key: Option<RequestKey>,
    id: &JobId,
    command: Command,
) -> Result<Answer<Batch>, Refusal> {
    let written = app.submit(key, Intent::Command(command)).await;
    let written = written.map_err(|refusal| refusal.for_actor(app, actor))?;
    let mut body = {
        let state = app.state();
        let mut body = batches::batch(&state, id, batch_of(&state, id)?);
        actor.hide_in_batch(&state, &mut body);
        body
    };
    body.never_fits = never_fits(app, actor, id).await.unwrap_or_default();
    Ok(Answer::written(written.revision, written.replayed, body))
}

/// Asks the scheduler about a batch and those that it waits for. Fails on a server that does not lead.
pub(crate) async fn never_fits(
    app: &App,
    actor: &Actor,
    id: &JobId,
) -> Result<Option<NeverFits>, SubmitError> {
    let waiting: Vec<JobId> = {
        let state = app.state();
        let Ok(batch) = batch_of(&state, id) else { return Ok(None) };
        // A running task shows that the others of its size fit.
        let is_in_doubt = |batch: &BatchJob| {
            batch.ended_at.is_none() && (batch.running.is_empty() || batch.has_overrides())
        };
        let chain = [(id, batch)].into_iter().chain(batches::awaited(&state, batch));
        let chain = chain.filter(|(id, batch)| is_in_doubt(batch) && actor.sees_job(&state, id));
        chain.take(FIT_CHECKS_MAX).map(|(id, _)| id.clone()).collect()
    };
    if waiting.is_empty() {
        return Ok(None);
    }

    let found = app.services.leader.first_that_never_fits(waiting).await?;
    Ok(found.map(|(job, detail)| NeverFits::new(job, detail)))
}

fn batch_of<'a>(state: &'a slotkeeper_state::State, id: &JobId) -> Result<&'a BatchJob, Refusal> {
    let job = state.jobs().get(id).ok_or_else(|| Refusal::from(&Rejection::UnknownJob(id.clone())))?;
    job.batch
        .as_deref()
        .ok_or_else(|| Refusal::new(ProblemCode::NotFound, format!("job `{id}` has no batch")))
}

/// The status of a job's batch, its counts and its latest failures.
#[utoipa::path(get, path = "/v1/jobs/{job_id}/batch", tag = "Batches",
    params(("wait" = Option<String>, Query, description = "How long to wait for its end or progress, at most `60s`; default `0s`")),
    responses((status = 200, body = Batch)))]
pub(crate) async fn get_batch(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    query: QueryParameters,
) -> Result<Answer<Batch>, Refusal> {
    let wait = job_waits::wait_of(query)?;
    let id: JobId = path.get("job_id")?;
    job_waits::for_batch(&app, &actor, &id, wait).await;

    let (revision, mut body, table) = {
        let state = app.state();
        let batch = batch_of(&state, &id)?;
        let mut body = batches::batch(&state, &id, batch);
        body.blocked_by = batches::blocked_by(&state, batch);
        actor.hide_in_batch(&state, &mut body);
        let table = if actor.sees_variables(&state, &id) { batch_inputs::table_of(batch) } else { None };
        (state.revision(), body, table)
    };

    if body.progress.failed > 0 || body.progress.cancelled > 0 {
        body.table_variables = batch_inputs::table_variables(&app, table).await;
    }
    body.never_fits = never_fits(&app, &actor, &id).await.unwrap_or_default();
    let rows = body.failures.iter_mut().map(|failure| (failure.task, &mut failure.row)).collect();
    batch_inputs::add_rows(&app, &actor, &id, rows).await;

    // An attempt before the table was corrected may have had other values.
    let corrected_at = body.table_corrected_at;
    let earlier = body.failures.iter_mut().filter(|failure| Some(failure.ended_at) <= corrected_at);
    earlier.filter_map(|failure| failure.row.as_mut()).for_each(|row| row.text = None);
    Ok(Answer::read(revision, body))
}

/// What the ended tasks of a job's batch have used: processor time, peak memory and duration.
#[utoipa::path(get, path = "/v1/jobs/{job_id}/batch/usage", tag = "Batches",
    responses((status = 200, body = BatchUsage)))]
pub(crate) async fn get_batch_usage(
    State(app): State<App>,
    path: PathParameters,
    query: QueryParameters,
) -> Result<Answer<BatchUsage>, Refusal> {
    query.finish()?;
    let id = path.get("job_id")?;
    let (revision, own) = {
        let state = app.state();
        batch_of(&state, &id)?;
        (state.revision(), state.attempts_of(&id).cloned().unwrap_or_default())
    };
    Ok(Answer::read(revision, attempts::usage(&own)))
}

/// Lists the tasks of a job's batch by their index.
#[utoipa::path(get, path = "/v1/jobs/{job_id}/batch/tasks", tag = "Batches", params(
        ("status" = Option<BatchStatus>, Query, description = "Only with this status"),
        ("limit" = Option<u32>, Query, description = "Items of a page, 1 to 1000, default 100"),
        ("cursor" = Option<String>, Query, description = "`next_cursor` of the page before")),
    responses((status = 200, body = Page<BatchTask>)))]
pub(crate) async fn list_batch_tasks(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    mut query: QueryParameters,
) -> Result<Answer<Page<BatchTask>>, Refusal> {
    let page = PageOf::<u32>::take(&mut query)?;
    let wanted = query.take_with("status", BatchStatus::parse)?;
    query.finish()?;
    let id = path.get("job_id")?;
    let (revision, mut body) = {
        let state = app.state();
        (state.revision(), page_of_tasks(&state, &id, &page, wanted)?)
    };

    let rows = body.items.iter_mut().map(|task| (task.index, &mut task.row)).collect();
    batch_inputs::add_rows(&app, &actor, &id, rows).await;
    Ok(Answer::read(revision, body))
}

fn page_of_tasks(
    state: &slotkeeper_state::State,
    id: &JobId,
    page: &PageOf<u32>,
    wanted: Option<BatchStatus>,
) -> Result<Page<BatchTask>, Refusal> {
    let batch = batch_of(state, id)?;
    let first = if let (Bound::Excluded(last), _) = page.range() { last.saturating_add(1) } else { 0 };
    let candidates: Box<dyn Iterator<Item = u32>> = match wanted {
        Some(BatchStatus::Running) => Box::new(batch.running.range(first..).map(|(index, _)| *index)),
        Some(BatchStatus::Waiting) if !batch.is_gang() => Box::new(
            batch.open.range(first..).map(|(index, _)| *index).chain(batch.tasks_from(first.max(batch.next))),
        ),
        _ => Box::new(batch.tasks_from(first)),
    };
    let mut body = page.fill(candidates.map(|index| (index, ())), |index, ()| {
        let is_wanted = wanted.is_none_or(|wanted| batches::status(batch.phase_of(*index)) == wanted);
        is_wanted.then(|| (batches::batch_task(state, batch, *index), 0))
    });
    attempts::add_newest(state, id, &mut body.items);
    Ok(body)
}

/// Lists the ended attempts of a job's batch, in the order of their ends.
///
/// `attempts_dropped` of the batch counts older ones that the cluster no longer has.
#[utoipa::path(get, path = "/v1/jobs/{job_id}/batch/attempts", tag = "Batches", params(
        ("task" = Option<u32>, Query, description = "Only of this task"),
        ("limit" = Option<u32>, Query, description = "Items of a page, 1 to 1000, default 100"),
        ("cursor" = Option<String>, Query, description = "`next_cursor` of the page before")),
    responses((status = 200, body = Page<Attempt>)))]
pub(crate) async fn list_batch_attempts(
    State(app): State<App>,
    path: PathParameters,
    mut query: QueryParameters,
) -> Result<Answer<Page<Attempt>>, Refusal> {
    let page = PageOf::<u64>::take(&mut query)?;
    let task = query.take::<u32>("task")?;
    query.finish()?;
    let id = path.get("job_id")?;
    let state = app.state();
    batch_of(&state, &id)?;
    let own = state.attempts_of(&id);
    let records = own.into_iter().flat_map(|own| own.records.range(page.range()));
    let wanted = records.filter(|(_, record)| task.is_none_or(|task| record.task == task));
    let body = page.fill(wanted, |_, record| Some((attempts::ended(own?, record)?, 0)));
    Ok(Answer::read(state.revision(), body))
}
