//! The routes through which agents serve logs and files without a port of their own.

use std::time::Duration;

use axum::extract::State;
use bytes::Bytes;
use slotkeeper_api::convert;
use slotkeeper_api::units::DurationText;
use slotkeeper_api::workload::relay::{
    DeletedWork, Finding, KEPT_JOBS_MAX, KeptJobs, POLL_WAIT_MS_MAX, Questions,
};
use slotkeeper_state::TaskManagerId;

use crate::App;
use crate::relay::{job, while_leading};
use crate::request::extract::{JsonBody, PathParameters, QueryParameters};
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;

routes! {
    get_questions: Read, WorkerOnly;
    answer_question: Leader, Worker;
    check_kept_jobs: Leader, Worker;
}

/// The leader's open questions to an agent about logs and files. An agent of 0.7.0 asks here for a minute
/// after a failed request for its assignments.
#[utoipa::path(get, path = "/v1/task-managers/{id}/questions", tag = "TaskManagers", params(
        ("after" = Option<u64>, Query, description = "The number of the last question that the agent has"),
        ("wait" = Option<String>, Query, description = "How long to wait for a question, at most `10s`; default `0s`")),
    responses((status = 200, body = Questions)))]
pub(crate) async fn get_questions(
    State(app): State<App>,
    path: PathParameters,
    mut query: QueryParameters,
) -> Result<Answer<Questions>, Refusal> {
    let id: TaskManagerId = path.get("id")?;
    let after = query.take::<u64>("after")?.unwrap_or(0);
    let wait = query.take_with("wait", DurationText::parse)?.unwrap_or_default();
    query.finish()?;
    if wait.ms > POLL_WAIT_MS_MAX {
        return Err(Refusal::invalid("wait", "at most 10s"));
    }
    let poll = tokio::time::timeout(Duration::from_millis(wait.ms), app.relay.questions(&id, after));
    let questions = while_leading(&app, poll).await?.unwrap_or_default();
    Ok(Answer::read(app.services.replica.revision(), Questions { questions }))
}

/// An agent answers a question. Nothing enters the log.
#[utoipa::path(post, path = "/v1/task-managers/{id}/answers/{number}", tag = "TaskManagers",
    request_body(content = Vec<u8>, content_type = "application/octet-stream"),
    params(("number" = u64, Path, description = "The question")),
    responses((status = 200, description = "The answer is passed on, or no caller waits for it")))]
pub(crate) async fn answer_question(
    State(app): State<App>,
    path: PathParameters,
    body: Bytes,
) -> Result<(), Refusal> {
    let finding =
        Finding::decode(&body).ok_or_else(|| Refusal::invalid("body", "it is not an agent's answer"))?;
    app.relay.answer(&path.get("id")?, path.get("number")?, finding);
    Ok(())
}

/// An agent asks which of the results that it keeps belong to deleted jobs. Nothing enters the log.
#[utoipa::path(post, path = "/v1/task-managers/{id}/kept-jobs", tag = "TaskManagers", request_body = KeptJobs,
    responses((status = 200, body = DeletedWork)))]
pub(crate) async fn check_kept_jobs(
    State(app): State<App>,
    path: PathParameters,
    JsonBody(request): JsonBody<KeptJobs>,
) -> Result<Answer<DeletedWork>, Refusal> {
    path.get::<TaskManagerId>("id")?;
    convert::check_count("job_ids", request.job_ids.len(), KEPT_JOBS_MAX)?;
    // A state that lags does no harm, because later work has higher fencing tokens than it knows.
    let state = app.state();
    let up_to = request.job_ids.iter().map(|id| (id.clone(), job::deleted_up_to(&state, id))).collect();
    Ok(Answer::read(state.revision(), DeletedWork { up_to, cluster_id: state.cluster() }))
}
