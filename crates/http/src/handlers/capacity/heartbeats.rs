//! Endpoints for running TaskManagers: heartbeats and confirmations.

use std::sync::Arc;

use axum::extract::State;
use slotkeeper_api::capacity::task_managers::{
    Confirmed, FailedAllocation, FailureCause, Heartbeat, HeartbeatAnswer, StatusReport,
};
use slotkeeper_api::capacity::task_managers::{ExitedAllocation, StuckSlots, TaskManagerChanged};
use slotkeeper_api::convert;
use slotkeeper_api::render;
use slotkeeper_api::workload::launch::Exit;
use slotkeeper_leader::Intent;
use slotkeeper_raft::Fitness;
use slotkeeper_state::{Command, FailedWork, Reply, TaskManagerId, limits};

use crate::App;
use crate::request::extract::{JsonBody, Key, PathParameters, QueryParameters};
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;

routes! {
    heartbeat_task_manager: Leader, Worker;
    confirm_allocations: Leader, Worker;
    put_stuck_slots: Leader, Worker;
}

/// Renews a TaskManager's lease.
///
/// Answered only by a leader that has proved its leadership after the heartbeat arrived. 404
/// `unknown_task_manager` or 409 `stale_epoch`: register again. If `held` lists more than the TaskManager
/// should hold, the response has the full list. A confirmed allocation that two heartbeats in a row omit from
/// `held` is released with reason `not_held`. If it served a requirement, it is placed elsewhere.
#[utoipa::path(post, path = "/v1/task-managers/{id}/heartbeat", tag = "TaskManagers", request_body = Heartbeat,
    params(("omit_allocations" = Option<bool>, Query, description = "Leave the list out. The new deadline then counts only once the TaskManager has the list of the answer's generation")),
    responses((status = 200, body = HeartbeatAnswer)))]
pub(crate) async fn heartbeat_task_manager(
    State(app): State<App>,
    path: PathParameters,
    mut query: QueryParameters,
    JsonBody(request): JsonBody<Heartbeat>,
) -> Result<Answer<HeartbeatAnswer>, Refusal> {
    let id: TaskManagerId = path.get("id")?;
    let omits_allocations = query.take("omit_allocations")?.unwrap_or(false);
    query.finish()?;
    renew_lease(&app, id, request, omits_allocations).await
}

/// The fast path calls this directly.
pub(crate) async fn renew_lease(
    app: &App,
    id: TaskManagerId,
    request: Heartbeat,
    omits_allocations: bool,
) -> Result<Answer<HeartbeatAnswer>, Refusal> {
    let is_idle = request.held.as_ref().is_some_and(Vec::is_empty);
    let held_count = request.held.as_ref().map_or(0, Vec::len);
    convert::check_count("held", held_count, limits::ALLOCATIONS_PER_REQUEST_MAX)?;

    let heartbeat = slotkeeper_leader::Heartbeat {
        id,
        epoch: request.epoch,
        generation: request.generation,
        held: request.held.map(|held| held.into_iter().collect()),
    };
    let answer = app.services.leader.heartbeat(heartbeat).await?;

    let grants = if omits_allocations { None } else { answer.allocations.as_deref() };
    let body = HeartbeatAnswer {
        generation: answer.generation,
        deadline_ms: answer.deadline_ms,
        allocations: grants.map(|grants| render::assignments(&app.state(), grants)),
        interval_ms: Some(interval_ms(app, answer.deadline_ms, is_idle)),
        servers: Some(crate::handlers::cluster::status::api_addresses(app).join(",")),
        jobs_version: Some(app.long_polls.jobs_version()),
    };
    Ok(Answer::read(answer.revision, body))
}

/// The setting, or longer for an idle TaskManager, a large fleet or an overloaded leader. Three heartbeats
/// still fit into a lease.
fn interval_ms(app: &App, lease_ms: u64, is_idle: bool) -> u64 {
    let is_overloaded = app.fitness().is_some_and(Fitness::is_overloaded);
    let state = app.state();
    let setting_ms = state.settings().heartbeat_interval_ms;
    let usual_ms = match (is_overloaded, is_idle) {
        // A drain ends only with a heartbeat, so a long lease must not make the interval minutes long.
        (true, _) => setting_ms * 10,
        // An idle TaskManager has no work to freeze. The mass-loss guard allows for half an interval more.
        (false, true) => setting_ms * 3 / 2,
        (false, false) => setting_ms,
    };

    // One millisecond for each TaskManager makes a thousand heartbeats a second.
    let for_fleet_ms = u64::from(state.indexes().capacity().task_managers());
    usual_ms.max(for_fleet_ms).min(lease_ms / 3)
}

