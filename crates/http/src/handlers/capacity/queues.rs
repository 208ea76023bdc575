//! `/v1/queues`: creates, reads, updates and deletes queues.

use axum::extract::State;
use slotkeeper_api::capacity::queues::Queue;
use slotkeeper_api::capacity::queues::{ChangeQueues, PatchQueue, QueueDeleted, QueueSpec, QueuesChanged};
use slotkeeper_api::capacity::resources::Ceiling;
use slotkeeper_api::convert::queues::{config, limit, limits_patch, ordering, phase, queue_change};
use slotkeeper_api::{Page, render};
use slotkeeper_leader::Intent;
use slotkeeper_state::figures::WorkFigures;
use slotkeeper_state::{
    Command, LogicalTime, QueueChange, QueueName, QueuePatch, Rejection, Reply, RequestKey,
};

use crate::App;
use crate::access::Actor;
use crate::request::extract::{JsonBody, Key, PathParameters, QueryParameters};
use crate::request::pagination::PageOf;
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;

routes! {
    list_queues: Read, Listing;
    get_queue: Read, Queue;
    put_queue: Leader, Fleet;
    patch_queue: Leader, Fleet;
    change_queues: Leader, Fleet;
    delete_queue: Leader, Fleet;
}

/// Lists queues.
#[utoipa::path(get, path = "/v1/queues", tag = "Queues", params(
        ("limit" = Option<u32>, Query, description = "Items of a page, 1 to 1000, default 100"),
        ("cursor" = Option<String>, Query, description = "`next_cursor` of the page before")),
    responses((status = 200, body = Page<Queue>)))]
pub(crate) async fn list_queues(
    State(app): State<App>,
    actor: Actor,
    mut query: QueryParameters,
) -> Result<Answer<Page<Queue>>, Refusal> {
    let page = PageOf::<QueueName>::take(&mut query)?;
    query.finish()?;
    let state = app.state();
    let work = app.work_figures(&state);

    let visible =
        state.queues().range::<QueueName, _>(page.range()).filter(|(name, _)| actor.sees_queue(&state, name));
    let body = page.fill(visible, |name, queue| Some((shown(&app, &state, &work, name, queue), 0)));
    Ok(Answer::read(state.revision(), body))
}

/// One queue.
#[utoipa::path(get, path = "/v1/queues/{name}", tag = "Queues",
    responses((status = 200, body = Queue)))]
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
    Ok(Answer::read(state.revision(), shown(&app, &state, &app.work_figures(&state), &name, queue)))
}

/// Puts a queue: creates it (201), or replaces its configuration as a whole (200).
#[utoipa::path(put, path = "/v1/queues/{name}", tag = "Queues", request_body = QueueSpec,
    params(("force" = Option<bool>, Query, description = "Allow a maximum below the use")),
    responses((status = 201, body = Queue), (status = 200, body = Queue)))]
pub(crate) async fn put_queue(
    State(app): State<App>,
    path: PathParameters,
    query: QueryParameters,
    Key(key): Key,
    JsonBody(request): JsonBody<QueueSpec>,
) -> Result<Answer<Queue>, Refusal> {
    let name: QueueName = path.get("name")?;
    app.check_strategy("strategy", request.strategy.as_ref())?;
    let put = vec![(name.clone(), config("", request)?)];
    let change = QueueChange { put, delete: Vec::new(), force: force(query)? };
    write(&app, key, &name, Command::ChangeQueues(change)).await
}

/// Changes the named fields of a queue.
#[utoipa::path(patch, path = "/v1/queues/{name}", tag = "Queues", request_body = PatchQueue,
    params(("force" = Option<bool>, Query, description = "Allow a maximum below the use")),
    responses((status = 200, body = Queue)))]
