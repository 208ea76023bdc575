//! `/v1/pools` and `/v1/workers`: pools, their workers, and notices of loss.

use std::sync::Arc;

use axum::extract::State;

use crate::api::Page;
use crate::api::devices::Device;
use crate::api::pools::{
    Notice, Pool, PoolDeleted, PoolFailure, PoolSpec, PoolTemplate, PoolsResumed, ThresholdStep, Thresholds,
    Worker, WorkerCounts, WorkerTemplate,
};
use crate::api::resources::Profile;
use crate::api::task_managers::TaskManagerChanged;
use crate::api::units::DurationText;
use crate::domain::pool::{self, PoolConfig, Template, WorkerPhase};
use crate::domain::{self, Command, Offer, PoolCommand, PoolName, Rejection, Reply, TaskManagerId, limits};
use crate::http::App;
use crate::http::request::convert;
use crate::http::request::extract::{JsonBody, Key, Nothing, PathParameters, QueryParameters};
use crate::http::request::pagination::PageOf;
use crate::http::response::error::Refusal;
use crate::http::response::events::worker_state;
use crate::http::response::{Answer, render};
use crate::http::routes::routes;
use crate::leader::Intent;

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

const IDLE_TIMEOUT_MS: u64 = 60_000;
const START_TIMEOUT_MS: u64 = 300_000;
const WAIT_MAX_MS: u64 = 300_000;
const COST_PER_HOUR_MAX: f64 = 1e6;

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
    let body =
        page.fill(state.pools().all().range(page.range()), |name, pool| Some((shown(&state, name, pool), 0)));
    Ok(Answer::read(state.revision(), body))
}

/// One pool.
#[utoipa::path(get, path = "/v1/pools/{name}", tag = "Pools",
    params(("name" = String, Path, description = "The pool")), responses((status = 200, body = Pool)))]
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
    Ok(Answer::read(state.revision(), shown(&state, &name, pool)))
}

/// Creates a pool (201), or replaces its configuration as a whole (200). It also ends the pool's back-off.
#[utoipa::path(put, path = "/v1/pools/{name}", tag = "Pools", request_body = PoolSpec,
    params(("name" = String, Path, description = "The pool")),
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
    if let Some(unknown) = request.queues.iter().find(|queue| !app.state().queues().contains_key(*queue)) {
        return Err(Refusal::invalid("queues", format!("the queue `{unknown}` does not exist")));
    }
    let config = Arc::new(config(request)?);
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
        return Err(crate::http::app::unexpected(&written.reply));
    };
    let body = shown(&app.state(), &name, &pool::Pool::new(config));
    Ok(Answer::written(written.revision, written.replayed, body).created(created))
}

/// Deletes a pool. Its workers take no new slots, and each ends when its last slot has ended.
#[utoipa::path(delete, path = "/v1/pools/{name}", tag = "Pools",
    params(("name" = String, Path, description = "The pool")), responses((status = 200, body = PoolDeleted)))]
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

pub(super) const PAUSED: &str = "the pools come from a backup and are paused; run `slotkeeper pools resume` once \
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
    let mut resumed = PoolsResumed { pools: Vec::new(), revision: app.services.replica.revision() };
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

/// Forgets a stopping worker that its provider cannot end. If the provider lists it later, it is ended as an
/// orphan.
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
    params(("id" = String, Path, description = "The TaskManager")),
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

#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the range is checked")]
pub(crate) fn config(spec: PoolSpec) -> Result<PoolConfig, Refusal> {
    if !(0.0..=COST_PER_HOUR_MAX).contains(&spec.cost_per_hour) {
        return Err(Refusal::invalid("cost_per_hour", format!("it is 0 to {COST_PER_HOUR_MAX}")));
    }
    let step =
        |step: &ThresholdStep| pool::ThresholdStep { start_at: step.start_at, stop_below: step.stop_below };
    Ok(PoolConfig {
        provider: spec.provider,
        template: Arc::new(template(spec.template, spec.queues)?),
        min: spec.min,
        max: spec.max,
        spare: spec.spare,
        idle_timeout_ms: spec.idle_timeout.map_or(IDLE_TIMEOUT_MS, |timeout| timeout.ms),
        start_timeout_ms: spec.start_timeout.map_or(START_TIMEOUT_MS, |timeout| timeout.ms),
        cost_micros: (spec.cost_per_hour * 1e6).round() as u64,
        thresholds: spec.thresholds.map(|given| pool::Thresholds {
            steps: given.steps.iter().map(step).collect(),
            wait_max_ms: given.wait_max.map_or(WAIT_MAX_MS, |wait| wait.ms),
        }),
    })
}

