//! The read paths of Flink's REST API, with its field names and units, for tools that were written for Flink.
//!
//! Fields that only a JVM has are zero, or -1 for ports.

use axum::extract::State;
use serde_json::{Value, json};
use slotkeeper_state::figures::SlotCounts;
use slotkeeper_state::{JobEnd, JobPhase, Rejection, ResourceProfile, TaskManager, TaskManagerId};

use crate::App;
use crate::handlers::monitoring::overview::overview;
use crate::request::extract::PathParameters;
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;

routes! {
    flink_overview: Read, Fleet;
    flink_task_managers: Read, Fleet;
    flink_task_manager: Read, Fleet;
}

const JVM_METRICS: &str = "
    heapUsed heapCommitted heapMax nonHeapUsed nonHeapCommitted nonHeapMax directCount directUsed
    directMax mappedCount mappedUsed mappedMax nettyShuffleMemorySegmentsAvailable
    nettyShuffleMemorySegmentsUsed nettyShuffleMemorySegmentsTotal nettyShuffleMemoryAvailable
    nettyShuffleMemoryUsed nettyShuffleMemoryTotal";

/// Flink's cluster overview. A job whose lease ran out counts as failed, and any other ended one as finished.
#[utoipa::path(get, path = "/overview", tag = "Flink", responses((status = 200, body = Object)))]
pub(crate) async fn flink_overview(State(app): State<App>) -> Answer<Value> {
    let state = app.state();
    let counts = overview(&state, &app.work_figures(&state));
    let has_failed = |phase| matches!(phase, JobPhase::Finished { reason: JobEnd::LeaseExpired, .. });
    let failed = state.jobs().values().filter(|job| has_failed(job.phase)).count() as u64;
    let body = json!({
        "taskmanagers": counts.task_managers.total - counts.task_managers.lost,
        "slots-total": counts.slots_total,
        "slots-available": counts.slots_free,
        "jobs-running": counts.jobs_active,
        "jobs-finished": counts.jobs_ended - failed,
        "jobs-cancelled": 0,
        "jobs-failed": failed,
        "flink-version": concat!("slotkeeper-", env!("CARGO_PKG_VERSION")),
        "flink-commit": "",
    });
    Answer::read(state.revision(), body)
}

/// Flink's list of TaskManagers. It has no pages, and leaves out lost ones.
#[utoipa::path(get, path = "/taskmanagers", tag = "Flink", responses((status = 200, body = Object)))]
pub(crate) async fn flink_task_managers(State(app): State<App>) -> Answer<Value> {
    // A copy, so that a large fleet is rendered outside the lock.
    let state = app.state().without_indexes();
    let living = state.task_managers().iter().filter(|(_, task_manager)| !task_manager.is_lost());
    let all: Vec<_> = living.map(|(id, task_manager)| shown(&app, id, task_manager)).collect();
    Answer::read(state.revision(), json!({ "taskmanagers": all }))
}

/// Flink's details of one TaskManager.
#[utoipa::path(get, path = "/taskmanagers/{id}", tag = "Flink",
    responses((status = 200, body = Object)))]
pub(crate) async fn flink_task_manager(
    State(app): State<App>,
    path: PathParameters,
) -> Result<Answer<Value>, Refusal> {
    let id: TaskManagerId = path.get("id")?;
    let state = app.state().without_indexes();
    let known = state.task_managers().get(&id).filter(|task_manager| !task_manager.is_lost());
    let task_manager = known.ok_or_else(|| Refusal::from(&Rejection::UnknownTaskManager(id.clone())))?;
    let mut body = shown(&app, &id, task_manager);
    let slot = |grant: slotkeeper_state::Grant| json!({ "jobId": grant.job, "assignedTasks": 1, "resource": resource(&grant.profile) });
    body["allocatedSlots"] = state.assigned(&id).into_iter().map(slot).collect();
    let zeros = JVM_METRICS.split_whitespace().map(|name| (name, json!(0)));
    body["metrics"] = zeros.chain([("garbageCollectors", json!([]))]).collect();
    Ok(Answer::read(state.revision(), body))
}

fn shown(app: &App, id: &TaskManagerId, task_manager: &TaskManager) -> Value {
    let counts = SlotCounts::for_task_manager(task_manager);
    let total = task_manager.offer.total().unwrap_or_default();
    let memory = total.plain().into_iter().skip(1).fold(0, u64::saturating_add);
    let heard_ago_ms = app.services.leader.last_heartbeat_ago_ms(id);
    // Despite its name, Flink's field holds the time of the last heartbeat.
    let heard_at = heard_ago_ms
        .map_or(task_manager.registered_at.0, |ago| app.services.clock.wall_ms().saturating_sub(ago));
    json!({
        "id": id,
        "path": task_manager.address,
        "dataPort": -1,
        "jmxPort": -1,
        "timeSinceLastHeartbeat": heard_at,
        "slotsNumber": counts.total,
        "freeSlots": counts.free,
        "assignedTasks": task_manager.slots.len(),
        "totalResource": resource(&total),
        "freeResource": resource(&task_manager.free),
        "hardware": {
            "cpuCores": total.cpu_millis.div_ceil(1_000),
            "physicalMemory": memory,
            "freeMemory": total.task_heap_bytes,
            "managedMemory": total.managed_bytes,
        },
        "memoryConfiguration": {
            "frameworkHeap": 0,
            "taskHeap": total.task_heap_bytes,
            "frameworkOffHeap": 0,
            "taskOffHeap": total.task_off_heap_bytes,
            "networkMemory": total.network_bytes,
            "managedMemory": total.managed_bytes,
            "jvmMetaspace": 0,
            "jvmOverhead": 0,
            "totalFlinkMemory": memory,
            "totalProcessMemory": memory,
        },
    })
}

/// Memory is in MiB here.
fn resource(profile: &ResourceProfile) -> Value {
    json!({
        "cpuCores": profile.cpu_millis as f64 / 1_000.0,
        "taskHeapMemory": profile.task_heap_bytes >> 20,
        "taskOffHeapMemory": profile.task_off_heap_bytes >> 20,
        "managedMemory": profile.managed_bytes >> 20,
        "networkMemory": profile.network_bytes >> 20,
        "extendedResources": profile.extended(),
    })
}