/// Reports which allocations a TaskManager has started and which have failed.
///
/// A failed allocation is released with reason `start_failed`. If it served a requirement, it is placed
/// elsewhere. Otherwise the job must request it again, and placement avoids this TaskManager for a while.
#[utoipa::path(post, path = "/v1/task-managers/{id}/confirm", tag = "TaskManagers", request_body = StatusReport,
    responses((status = 200, body = Confirmed)))]
pub(crate) async fn confirm_allocations(
    State(app): State<App>,
    path: PathParameters,
    Key(key): Key,
    JsonBody(request): JsonBody<StatusReport>,
) -> Result<Answer<Confirmed>, Refusal> {
    let id: TaskManagerId = path.get("id")?;
    let reported_count = request.allocation_ids.len() + request.failed.len() + request.exited.len();
    convert::check_count("allocation_ids", reported_count, limits::ALLOCATIONS_PER_REQUEST_MAX)?;
    convert::check_count("ends", request.ends.len(), limits::ALLOCATIONS_PER_REQUEST_MAX)?;

    let command = Command::Report {
        id,
        epoch: request.epoch,
        started: request.allocation_ids,
        failed: request.failed.into_iter().map(failed_work).collect(),
        exited: request.exited.into_iter().map(exited_work).collect(),
        ends: request.ends.into_iter().map(convert::process_end).collect(),
    };
    let written = app.submit(key, Intent::Command(command)).await?;
    let Reply::Confirmed { active, failed, unknown } = written.reply else {
        return Err(crate::app::unexpected(&written.reply));
    };
    let revision = written.revision;
    Ok(Answer::written(revision, written.replayed, Confirmed { active, failed, unknown, revision }))
}

fn failed_work(failed: FailedAllocation) -> FailedWork {
    let cause = match failed.cause {
        FailureCause::StartFailed => slotkeeper_state::FailureCause::StartFailed,
        FailureCause::LeaseExpired => slotkeeper_state::FailureCause::LeaseExpired,
        FailureCause::Leaving => slotkeeper_state::FailureCause::Leaving,
    };
    FailedWork { allocation: failed.allocation_id, cause, detail: Arc::from(failed.reason) }
}

fn exited_work(
    ExitedAllocation { allocation_id, exit }: ExitedAllocation,
) -> (slotkeeper_state::AllocationId, slotkeeper_state::Exit) {
    let Exit { code, signal, out_of_memory, stderr_tail } = exit;
    (allocation_id, slotkeeper_state::Exit { code, signal, out_of_memory, stderr_tail })
}

/// A TaskManager lists the slots whose work it could not stop.
///
/// Their indexes and resources are not granted until a later list leaves them out. Unconfirmed grants that
/// need them end.
#[utoipa::path(put, path = "/v1/task-managers/{id}/stuck-slots", tag = "TaskManagers", request_body = StuckSlots,
    responses((status = 200, body = TaskManagerChanged)))]
pub(crate) async fn put_stuck_slots(
    State(app): State<App>,
    path: PathParameters,
    Key(key): Key,
    JsonBody(request): JsonBody<StuckSlots>,
) -> Result<Answer<TaskManagerChanged>, Refusal> {
    let id: TaskManagerId = path.get("id")?;
    convert::check_count("slots", request.slots.len(), limits::SLOTS_PER_TASK_MANAGER_MAX as usize)?;

    let mut slots = Vec::new();
    for slot in request.slots {
        let profile = convert::profile("slots.profile", &slot.profile)?;
        let devices = slotkeeper_api::convert::devices::stuck(slot.devices)?;
        let stuck = slotkeeper_state::StuckSlot {
            allocation: slot.allocation_id,
            profile,
            detail: slot.detail.into(),
            devices,
        };
        slots.push((slot.slot_index, stuck));
    }

    let command = Command::ReportStuck { id: id.clone(), epoch: request.epoch, slots };
    let written = app.submit(key, Intent::Command(command)).await?;
    let body = TaskManagerChanged { task_manager_id: id, revision: written.revision };
    Ok(Answer::written(written.revision, written.replayed, body))
}