fn template(given: WorkerTemplate, queues: Vec<domain::QueueName>) -> Result<Template, Refusal> {
    let slots = given.slots.unwrap_or(1);
    convert::check_range("template.slots", slots, 1..=limits::SLOTS_PER_TASK_MANAGER_MAX)?;
    convert::check_labels("template.labels", &given.labels)?;
    // Workers get their labels as one list in a variable.
    if let Some((key, _)) =
        given.labels.iter().find(|(_, value)| value.trim() != *value || value.contains([',', '=', '"', '\'']))
    {
        let problem = "a template's label has no comma, `=` or quote, and no space at its ends";
        return Err(Refusal::invalid(format!("template.labels.{key}"), problem));
    }
    let total =
        given.total_profile.map(|total| convert::profile("template.total_profile", &total)).transpose()?;
    let offer = match total.filter(|total| !total.is_zero()) {
        None => Offer::Static { slots, slot_profile: domain::ResourceProfile::default() },
        Some(total) => Offer::Dynamic { slot_profile: total.divided_by(slots.into()), total },
    };
    if matches!(&offer, Offer::Dynamic { slot_profile, .. } if slot_profile.is_zero()) {
        return Err(Refusal::invalid("template.slots", "`total_profile` is too small for so many slots"));
    }
    let devices = crate::http::request::devices::offered("template.devices", given.devices)?;
    Ok(Template {
        offer,
        slots,
        labels: given.labels,
        devices,
        queues: convert::kept_queues("queues", queues)?,
    })
}

#[allow(clippy::cast_precision_loss, reason = "a price has at most 13 digits")]
fn shown(state: &domain::State, name: &PoolName, pool: &pool::Pool) -> Pool {
    let (config, mut workers) = (&pool.config, WorkerCounts::default());
    for (_, worker) in state.pools().workers_of(name) {
        *match worker.phase {
            WorkerPhase::Requested => &mut workers.requested,
            WorkerPhase::Starting => &mut workers.starting,
            WorkerPhase::Running => &mut workers.running,
            WorkerPhase::Stopping => &mut workers.stopping,
        } += 1;
    }
    let total_profile = match &config.template.offer {
        Offer::Dynamic { total, .. } => Some(Profile::from(total)),
        Offer::Static { .. } => None,
    };
    let step =
        |step: &pool::ThresholdStep| ThresholdStep { start_at: step.start_at, stop_below: step.stop_below };
    Pool {
        name: name.clone(),
        provider: config.provider.clone(),
        template: PoolTemplate {
            slots: config.template.slots,
            total_profile,
            labels: config.template.labels.clone(),
            devices: config
                .template
                .devices
                .iter()
                .map(|device| Device::new(device.kind.clone(), device.id.clone()))
                .collect(),
        },
        queues: config.template.queues.iter().cloned().collect(),
        min: config.min,
        max: config.max,
        spare: config.spare,
        idle_timeout: DurationText { ms: config.idle_timeout_ms },
        start_timeout: DurationText { ms: config.start_timeout_ms },
        cost_per_hour: config.cost_micros as f64 / 1e6,
        thresholds: config.thresholds.as_ref().map(|stored| Thresholds {
            steps: stored.steps.iter().map(step).collect(),
            wait_max: Some(DurationText { ms: stored.wait_max_ms }),
        }),
        workers,
        last_failure: pool
            .last_failure
            .as_ref()
            .map(|(at, cause)| PoolFailure { at: render::timestamp(*at), cause: cause.to_string() }),
        retry_at: (pool.failures > 0 && !pool.is_paused()).then(|| render::timestamp(pool.retry_at)),
        deleting: pool.is_deleted,
        paused: state.pools().are_paused(),
    }
}