pub(crate) async fn patch_queue(
    State(app): State<App>,
    path: PathParameters,
    query: QueryParameters,
    Key(key): Key,
    JsonBody(request): JsonBody<PatchQueue>,
) -> Result<Answer<Queue>, Refusal> {
    let name: QueueName = path.get("name")?;
    app.check_strategy("strategy", request.strategy.as_ref().and_then(Option::as_ref))?;
    let limits = limits_patch(&request)?;
    let amount =
        |field, given: Option<Option<Ceiling>>| given.map(|given| limit("", field, given)).transpose();
    let patch = QueuePatch {
        maximum: amount("maximum", request.maximum)?,
        guaranteed: amount("guaranteed", request.guaranteed)?,
        borrowing_limit: amount("borrowing_limit", request.borrowing_limit)?,
        lending_limit: amount("lending_limit", request.lending_limit)?,
        phase: request.state.map(phase),
        parent: request.parent,
        weight: request.weight.map(|weight| weight.unwrap_or(1)),
        ordering: request.ordering.map(ordering),
        running_jobs_max: request.running_jobs_max,
        pending_max: request.pending_max,
        priority_max: request.priority_max,
        strategy: request.strategy,
        limits,
    };

    let command = Command::PatchQueue { name: name.clone(), patch: Box::new(patch), force: force(query)? };
    write(&app, key, &name, command).await
}

/// Puts and deletes several queues, all or nothing. The resulting tree is validated as a whole.
#[utoipa::path(patch, path = "/v1/queues", tag = "Queues", request_body = ChangeQueues,
    responses((status = 200, body = QueuesChanged)))]
pub(crate) async fn change_queues(
    State(app): State<App>,
    Key(key): Key,
    JsonBody(request): JsonBody<ChangeQueues>,
) -> Result<Answer<QueuesChanged>, Refusal> {
    for (name, spec) in &request.put {
        app.check_strategy(&format!("put.{name}.strategy"), spec.strategy.as_ref())?;
    }
    let is_dry_run = request.dry_run;
    let change = queue_change(request)?;

    if is_dry_run {
        for (name, config) in &change.put {
            config.limits.check(name).map_err(|rejection| Refusal::from(&rejection))?;
        }
        app.services.cluster.read_barrier().await?;
        let state = app.state();
        state.changed_queues(&change).map_err(|rejection| Refusal::from(&rejection))?;
        return Ok(Answer::read(state.revision(), QueuesChanged { revision: state.revision() }));
    }

    let written = app.submit(key, Intent::Command(Command::ChangeQueues(change))).await?;
    Ok(Answer::written(written.revision, written.replayed, QueuesChanged { revision: written.revision }))
}

async fn write(
    app: &App,
    key: Option<RequestKey>,
    name: &QueueName,
    command: Command,
) -> Result<Answer<Queue>, Refusal> {
    let written = app.submit(key, Intent::Command(command)).await?;
    let Reply::QueuePut { created, queue } = written.reply else {
        return Err(crate::app::unexpected(&written.reply));
    };

    // The meter stays as it was stored, so that a replay gives the same reading.
    let state = app.state();
    let work = app.work_figures(&state).in_queue(name);
    let body = render::queue(&state, name, &queue, work, LogicalTime::default());
    Ok(Answer::written(written.revision, written.replayed, body).created(created))
}

/// Deletes a queue without jobs. The default queue stays.
#[utoipa::path(delete, path = "/v1/queues/{name}", tag = "Queues",
    responses((status = 200, body = QueueDeleted)))]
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

fn shown(
    app: &App,
    state: &slotkeeper_state::State,
    work: &WorkFigures,
    name: &QueueName,
    queue: &slotkeeper_state::Queue,
) -> Queue {
    let now = state.time_at(app.services.clock.wall_ms());
    render::queue(state, name, queue, work.in_queue(name), now)
}

fn force(mut query: QueryParameters) -> Result<bool, Refusal> {
    let force = query.take("force")?;
    query.finish()?;
    Ok(force.unwrap_or(false))
}
