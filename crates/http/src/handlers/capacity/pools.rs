//! `/v1/pools` and `/v1/workers`: pools, their workers, and notices of loss.

use std::sync::Arc;

use axum::extract::State;
use slotkeeper_api::Page;
use slotkeeper_api::capacity::pools::{Notice, Pool, PoolDeleted, PoolSpec, PoolsResumed, Worker};
use slotkeeper_api::capacity::task_managers::TaskManagerChanged;
use slotkeeper_api::convert;
use slotkeeper_api::monitoring::overview::Alarm;
use slotkeeper_api::render;
use slotkeeper_leader::Intent;
use slotkeeper_state::pool::{self, PoolConfig};
use slotkeeper_state::{Command, Name, PoolCommand, PoolName, Rejection, Reply, TaskManagerId};

use crate::App;
use crate::request::extract::{JsonBody, Key, Nothing, PathParameters, QueryParameters};
use crate::request::pagination::PageOf;
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::response::events::worker_state;
use crate::routes::routes;

routes! {
    list_pools: Read, Fleet;
    get_pool: Read, Fleet;
    put_pool: Leader, Fleet;
    delete_pool: Leader, Fleet;
    resume_pools: Leader, Fleet;
    list_workers: Read, Fleet;
    forget_worker: Leader, Fleet;
    notice_task_manager: Leader, Worker;
}

/// Lists pools.
#[utoipa::path(get, path = "/v1/pools", tag = "Pools", params(
        ("limit" = Option<u32>, Query, description = "Items of a page, 1 to 1000, default 100"),
        ("cursor" = Option<String>, Query, description = "`next_cursor` of the page before")),
    responses((status = 200, body = Page<Pool>)))]
pub(crate) async fn list_pools(
    State(app): State<App>,
    mut query: QueryParameters,
) -> Result<Answer<Page<Pool>>, Refusal> {
    let page = PageOf::<PoolName>::take(&mut query)?;
    query.finish()?;
    let state = app.state();
    let body = page.fill(state.pools().all().range(page.range()), |name, pool| {
        Some((render::pools::pool(&state, name, pool), 0))
    });
    Ok(Answer::read(state.revision(), body))
}

/// One pool.
#[utoipa::path(get, path = "/v1/pools/{name}", tag = "Pools",
    responses((status = 200, body = Pool)))]
pub(crate) async fn get_pool(
    State(app): State<App>,
    path: PathParameters,
    query: QueryParameters,
) -> Result<Answer<Pool>, Refusal> {
    query.finish()?;
    let name: PoolName = path.get("name")?;
    let state = app.state();
    let pool =
        state.pools().all().get(&name).ok_or_else(|| Refusal::from(&Rejection::UnknownPool(name.clone())))?;
    Ok(Answer::read(state.revision(), render::pools::pool(&state, &name, pool)))
}

/// Creates a pool (201), or replaces its configuration as a whole (200). It also ends the pool's back-off.
#[utoipa::path(put, path = "/v1/pools/{name}", tag = "Pools", request_body = PoolSpec,
    responses((status = 201, body = Pool), (status = 200, body = Pool)))]
pub(crate) async fn put_pool(
    State(app): State<App>,
    path: PathParameters,
    Key(key): Key,
    JsonBody(request): JsonBody<PoolSpec>,
) -> Result<Answer<Pool>, Refusal> {
    let name: PoolName = path.get("name")?;
    refuse_while_paused(&app).await?;
    let providers = app.services.leader.providers();
    if !providers.contains(&request.provider) {
        let known: Vec<_> = providers.iter().map(|name| format!("`{name}`")).collect();
        let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
        let problem = format!(
            "the leader's configuration file has no `[providers.{}]`; it has {known}",
            request.provider
        );
        return Err(Refusal::invalid("provider", problem));
    }
    if let Some(problem) = missing_work_user(&app, &request.provider)
        && request.max > 0
    {
        return Err(Refusal::invalid("provider", problem));
    }
    if let Some(unknown) = request.queues.iter().find(|queue| !app.state().queues().contains_key(*queue)) {
        return Err(Refusal::invalid("queues", format!("the queue `{unknown}` does not exist")));
    }
    let config = Arc::new(convert::pools::config(request)?);
    if config.max > 1
        && !config.template.devices.is_empty()
        && app.services.leader.is_local_provider(&config.provider)
    {
        let problem = "all workers of this provider share one machine, so each would offer the same devices; set \
                       `max` to 1, and make a pool for each set of devices";
        return Err(Refusal::invalid("template.devices", problem));
    }
    let written = app
        .submit(key, Intent::Command(Command::Pool(PoolCommand::Put(name.clone(), config.clone()))))
        .await?;
    let Reply::PoolPut(created) = written.reply else {
        return Err(crate::app::unexpected(&written.reply));
    };
    let body = render::pools::pool(&app.state(), &name, &pool::Pool::new(config));
    Ok(Answer::written(written.revision, written.replayed, body).created(created))
}

