//! JSON types for TaskManagers: registration, heartbeats, confirmation, status, cordon and drain.

mod registration;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use slotkeeper_state::ids::{
    AllocationId, Epoch, Generation, Name, Revision, TaskManagerId, TaskManagerSession,
};
use utoipa::ToSchema;

use super::devices::DeviceStatus;
use super::resources::Profile;
use crate::framework::allocations::Allocation;
use crate::objects::object_only;
use crate::tolerant::{self, Fallback};
use crate::units::{DurationText, Timestamp};
use crate::workload::launch::Exit;

/// The longest `wait` of a long poll, in milliseconds.
pub const LONG_POLL_WAIT_MS_MAX: u64 = 60_000;

/// Renews a TaskManager's lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"epoch": 7, "generation": 12, "held": []}))]
pub struct Heartbeat {
    /// The epoch of the registration.
    #[schema(value_type = u64)]
    pub epoch: Epoch,
    /// The version of the allocations that it has seen last.
    #[schema(value_type = u64)]
    pub generation: Generation,
    /// All allocations that occupy its slots, at most 10,000. A confirmed allocation that two heartbeats in a
    /// row omit is released. A heartbeat without this list does not count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Vec<uuid::Uuid>>)]
    pub held: Option<Vec<AllocationId>>,
}

/// The answer to a heartbeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HeartbeatAnswer {
    /// The version of the allocations.
    #[schema(value_type = u64)]
    pub generation: Generation,
    /// How long, counted from sending the heartbeat, the TaskManager may go on without another answer.
    pub deadline_ms: u64,
    /// The allocations that it should hold; missing if the generation is the one that it named and it holds
    /// no more than it should.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allocations: Option<Vec<Allocation>>,
    /// The pause until the next heartbeat. It is longer while `held` is empty, and grows with the fleet and
    /// the leader's load, up to a third of `deadline_ms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub interval_ms: Option<u64>,
    /// The API addresses of the members, separated by commas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub servers: Option<String>,
    /// Changes when a job may have been deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub jobs_version: Option<u64>,
}

/// What a TaskManager should hold.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AssignedAllocations {
    /// The epoch of the registration.
    #[schema(value_type = u64)]
    pub epoch: Epoch,
    /// The version of `allocations`.
    #[schema(value_type = u64)]
    pub generation: Generation,
    /// The allocations that it should hold.
    pub allocations: Vec<Allocation>,
}

/// Why a TaskManager does not run, or no longer runs, what it should.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum FailureCause {
    /// The work did not start. The allocation ends with reason `start_failed`.
    #[default]
    StartFailed,
    /// The TaskManager stopped the work at its lease deadline. The allocation ends with reason
    /// `task_manager_fenced`.
    LeaseExpired,
    /// The TaskManager is leaving. The allocation ends with reason `task_manager_left`.
    Leaving,
}

impl FailureCause {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// A slot whose work does not run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(remote = "Self")]
#[serde(deny_unknown_fields)]
pub struct FailedAllocation {
    /// The allocation's id.
    #[schema(value_type = uuid::Uuid)]
    pub allocation_id: AllocationId,
    /// The error message; cut after 256 bytes.
    pub reason: String,
    /// The kind of failure.
    #[serde(default, skip_serializing_if = "FailureCause::is_default")]
    pub cause: FailureCause,
}

object_only! { FailedAllocation }

/// A TaskManager's report of started, failed and exited work.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Confirm)]
#[non_exhaustive]
pub struct StatusReport {
    /// The epoch of the registration.
    #[schema(value_type = u64)]
    pub epoch: Epoch,
    /// The allocations that run; at most 10,000 together with `failed`.
    #[serde(default)]
    #[schema(value_type = Vec<uuid::Uuid>)]
    pub allocation_ids: Vec<AllocationId>,
    /// The allocations that do not run. Each is released, and placed elsewhere if it served a requirement.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failed: Vec<FailedAllocation>,
    /// Launched processes that have ended. Their allocations end.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exited: Vec<ExitedAllocation>,
    /// The ends of tasks, also of those that were stopped; at most 10,000.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ends: Vec<crate::workload::attempts::ProcessEnd>,
}

impl StatusReport {
    pub fn new(epoch: Epoch) -> Self {
        Self { epoch, allocation_ids: Vec::new(), failed: Vec::new(), exited: Vec::new(), ends: Vec::new() }
    }
}

/// The answer to a TaskManager's report of its slots.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Confirmed {
    /// How many reported allocations are active, including those that already were.
    pub active: u32,
    /// How many allocations ended because they do not run.
    pub failed: u32,
    /// How many reported allocations the TaskManager does not hold.
    pub unknown: u32,
    /// The revision of the confirmation.
    #[schema(value_type = u64)]
    pub revision: Revision,
}

/// Whether a TaskManager takes new slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TaskManagerState {
    /// Takes new slots.
    Active,
    /// Takes no new slots; what it has stays.
    Cordoned,
    /// Takes no new slots; what it has ends by itself, or at the deadline.
    Draining,
    /// Was draining and holds nothing any more.
    Drained,
    /// Its lease ran out; it holds only unreachable allocations, and must register again.
    Lost,
}

impl Fallback for TaskManagerState {
    /// Existing slots stay, and no new ones are expected.
    const FALLBACK: Self = Self::Cordoned;
}

impl TaskManagerState {
    /// All states, in the order of the documentation.
    pub const ALL: [Self; 5] = [Self::Active, Self::Cordoned, Self::Draining, Self::Drained, Self::Lost];

    /// The state in answers.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Cordoned => "cordoned",
            Self::Draining => "draining",
            Self::Drained => "drained",
            Self::Lost => "lost",
        }
    }
}

