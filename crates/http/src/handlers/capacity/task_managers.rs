//! `/v1/task-managers`: registration, status, removal, cordon and drain.

use axum::extract::State;
use slotkeeper_api::Page;
use slotkeeper_api::capacity::resources::Profile;
use slotkeeper_api::capacity::task_managers::KeptCordon;
use slotkeeper_api::capacity::task_managers::{
    Drain, RegisterTaskManager, TaskManager, TaskManagerChanged, TaskManagerRegistered, TaskManagerState,
};
use slotkeeper_api::capacity::task_managers::{StuckSlot, TaskManagerHealth};
use slotkeeper_api::convert;
use slotkeeper_api::framework::constraints::{Constraint, LabelOperator, selector};
use slotkeeper_api::render;
use slotkeeper_leader::Intent;
use slotkeeper_state::Health;
use slotkeeper_state::figures::SlotCounts;
use slotkeeper_state::{Command, Condition, Epoch, Generation, Name, Rejection, Reply, TaskManagerId};

use crate::App;
use crate::access::Actor;
use crate::request::extract::{JsonBody, Key, NoBody, Nothing, PathParameters, QueryParameters};
use crate::request::pagination::PageOf;
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;

routes! {
    register_task_manager: Leader, Register;
    list_task_managers: Read, Fleet;
    get_task_manager: Read, Worker;
    delete_task_manager: Leader, Worker;
    cordon_task_manager: Leader, Fleet;
    uncordon_task_manager: Leader, Fleet;
    drain_task_manager: Leader, Fleet;
    list_kept_cordons: Read, Fleet;
}

/// Registers a TaskManager.
///
/// 201 for a new registration, 200 for the same session again. The same id with another session is a restart:
/// the epoch grows, and what it held is released unless it `resumes` that. While work with `keep_for` and
/// without `replace` may still run, only a process that resumes the registered session is accepted.
#[utoipa::path(post, path = "/v1/task-managers", tag = "TaskManagers", request_body = RegisterTaskManager,
    responses((status = 201, body = TaskManagerRegistered), (status = 200, body = TaskManagerRegistered)))]
pub(crate) async fn register_task_manager(
    State(app): State<App>,
    Key(key): Key,
    JsonBody(request): JsonBody<RegisterTaskManager>,
) -> Result<Answer<TaskManagerRegistered>, Refusal> {
    let task_manager_id = request.task_manager_id.clone();
    let written = app.submit(key, Intent::Command(convert::registration(request)?)).await?;
    let Reply::TaskManagerRegistered { created, epoch, generation, allocations } = written.reply else {
        return Err(crate::app::unexpected(&written.reply));
    };

    let state = app.state();
    let body = TaskManagerRegistered {
        task_manager_id,
        epoch,
        heartbeat_interval_ms: state.settings().heartbeat_interval_ms,
        heartbeat_timeout_ms: state.settings().heartbeat_timeout_ms,
        generation: before(generation),
        allocations: render::assignments(&state, &allocations),
    };
    drop(state);

    Ok(Answer::written(written.revision, written.replayed, body).created(created))
}

/// The previous generation. A registration lists its allocations in mid-round, and later grants of that round
/// share its generation. Reporting the previous one makes the first heartbeat or poll fetch the full list.
fn before(generation: Generation) -> Generation {
    Generation(generation.0.saturating_sub(1))
}

/// Lists TaskManagers, lost ones included as long as they are remembered.
#[utoipa::path(get, path = "/v1/task-managers", tag = "TaskManagers", params(
        ("state" = Option<TaskManagerState>, Query, description = "Only in this state"),
        ("label" = Option<String>, Query, description = "A selector such as `zone=a`, `zone in (a,b)` or `gpu`; may come several times, all must hold"),
        ("limit" = Option<u32>, Query, description = "Items of a page, 1 to 1000, default 100"),
        ("cursor" = Option<String>, Query, description = "`next_cursor` of the page before")),
    responses((status = 200, body = Page<TaskManager>)))]
