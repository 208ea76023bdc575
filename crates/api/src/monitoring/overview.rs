//! JSON types for the cluster overview.

use serde::{Deserialize, Serialize};
use slotkeeper_state::ids::Revision;
use utoipa::ToSchema;

/// TaskManagers by state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TaskManagerCounts {
    /// All that are known, lost ones included.
    pub total: u64,
    /// Taking new slots.
    pub active: u64,
    /// Taking no new slots.
    pub cordoned: u64,
    /// Waiting for their allocations to end.
    pub draining: u64,
    /// Empty after a drain.
    pub drained: u64,
    /// With an expired lease.
    pub lost: u64,
}

/// Counts over the whole state at one revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Overview {
    /// TaskManagers by state.
    pub task_managers: TaskManagerCounts,
    /// Slots of TaskManagers that are not lost.
    pub slots_total: u64,
    /// The free slots among `slots_total` that a request can get.
    pub slots_free: u64,
    /// The slots that jobs hold, including those that they keep on a lost TaskManager.
    pub slots_allocated: u64,
    /// Jobs that are neither deleted nor expired, including those whose work has ended.
    pub jobs: u64,
    /// Finished jobs that are still listed.
    pub jobs_finished: u64,
    /// Requirements that lack slots.
    pub pending_requirements: u64,
    /// Slots that requirements, batches and waiting requests lack.
    pub pending_slots: u64,
    /// Queues.
    pub queues: u64,
    /// The revision that was counted.
    #[schema(value_type = u64)]
    pub revision: Revision,
    /// The alarms of all members. With `consistency=stale`, a follower has only its own.
    #[serde(default)]
    pub alarms: Vec<Alarm>,
    /// Those of `jobs` whose batch has ended.
    #[serde(default)]
    pub batches_ended: u64,
    /// Those of `batches_ended` that have failed.
    #[serde(default)]
    pub batches_failed: u64,
    /// Those of `jobs` that have not ended. They include the waiting ones.
    #[serde(default)]
    pub jobs_active: u64,
    /// The slots among `slots_total` that are neither held nor free. They are stuck, or their TaskManager
    /// takes no new work, or one job has their TaskManager to itself.
    #[serde(default)]
    pub slots_unavailable: u64,
    /// Jobs that lack slots.
    #[serde(default)]
    pub jobs_waiting: u64,
    /// Jobs that have ended and are still listed: finished ones, and those whose batch or `run` has ended.
    #[serde(default)]
    pub jobs_ended: u64,
}

/// A condition that needs an operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Alarm {
    /// The kind of alarm, for example `mass_loss`, `disk_full` or `member_unreachable`.
    pub code: String,
    /// The problem and its remedy, in words.
    pub detail: String,
}
