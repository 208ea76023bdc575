//! `/v1/jobs/{job_id}/batch`: submits, reads and cancels a job's batch.

use std::ops::Bound;

use axum::extract::State;

use crate::api::batches::{Batch, BatchRequest, BatchStatus, BatchTask};
use crate::api::{Page, ProblemCode};
use crate::domain::{self, BatchAction, BatchCommand, BatchJob, Command, JobId, Rejection, RequestKey};
use crate::http::App;
use crate::http::request::convert;
use crate::http::request::extract::{JsonBody, Key, PathParameters, QueryParameters};
use crate::http::request::pagination::PageOf;
use crate::http::response::error::Refusal;
use crate::http::response::{Answer, batches};
use crate::http::routes::routes;
use crate::leader::Intent;

routes! {
    put_batch: Leader, Job;
    get_batch: Read, Job;
    cancel_batch: Leader, Job;
    list_batch_tasks: Read, Job;
}

/// Submits the batch of a job, and answers with its present progress.
///
/// An equal batch changes nothing, also after it has ended. A different one: 409 `batch_conflict`.
#[utoipa::path(put, path = "/v1/jobs/{job_id}/batch", tag = "Batches", request_body = BatchRequest,
    params(("job_id" = String, Path, description = "The job")), responses((status = 200, body = Batch)))]
pub(crate) async fn put_batch(
    State(app): State<App>,
    path: PathParameters,
    Key(key): Key,
    JsonBody(request): JsonBody<BatchRequest>,
) -> Result<Answer<Batch>, Refusal> {
    app.check_strategy("strategy", request.strategy.as_ref())?;
    write(&app, key, path.get("job_id")?, BatchAction::Submit(convert::batch(request)?.into())).await
}

/// Cancels a batch: its tasks stop. The job stays, with its output. An ended batch keeps its status.
#[utoipa::path(delete, path = "/v1/jobs/{job_id}/batch", tag = "Batches",
    params(("job_id" = String, Path, description = "The job")), responses((status = 200, body = Batch)))]
pub(crate) async fn cancel_batch(
    State(app): State<App>,
    path: PathParameters,
    Key(key): Key,
) -> Result<Answer<Batch>, Refusal> {
    write(&app, key, path.get("job_id")?, BatchAction::Cancel).await
}

async fn write(
    app: &App,
    key: Option<RequestKey>,
    id: JobId,
    action: BatchAction,
) -> Result<Answer<Batch>, Refusal> {
    let command = Command::Batch(BatchCommand { job: id.clone(), action });
    let written = app.submit(key, Intent::Command(command)).await?;
    let body = batches::batch(&id, batch_of(&app.state(), &id)?);
    Ok(Answer::written(written.revision, written.replayed, body))
}

fn batch_of<'a>(state: &'a domain::State, id: &JobId) -> Result<&'a BatchJob, Refusal> {
    let job = state.jobs().get(id).ok_or_else(|| Refusal::from(&Rejection::UnknownJob(id.clone())))?;
    job.batch
        .as_deref()
        .ok_or_else(|| Refusal::new(ProblemCode::NotFound, format!("job `{id}` has no batch")))
}

/// The status of a job's batch, its counts and its latest failures.
#[utoipa::path(get, path = "/v1/jobs/{job_id}/batch", tag = "Batches",
    params(("job_id" = String, Path, description = "The job")), responses((status = 200, body = Batch)))]
pub(crate) async fn get_batch(
    State(app): State<App>,
    path: PathParameters,
    query: QueryParameters,
) -> Result<Answer<Batch>, Refusal> {
    query.finish()?;
    let (id, state) = (path.get("job_id")?, app.state());
    Ok(Answer::read(state.revision(), batches::batch(&id, batch_of(&state, &id)?)))
}

/// Lists the tasks of a job's batch by their index.
#[utoipa::path(get, path = "/v1/jobs/{job_id}/batch/tasks", tag = "Batches", params(
        ("job_id" = String, Path, description = "The job"),
        ("status" = Option<BatchStatus>, Query, description = "Only with this status"),
        ("limit" = Option<u32>, Query, description = "Items of a page, 1 to 1000, default 100"),
        ("cursor" = Option<String>, Query, description = "`next_cursor` of the page before")),
    responses((status = 200, body = Page<BatchTask>)))]
pub(crate) async fn list_batch_tasks(
    State(app): State<App>,
    path: PathParameters,
    mut query: QueryParameters,
) -> Result<Answer<Page<BatchTask>>, Refusal> {
    let page = PageOf::<u32>::take(&mut query)?;
    let wanted = query.take_with("status", BatchStatus::parse)?;
    query.finish()?;
    let state = app.state();
    let batch = batch_of(&state, &path.get("job_id")?)?;
    let first = if let (Bound::Excluded(last), _) = page.range() { last.saturating_add(1) } else { 0 };
    let body = page.fill((first..batch.spec.tasks).map(|index| (index, ())), |index, ()| {
        let is_wanted = wanted.is_none_or(|wanted| batches::status(batch.phase_of(*index)) == wanted);
        is_wanted.then(|| (batches::batch_task(&state, batch, *index), 0))
    });
    Ok(Answer::read(state.revision(), body))
}