pub(crate) async fn list_task_managers(
    State(app): State<App>,
    actor: Actor,
    mut query: QueryParameters,
) -> Result<Answer<Page<TaskManager>>, Refusal> {
    let page = PageOf::<TaskManagerId>::take(&mut query)?;
    let wanted = query.take_with("state", state_named)?;
    let labels =
        query.take_all("label").iter().map(|text| label_filter(text)).collect::<Result<Vec<_>, _>>()?;
    query.finish()?;

    let state = app.state();
    let mut body = page.fill(state.task_managers().range(page.range()), |id, task_manager| {
        let in_state =
            wanted.is_none_or(|wanted| render::task_manager_state(task_manager.condition) == wanted);
        let is_listed = in_state
            && labels.iter().flatten().all(|condition| condition.admits_labels(&task_manager.labels));
        is_listed.then(|| (shown_to(&state, &actor, id, task_manager), task_manager.slots.len()))
    });
    let revision = state.revision();

    // `tell_heartbeat` must not run under the state lock.
    drop(state);
    body.items.iter_mut().for_each(|item| tell_heartbeat(&app, item));
    Ok(Answer::read(revision, body))
}

/// Lists the cordons and drains of TaskManagers that are not registered now. Each returns in that state.
#[utoipa::path(get, path = "/v1/cordons", tag = "TaskManagers",
    params(
        ("limit" = Option<u32>, Query, description = "Items of a page, 1 to 1000, default 100"),
        ("cursor" = Option<String>, Query, description = "`next_cursor` of the page before")),
    responses((status = 200, body = Page<KeptCordon>)))]
pub(crate) async fn list_kept_cordons(
    State(app): State<App>,
    mut query: QueryParameters,
) -> Result<Answer<Page<KeptCordon>>, Refusal> {
    let page = PageOf::<TaskManagerId>::take(&mut query)?;
    query.finish()?;
    let state = app.state();
    let body = page.fill(state.kept_cordons().by_id().range(page.range()), |id, kept| {
        let shown = KeptCordon {
            task_manager_id: (*id).clone(),
            state: render::task_manager_state(kept.condition),
            absent_since: render::timestamp(kept.absent_since),
        };
        Some((shown, 0))
    });
    Ok(Answer::read(state.revision(), body))
}

fn state_named(text: &str) -> Result<TaskManagerState, String> {
    let named = TaskManagerState::ALL.into_iter().find(|state| state.as_str() == text);
    named.ok_or_else(|| "it is active, cordoned, draining, drained or lost".to_owned())
}

fn label_filter(text: &str) -> Result<Vec<slotkeeper_state::Constraint>, Refusal> {
    // A value may have characters that a selector lacks, unless it could be a list.
    let literal = || {
        let (key, value) = text.split_once('=').filter(|(_, value)| !value.contains(','))?;
        Some(vec![Constraint::Label {
            label: Name::new(key).ok()?,
            op: LabelOperator::Equal,
            values: vec![value.to_owned()],
        }])
    };
    let conditions = selector::parse(text).or_else(|problem| literal().ok_or(problem));
    let conditions = conditions.map_err(|problem| Refusal::invalid("label", problem))?;
    convert::check_count("label", conditions.len(), slotkeeper_state::limits::CONSTRAINTS_MAX)?;
    Ok(conditions.into_iter().map(convert::constraint).collect())
}

/// One TaskManager.
#[utoipa::path(get, path = "/v1/task-managers/{id}", tag = "TaskManagers",
    responses((status = 200, body = TaskManager)))]
pub(crate) async fn get_task_manager(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    query: QueryParameters,
) -> Result<Answer<TaskManager>, Refusal> {
    query.finish()?;
    let id: TaskManagerId = path.get("id")?;

    let state = app.state();
    let known = state.task_managers().get(&id);
    let task_manager = known.ok_or_else(|| Refusal::from(&Rejection::UnknownTaskManager(id.clone())))?;
    let revision = state.revision();
    let mut body = shown_to(&state, &actor, &id, task_manager);

    // `tell_heartbeat` must not run under the state lock.
    drop(state);
    tell_heartbeat(&app, &mut body);
    Ok(Answer::read(revision, body))
}