fn missing_work_user(app: &App, provider: &Name) -> Option<String> {
    app.security.providers_without_work_user.get()?.contains(provider).then(|| {
        format!(
            "the workers of provider `{provider}` cannot switch users, so each job could read the secrets of all \
             other jobs there; to accept that, name the agents' own user in `SLOTKEEPER_WORK_USER` of the \
             provider's `env`, which sets their `work_user`; or else run the agents as root (docs/operating/pools.md)"
        )
    })
}

/// A pool can be older than the cluster's tokens, or than its provider's configuration.
///
/// - Alarm `pool_needs_work_user`: The agents of a pool need [a Unix user for
///   work](../operating/pools.md#the-unix-user-of-work).
pub(crate) fn alarms(app: &App) -> Vec<Alarm> {
    let state = app.state();
    let growing = state.pools().all().iter().filter(|(_, pool)| !pool.is_deleted && pool.config.max > 0);
    let alarm = |(name, pool): (&PoolName, &pool::Pool)| {
        let problem = missing_work_user(app, &pool.config.provider)?;
        let detail = format!("new workers of pool `{name}` will not start: {problem}");
        Some(Alarm { code: "pool_needs_work_user".to_owned(), detail })
    };
    growing.filter_map(alarm).collect()
}

/// Deletes a pool. Its workers take no new slots, and each ends when its last slot has ended.
#[utoipa::path(delete, path = "/v1/pools/{name}", tag = "Pools",
    responses((status = 200, body = PoolDeleted)))]
pub(crate) async fn delete_pool(
    State(app): State<App>,
    path: PathParameters,
    Key(key): Key,
) -> Result<Answer<PoolDeleted>, Refusal> {
    let name: PoolName = path.get("name")?;
    refuse_while_paused(&app).await?;
    let written = app.submit(key, Intent::Command(Command::Pool(PoolCommand::Delete(name.clone())))).await?;
    Ok(Answer::written(written.revision, written.replayed, PoolDeleted { name, revision: written.revision }))
}

pub(crate) const PAUSED: &str = "the pools come from a backup and are paused; run `slotkeeper pools resume` once \
                                 the cluster of that backup is gone for good";

/// A put or a deletion would end the pause as a side effect.
async fn refuse_while_paused(app: &App) -> Result<(), Refusal> {
    let are_paused = || app.state().pools().are_paused();
    if are_paused() {
        // A new leader may not have applied the resumption yet.
        app.services.cluster.read_barrier().await?;
    }
    if are_paused() { Err(Refusal::invalid("name", PAUSED)) } else { Ok(()) }
}

/// Resumes the pools of a restored cluster. They end every worker of the old cluster that the backup lacks.
#[utoipa::path(post, path = "/v1/cluster/resume-pools", tag = "Pools",
    responses((status = 200, body = PoolsResumed)))]