/// One TaskManager.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TaskManager {
    /// The TaskManager's id.
    #[schema(value_type = String)]
    pub task_manager_id: TaskManagerId,
    /// The process that registered.
    #[schema(value_type = String)]
    pub session_id: TaskManagerSession,
    /// The number of its registration.
    #[schema(value_type = u64)]
    pub epoch: Epoch,
    /// The version of its allocations.
    #[schema(value_type = u64)]
    pub generation: Generation,
    /// Where jobs reach it.
    pub address: String,
    /// Whether it takes new slots.
    #[serde(deserialize_with = "tolerant::value")]
    pub state: TaskManagerState,
    /// When a drain releases any remaining allocation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub drain_deadline: Option<Timestamp>,
    /// Since when it is lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub lost_since: Option<Timestamp>,
    /// Slots; where they are cut from a total, how many default slots are held or still fit.
    pub slots_total: u64,
    /// The free slots among `slots_total` that a request can get.
    pub slots_free: u64,
    /// The slots among `slots_total` that are neither held nor free, as in the overview; 0 where it is lost.
    #[serde(default)]
    pub slots_unavailable: u64,
    /// The pool that has started it.
    #[serde(default)]
    #[schema(value_type = Option<String>)]
    pub pool: Option<slotkeeper_state::PoolName>,
    /// Its total resources.
    #[serde(deserialize_with = "tolerant::profile")]
    pub total_profile: Profile,
    /// Its free resources.
    #[serde(deserialize_with = "tolerant::profile")]
    pub free_profile: Profile,
    /// The resources of a default slot.
    #[serde(deserialize_with = "tolerant::profile")]
    pub slot_profile: Profile,
    /// Its labels, for constraints and preferences.
    #[schema(value_type = BTreeMap<String, String>)]
    pub labels: BTreeMap<Name, String>,
    /// The allocations that it should hold.
    pub allocations: Vec<Allocation>,
    /// How long ago it was heard; missing where it is lost or the answering node does not lead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_heartbeat_ago_ms: Option<u64>,
    /// When it registered.
    #[schema(value_type = String, format = DateTime)]
    pub registered_at: Timestamp,
    /// Whether it gets new slots while it is `active`.
    #[serde(default, deserialize_with = "tolerant::value")]
    pub health: TaskManagerHealth,
    /// When a flapping TaskManager gets new slots again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub held_back_until: Option<Timestamp>,
    /// Ended allocations whose work its last heartbeat still listed; 0 where the answering node does not
    /// lead.
    #[serde(default)]
    pub slots_stopping: u64,
    /// Slots whose work could not be stopped. They are not granted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stuck_slots: Vec<StuckSlot>,
    /// The launchers that it can run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub launchers: Vec<Name>,
    /// The queues that its agent keeps it for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub queues: Vec<crate::ids::QueueName>,
    /// The queues that its pool keeps it for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub pool_queues: Vec<crate::ids::QueueName>,
    /// The queues that each launcher is kept for. A launcher without an entry serves all.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = BTreeMap<String, Vec<String>>)]
    pub launcher_queues: BTreeMap<Name, Vec<crate::ids::QueueName>>,
    /// The job that has it to itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub exclusive_to: Option<crate::ids::JobId>,
    /// Its devices.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<DeviceStatus>,
    /// Whether it limits the CPU and memory of launched processes; missing if it does not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub enforces_limits: Option<bool>,
    /// Why all work, or the batches of some queues, keep away from it, and how that ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub problem: Option<String>,
}

/// Takes a TaskManager out of service gently.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(example = json!({"deadline": "10m"}))]
pub struct Drain {
    /// After how long any remaining allocation is released; missing waits forever.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub deadline: Option<DurationText>,
}

/// A change of a TaskManager is done.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TaskManagerChanged {
    /// The TaskManager's id.
    #[schema(value_type = String)]
    pub task_manager_id: TaskManagerId,
    /// The revision of the change.
    #[schema(value_type = u64)]
    pub revision: Revision,
}

/// The cordon or drain of a TaskManager that has left, or whose tombstone has expired.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct KeptCordon {
    /// The TaskManager.
    #[schema(value_type = String)]
    pub task_manager_id: TaskManagerId,
    /// The state in which it returns: `cordoned` or `drained`.
    #[serde(deserialize_with = "tolerant::value")]
    pub state: TaskManagerState,
    /// When its registration was removed.
    #[schema(value_type = String, format = DateTime)]
    pub absent_since: Timestamp,
}

/// Whether a TaskManager is trusted with new slots.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum TaskManagerHealth {
    /// The TaskManager can get new slots.
    #[default]
    Healthy,
    /// It has been silent for three fifths of the heartbeat timeout.
    Suspect,
    /// It was lost or restarted repeatedly.
    Flapping,
    /// It fails one of its own checks, or the tasks that others complete.
    Unhealthy,
}

impl Fallback for TaskManagerHealth {
    const FALLBACK: Self = Self::Suspect;
}

impl TaskManagerHealth {
    /// The health in answers.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Suspect => "suspect",
            Self::Flapping => "flapping",
            Self::Unhealthy => "unhealthy",
        }
    }
}

/// An allocation whose process has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(remote = "Self", deny_unknown_fields)]
pub struct ExitedAllocation {
    /// The allocation.
    #[schema(value_type = uuid::Uuid)]
    pub allocation_id: AllocationId,
    /// How the process ended.
    pub exit: Exit,
}

object_only! { ExitedAllocation }

pub use self::registration::{RegisterTaskManager, Resumes, TaskManagerRegistered};
pub use super::stuck_slots::{StuckSlot, StuckSlots};
