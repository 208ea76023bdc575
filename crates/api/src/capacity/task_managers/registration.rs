//! A TaskManager's registration, and the answer to it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::capacity::devices::Device;
use crate::capacity::resources::Profile;
use crate::framework::allocations::Allocation;
use crate::ids::{AllocationId, Epoch, Generation, Name, QueueName, TaskManagerId, TaskManagerSession};
use crate::objects::{object_only, unique_map};
use crate::units::DurationText;
use crate::workload::launchers::LauncherRules;

/// A TaskManager registers, or registers again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({
    "task_manager_id": "tm-1", "session_id": "3f2a9c", "address": "10.0.0.1:6122", "slots": 4,
    "total_profile": {"cpu_cores": 4, "task_heap_memory": "4GiB"}, "labels": {"zone": "a"}
}))]
pub struct RegisterTaskManager {
    /// The TaskManager's id: 1 to 128 of `A-Z a-z 0-9 . _ -`, and not `.` or `..`.
    #[schema(value_type = String)]
    pub task_manager_id: TaskManagerId,
    /// Identifies this run of its process; new at each start.
    #[schema(value_type = String)]
    pub session_id: TaskManagerSession,
    /// Where jobs reach it, at most 512 bytes.
    pub address: String,
    /// Where other machines reach its processes, if `address` does not say so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// How many slots. Alone: so many equal slots. With `total_profile`: how many default slots share it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 1024)]
    pub slots: Option<u32>,
    /// Its total resources, from which slots are allocated on request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub total_profile: Option<Profile>,
    /// The resources of a default slot; if missing, an equal share of `total_profile`, or else unspecified.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slot_profile: Option<Profile>,
    /// Its labels, for constraints and preferences.
    #[serde(default, deserialize_with = "unique_map", skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = BTreeMap<String, String>)]
    pub labels: BTreeMap<Name, String>,
    /// The launchers that it can run, at most 64.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub launchers: Vec<Name>,
    /// Only these queues, at most 64, and those below them get slots here; missing is all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub queues: Vec<QueueName>,
    /// The queues that each launcher is kept for. A launcher without an entry serves all.
    #[serde(default, deserialize_with = "unique_map", skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = BTreeMap<String, Vec<String>>)]
    pub launcher_queues: BTreeMap<Name, Vec<QueueName>>,
    /// Its devices, at most 64 of 8 kinds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<Device>,
    /// Whether it limits the CPU and memory of launched processes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub enforces_limits: Option<bool>,
    /// The work that this process takes over from earlier ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resumes: Option<Resumes>,
    /// The time between SIGTERM and SIGKILL, by launcher. Work is stopped this long before an announced loss.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = BTreeMap<String, String>)]
    pub stop_graces: BTreeMap<Name, DurationText>,
    /// The check that it fails; cut after 256 bytes. It gets no new slots until it registers without one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// What each launcher allows. The servers then refuse a batch that no agent could start.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = Object)]
    pub launcher_rules: LauncherRules,
}

impl RegisterTaskManager {
    /// A registration that offers nothing yet. Set `slots` or `total_profile` before sending it.
    pub fn new(task_manager_id: TaskManagerId, session_id: TaskManagerSession, address: String) -> Self {
        Self {
            task_manager_id,
            session_id,
            address,
            host: None,
            slots: None,
            total_profile: None,
            slot_profile: None,
            labels: BTreeMap::new(),
            launchers: Vec::new(),
            queues: Vec::new(),
            launcher_queues: BTreeMap::new(),
            devices: Vec::new(),
            enforces_limits: None,
            resumes: None,
            stop_graces: BTreeMap::new(),
            problem: None,
            launcher_rules: BTreeMap::new(),
        }
    }
}

/// A new process takes over from earlier ones on the same machine. It keeps the named allocations, and
/// launches that were never confirmed, as far as they fit its offer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(remote = "Self", deny_unknown_fields)]
#[non_exhaustive]
pub struct Resumes {
    /// The earlier processes, at most 16. Unless the registered one is among them, nothing is taken over.
    #[schema(value_type = Vec<String>)]
    pub session_ids: Vec<TaskManagerSession>,
    /// Their work that still runs or whose end it will report, at most 10,000. All their other work must have
    /// stopped.
    #[serde(default)]
    #[schema(value_type = Vec<uuid::Uuid>)]
    pub allocation_ids: Vec<AllocationId>,
}

object_only! { Resumes }

/// The answer to a registration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TaskManagerRegistered {
    /// The TaskManager's id.
    #[schema(value_type = String)]
    pub task_manager_id: TaskManagerId,
    /// The number of this registration; all later calls carry it.
    #[schema(value_type = u64)]
    pub epoch: Epoch,
    /// How often to send a heartbeat.
    pub heartbeat_interval_ms: u64,
    /// How long the lease lasts without a heartbeat.
    pub heartbeat_timeout_ms: u64,
    /// The newest generation that `allocations` fully covers. The first heartbeat or poll may bring more.
    #[schema(value_type = u64)]
    pub generation: Generation,
    /// The allocations that it should hold.
    pub allocations: Vec<Allocation>,
}