/// Sets the age of the last heartbeat. It locks the leases, so the caller must not hold the state lock: the
/// leader locks the leases first and the state second.
fn tell_heartbeat(app: &App, shown: &mut TaskManager) {
    shown.last_heartbeat_ago_ms = app.services.leader.last_heartbeat_ago_ms(&shown.task_manager_id);

    // Work is still stopping if the agent has reported it, and its allocation has ended.
    let mut stopping: std::collections::BTreeSet<_> =
        app.services.leader.last_reported(&shown.task_manager_id).into_iter().collect();
    for allocation in &shown.allocations {
        stopping.remove(&allocation.allocation_id);
    }
    shown.slots_stopping = stopping.len() as u64;
}

fn shown_to(
    state: &slotkeeper_state::State,
    actor: &Actor,
    id: &TaskManagerId,
    task_manager: &slotkeeper_state::TaskManager,
) -> TaskManager {
    let mut task_manager = shown(state, id, task_manager);
    for slot in &mut task_manager.allocations {
        actor.hide_private(state, &slot.job_id, slot.launch.as_mut());
    }
    task_manager
}

/// The API form of a TaskManager, without its last heartbeat.
fn shown(
    state: &slotkeeper_state::State,
    id: &TaskManagerId,
    task_manager: &slotkeeper_state::TaskManager,
) -> TaskManager {
    let drain_deadline = match task_manager.condition {
        Condition::Draining { deadline } => deadline.map(render::timestamp),
        _ => None,
    };
    let lost_since = match task_manager.condition {
        Condition::Lost { since } => Some(render::timestamp(since)),
        _ => None,
    };

    let counts = SlotCounts::for_task_manager(task_manager);
    let status = &task_manager.status;
    let (health, held_back_until) = match status.health {
        Health::Healthy => (TaskManagerHealth::Healthy, None),
        Health::Suspect => (TaskManagerHealth::Suspect, None),
        // This value is a `Flapping` without an end, so it must be matched first.
        Health::UNHEALTHY => (TaskManagerHealth::Unhealthy, None),
        Health::Flapping { until } => (TaskManagerHealth::Flapping, Some(render::timestamp(until))),
    };

    let stuck = status.stuck.iter().map(|(index, slot)| StuckSlot {
        allocation_id: slot.allocation,
        slot_index: *index,
        profile: Profile::from(&slot.profile),
        detail: slot.detail.to_string(),
        devices: render::device_shares(&slot.devices),
    });

    TaskManager {
        health,
        held_back_until,
        slots_stopping: 0,
        stuck_slots: stuck.collect(),
        queues: status.capabilities.iter().flat_map(|own| own.kept_for.machine.iter().cloned()).collect(),
        pool_queues: status.capabilities.iter().flat_map(|own| own.kept_for.pool.iter().cloned()).collect(),
        launcher_queues: (status.capabilities.iter().flat_map(|own| &own.kept_for.launchers))
            .map(|(name, queues)| (name.clone(), queues.iter().cloned().collect()))
            .collect(),
        launchers: status
            .capabilities
            .iter()
            .flat_map(|capabilities| capabilities.launchers.iter().cloned())
            .collect(),
        enforces_limits: status.capabilities.as_ref().and_then(|capabilities| capabilities.enforces_limits),
        exclusive_to: status.owner.clone(),
        devices: render::devices(status),
        task_manager_id: id.clone(),
        session_id: task_manager.session.clone(),
        epoch: task_manager.epoch,
        generation: task_manager.generation,
        address: task_manager.address.to_string(),
        state: render::task_manager_state(task_manager.condition),
        drain_deadline,
        lost_since,
        slots_total: counts.total,
        slots_free: counts.free,
        slots_unavailable: counts.unavailable,
        pool: state.pools().workers().get(id).map(|worker| worker.pool.clone()),
        total_profile: Profile::from(&task_manager.offer.total().unwrap_or_default()),
        free_profile: Profile::from(&task_manager.free),
        slot_profile: Profile::from(task_manager.offer.slot_profile()),
        labels: task_manager.labels.clone(),
        allocations: render::allocations(&state.assigned(id)),
        last_heartbeat_ago_ms: None,
        registered_at: render::timestamp(task_manager.registered_at),
        problem: state.machine_health(id).and_then(|health| render::machine_problem(id, health)),
    }
}

