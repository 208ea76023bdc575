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
    /// The slots among `slots_total` that jobs hold.
    pub slots_allocated: u64,
    /// Running jobs.
    pub jobs: u64,
    /// Finished jobs that are still listed.
    pub jobs_finished: u64,
    /// Requirements that lack slots.
    pub pending_requirements: u64,
    /// Slots that requirements lack.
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
    /// `jobs` without `batches_ended`.
    #[serde(default)]
    pub jobs_active: u64,
    /// The empty slots of TaskManagers that take no new work.
    #[serde(default)]
    pub slots_unavailable: u64,
}

/// A condition that needs an operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Alarm {
    /// The kind of alarm, for example `mass_loss`, `disk_full` or `member_unreachable`.
    pub code: String,
    /// The problem and its remedy, in words.
    pub detail: String,
}
