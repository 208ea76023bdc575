//! `/v1/queues`: creates, reads, updates and deletes queues.

use std::collections::BTreeMap;

use axum::extract::State;

use crate::api::Page;
use crate::api::queues::{PutQueue, Queue, QueueDeleted, QueueState};
use crate::domain::{self, Command, QueueName, QueuePhase, Rejection, Reply, RequirementState};
use crate::http::App;
use crate::http::request::convert;
use crate::http::request::extract::{JsonBody, Key, PathParameters, QueryParameters};
use crate::http::request::pagination::PageOf;
use crate::http::response::Answer;
use crate::http::response::error::Refusal;
use crate::http::response::render;
use crate::http::routes::routes;
use crate::leader::Intent;

routes! {
    list_queues: Read;
    get_queue: Read;
    put_queue: Leader;
    delete_queue: Leader;
}

/// Lists queues.
#[utoipa::path(get, path = "/v1/queues", tag = "Queues", params(
        ("limit" = Option<u32>, Query, description = "Items of a page, 1 to 1000, default 100"),
        ("cursor" = Option<String>, Query, description = "`next_cursor` of the page before")),
    responses((status = 200, body = Page<Queue>)))]
pub(crate) async fn list_queues(
    State(app): State<App>,
    mut query: QueryParameters,
) -> Result<Answer<Page<Queue>>, Refusal> {
    let page = PageOf::<QueueName>::take(&mut query)?;
    query.finish()?;
    let state = app.state();
    let pending = pending_by_queue(&state);
    let body = page.fill(state.queues().range::<QueueName, _>(page.range()), |name, queue| {
        Some((render::queue(name, queue, pending.get(name).copied().unwrap_or(0)), 0))
    });
    Ok(Answer::read(state.revision(), body))
}

/// One queue.
#[utoipa::path(get, path = "/v1/queues/{name}", tag = "Queues",
    params(("name" = String, Path, description = "The queue")), responses((status = 200, body = Queue)))]
pub(crate) async fn get_queue(
    State(app): State<App>,
    path: PathParameters,
    query: QueryParameters,
) -> Result<Answer<Queue>, Refusal> {
    query.finish()?;
    let name: QueueName = path.get("name")?;
    let state = app.state();
    let queue =
        state.queues().get(&name).ok_or_else(|| Refusal::from(&Rejection::UnknownQueue(name.clone())))?;
    Ok(Answer::read(state.revision(), render::queue(&name, queue, pending(&state, &name))))
}

/// Puts a queue: creates it (201), or replaces its configuration as a whole (200).
#[utoipa::path(put, path = "/v1/queues/{name}", tag = "Queues", request_body = PutQueue,
    params(("name" = String, Path, description = "The queue")),
    responses((status = 201, body = Queue), (status = 200, body = Queue)))]
pub(crate) async fn put_queue(
    State(app): State<App>,
    path: PathParameters,
    Key(key): Key,
    JsonBody(request): JsonBody<PutQueue>,
) -> Result<Answer<Queue>, Refusal> {
    let name: QueueName = path.get("name")?;
    let maximum = convert::ceiling("maximum", &request.maximum.unwrap_or_default())?;
    let phase = match request.state {
        QueueState::Running => QueuePhase::Running,
        QueueState::Stopped => QueuePhase::Stopped,
    };
    let command = Command::PutQueue { name: name.clone(), maximum, phase };
    let written = app.submit(key, Intent::Command(command)).await?;
    let Reply::QueuePut { created, queue } = written.reply else {
        return Err(crate::http::app::unexpected(&written.reply));
    };
    let body = render::queue(&name, &queue, pending(&app.state(), &name));
    Ok(Answer::written(written.revision, written.replayed, body).created(created))
}

/// Deletes a queue without jobs. The default queue stays.
#[utoipa::path(delete, path = "/v1/queues/{name}", tag = "Queues",
    params(("name" = String, Path, description = "The queue")), responses((status = 200, body = QueueDeleted)))]
pub(crate) async fn delete_queue(
    State(app): State<App>,
    path: PathParameters,
    Key(key): Key,
) -> Result<Answer<QueueDeleted>, Refusal> {
    let name: QueueName = path.get("name")?;
    let written = app.submit(key, Intent::Command(Command::DeleteQueue { name: name.clone() })).await?;
    let body = QueueDeleted { name, revision: written.revision };
    Ok(Answer::written(written.revision, written.replayed, body))
}

/// Slots that the requirements of the jobs of each queue lack.
fn pending_by_queue(state: &domain::State) -> BTreeMap<&QueueName, u64> {
    let mut pending = BTreeMap::new();
    for line in state.indexes().pending() {
        let Some(job) = state.jobs().get(&line.job) else { continue };
        let missing = job.requirements.get(&line.requirement).map_or(0, RequirementState::pending);
        *pending.entry(&job.queue).or_default() += u64::from(missing);
    }
    pending
}

/// The same for one queue.
fn pending(state: &domain::State, name: &QueueName) -> u64 {
    pending_by_queue(state).get(name).copied().unwrap_or(0)
}