/// Deregisters a TaskManager. What it held is released with reason `task_manager_left`.
///
/// A TaskManager that leaves names its `epoch`, so that it never deregisters a successor of the same id. Any
/// epoch but the current one gets 409 `stale_epoch`. Without `epoch`, the current registration is removed.
#[utoipa::path(delete, path = "/v1/task-managers/{id}", tag = "TaskManagers",
    params(("epoch" = Option<u64>, Query, description = "Only this registration")),
    responses((status = 200, body = TaskManagerChanged)))]
pub(crate) async fn delete_task_manager(
    State(app): State<App>,
    path: PathParameters,
    mut query: QueryParameters,
    Key(key): Key,
    _body: NoBody,
) -> Result<Answer<TaskManagerChanged>, Refusal> {
    let id: TaskManagerId = path.get("id")?;
    let epoch = query.take::<u64>("epoch")?.map(Epoch);
    query.finish()?;
    let command = match epoch {
        Some(epoch) => Command::LeaveTaskManager { id: id.clone(), epoch },
        None => Command::DeregisterTaskManager { id: id.clone() },
    };
    change(&app, key, id, command).await
}

/// Stops new grants on a TaskManager and keeps its allocations.
#[utoipa::path(post, path = "/v1/task-managers/{id}/cordon", tag = "TaskManagers",
    responses((status = 200, body = TaskManagerChanged)))]
pub(crate) async fn cordon_task_manager(
    State(app): State<App>,
    path: PathParameters,
    Key(key): Key,
    JsonBody(Nothing {}): JsonBody<Nothing>,
) -> Result<Answer<TaskManagerChanged>, Refusal> {
    let id: TaskManagerId = path.get("id")?;
    change(&app, key, id.clone(), Command::Cordon { id }).await
}

/// Allows new grants on a TaskManager again. Also ends a drain or a quarantine, and drops the kept cordon of
/// an absent TaskManager.
#[utoipa::path(post, path = "/v1/task-managers/{id}/uncordon", tag = "TaskManagers",
    responses((status = 200, body = TaskManagerChanged)))]
pub(crate) async fn uncordon_task_manager(
    State(app): State<App>,
    path: PathParameters,
    Key(key): Key,
    JsonBody(Nothing {}): JsonBody<Nothing>,
) -> Result<Answer<TaskManagerChanged>, Refusal> {
    let id: TaskManagerId = path.get("id")?;
    change(&app, key, id.clone(), Command::Uncordon { id }).await
}

/// Stops new grants on a TaskManager and lets its allocations end, at the latest at the deadline.
#[utoipa::path(post, path = "/v1/task-managers/{id}/drain", tag = "TaskManagers", request_body = Drain,
    responses((status = 200, body = TaskManagerChanged)))]
pub(crate) async fn drain_task_manager(
    State(app): State<App>,
    path: PathParameters,
    Key(key): Key,
    JsonBody(request): JsonBody<Drain>,
) -> Result<Answer<TaskManagerChanged>, Refusal> {
    let id: TaskManagerId = path.get("id")?;
    let deadline_ms = request.deadline.map(|deadline| deadline.ms);
    change(&app, key, id.clone(), Command::Drain { id, deadline_ms }).await
}

async fn change(
    app: &App,
    key: Option<slotkeeper_state::RequestKey>,
    task_manager_id: TaskManagerId,
    command: Command,
) -> Result<Answer<TaskManagerChanged>, Refusal> {
    let written = app.submit(key, Intent::Command(command)).await?;
    let body = TaskManagerChanged { task_manager_id, revision: written.revision };
    Ok(Answer::written(written.revision, written.replayed, body))
}