pub(crate) async fn resume_pools(
    State(app): State<App>,
    JsonBody(Nothing {}): JsonBody<Nothing>,
) -> Result<Answer<PoolsResumed>, Refusal> {
    app.services.cluster.read_barrier().await?;
    let all: Vec<_> =
        app.state().pools().all().iter().map(|(name, pool)| (name.clone(), pool.clone())).collect();
    let mut resumed = PoolsResumed::new(Vec::new(), app.services.replica.revision());
    for (name, pool) in all {
        let commands = match (pool.is_paused(), pool.is_deleted) {
            (false, _) => continue,
            (true, false) => vec![PoolCommand::Put(name.clone(), pool.config)],
            (true, true) => {
                // The pool must start no worker between the two commands.
                let closed = PoolConfig { min: 0, max: 0, spare: 0, ..Arc::unwrap_or_clone(pool.config) };
                vec![PoolCommand::Put(name.clone(), Arc::new(closed)), PoolCommand::Delete(name.clone())]
            }
        };
        for command in commands {
            resumed.revision = app.submit(None, Intent::Command(Command::Pool(command))).await?.revision;
        }
        resumed.pools.push(name);
    }
    Ok(Answer::written(resumed.revision, false, resumed))
}

/// Lists the workers of pools.
#[utoipa::path(get, path = "/v1/workers", tag = "Pools", params(
        ("pool" = Option<String>, Query, description = "Only the workers of this pool"),
        ("limit" = Option<u32>, Query, description = "Items of a page, 1 to 1000, default 100"),
        ("cursor" = Option<String>, Query, description = "`next_cursor` of the page before")),
    responses((status = 200, body = Page<Worker>)))]
pub(crate) async fn list_workers(
    State(app): State<App>,
    mut query: QueryParameters,
) -> Result<Answer<Page<Worker>>, Refusal> {
    let page = PageOf::<TaskManagerId>::take(&mut query)?;
    let pool: Option<PoolName> = query.take("pool")?;
    query.finish()?;
    let state = app.state();
    let body = page.fill(state.pools().workers().range(page.range()), |id, worker| {
        let shown = Worker {
            worker_id: id.to_string(),
            pool: worker.pool.clone(),
            state: worker_state(worker.phase).to_owned(),
            task_manager_id: state.task_managers().contains_key(*id).then(|| (*id).clone()),
            cause: worker.cause.as_deref().map(str::to_owned),
            requested_at: render::timestamp(worker.requested_at),
        };
        pool.as_ref().is_none_or(|pool| *pool == worker.pool).then_some((shown, 0))
    });
    Ok(Answer::read(state.revision(), body))
}

/// Forgets a stopping worker that its provider cannot terminate. If the provider lists it later, it is
/// terminated as an orphan.
#[utoipa::path(delete, path = "/v1/workers/{worker_id}", tag = "Pools",
    params(("worker_id" = String, Path, description = "The worker")),
    responses((status = 200, body = TaskManagerChanged)))]
pub(crate) async fn forget_worker(
    State(app): State<App>,
    path: PathParameters,
    Key(key): Key,
) -> Result<Answer<TaskManagerChanged>, Refusal> {
    let id: TaskManagerId = path.get("worker_id")?;
    let written = app.submit(key, Intent::Command(Command::Pool(PoolCommand::Forget(id.clone())))).await?;
    let body = TaskManagerChanged { task_manager_id: id, revision: written.revision };
    Ok(Answer::written(written.revision, written.replayed, body))
}

/// Announces the loss of a TaskManager. It drains until the deadline, and its pool orders a replacement at
/// once.
#[utoipa::path(post, path = "/v1/task-managers/{id}/notice", tag = "TaskManagers", request_body = Notice,
    responses((status = 200, body = TaskManagerChanged)))]
pub(crate) async fn notice_task_manager(
    State(app): State<App>,
    path: PathParameters,
    Key(key): Key,
    JsonBody(request): JsonBody<Notice>,
) -> Result<Answer<TaskManagerChanged>, Refusal> {
    let id: TaskManagerId = path.get("id")?;
    let notice = PoolCommand::Notice { id: id.clone(), deadline_ms: request.deadline.ms };
    let written = app.submit(key, Intent::Command(Command::Pool(notice))).await?;
    let body = TaskManagerChanged { task_manager_id: id, revision: written.revision };
    Ok(Answer::written(written.revision, written.replayed, body))
}
