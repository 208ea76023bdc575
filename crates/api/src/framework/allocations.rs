//! JSON types for allocation requests, allocations and placement preferences.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use slotkeeper_state::ids::{
    AllocationId, FencingToken, JobId, JobMasterId, Name, RequirementName, Revision, StrategyName,
    TaskManagerId,
};
use utoipa::ToSchema;

use super::constraints::Constraint;
use super::reasons::RefusalReasonCount;
use crate::capacity::devices::DeviceShare;
use crate::capacity::resources::Profile;
use crate::objects::{object_only, unique_map};
use crate::tolerant::{self, Fallback};
use crate::units::{DurationText, Timestamp};
use crate::workload::launch::{Exit, Launch, OnDisconnect};
use crate::workload::launch_options::with_launch_options;

/// The longest `wait` of an allocation request, in milliseconds.
pub const ALLOCATION_WAIT_MS_MAX: u64 = 60_000;

/// Whether fewer slots than requested are acceptable.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum AllocationMode {
    /// All slots or none.
    #[default]
    AllOrNothing,
    /// As many slots as are available, possibly none.
    BestEffort,
}

/// Preferences that rank TaskManagers. They never exclude one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(remote = "Self")]
#[serde(default, deny_unknown_fields)]
#[schema(example = json!({"task_managers": ["tm-1"], "labels": {"zone": "a"}}))]
pub struct Preference {
    /// These TaskManagers first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub task_managers: Vec<TaskManagerId>,
    /// Then those with the most of these labels.
    #[serde(deserialize_with = "unique_map", skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = BTreeMap<String, String>)]
    pub labels: BTreeMap<Name, String>,
}

object_only! { Preference }

with_launch_options! {
/// A request for slots of one job.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({
    "slots": 2, "profile": {"cpu_cores": 1, "task_heap_memory": "1GiB"}, "mode": "all_or_nothing", "wait": "5s",
    "constraints": [{"label": "zone", "op": "in", "values": ["a", "b"]}, {"spread_by": "rack", "max_per": 1}],
    "prefer": {"labels": {"disk": "ssd"}}
}))]
#[schema(as = AllocationRequest)]
#[non_exhaustive]
pub struct SlotRequest {
    /// How many slots, at least 1.
    #[schema(minimum = 1, maximum = 10_000)]
    pub slots: u32,
    /// The resources of each slot; missing, null or all zeros is the default slot of the TaskManager.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub profile: Option<Profile>,
    /// Whether fewer slots than requested are acceptable.
    #[serde(default)]
    pub mode: AllocationMode,
    /// How long to wait for slots, at most `60s`.
    #[serde(default)]
    #[schema(value_type = String, default = "0s", example = "5s")]
    pub wait: DurationText,
    /// Placement constraints, all of which must hold.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(deserialize_with = "super::constraints::list")]
    #[schema(value_type = Vec<super::constraints::ConstraintOrSelector>)]
    pub constraints: Vec<Constraint>,
    /// Placement preferences.
    #[serde(default)]
    pub prefer: Preference,
    /// The strategy; missing is that of the job's queue, or else of the settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub strategy: Option<StrategyName>,
    /// The calling job master. The request is refused if the job has a different one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub job_master_id: Option<JobMasterId>,
    /// The process that the agent starts in each slot. Only TaskManagers with its launcher are candidates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub launch: Option<Launch>,
    use exclusive,
    /// The time after which each allocation is revoked. Work that ends before a reservation starts may use
    /// the reserved slots.
    use max_duration,
    use devices,
    use on_disconnect,
    /// For a wait that goes on over several requests: the revision of its first refusal. The request takes
    /// that place in line, and keeps its reservation for 2 s after its own refusal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting_since_revision: Option<u64>,
    /// Whether the processes get ranks and a master address.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ranks: bool,
    /// An upload of the job, which appears in each working directory. It implies `ranks`.
    use files_id,
    use stop_grace,
    use signal,
    /// A folder that the job's queue has in the store. Each working directory begins as a copy of it.
    use dir_id,
    use chdir,
    use image,
    use use_entrypoint,
    use env_files,
    use setup,
    /// Whether each process reads its standard input from `PUT /v1/jobs/{job_id}/processes/{id}/stdin`.
    /// Otherwise that input is empty.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stdin: bool,
}
}

/// Whether the TaskManager has confirmed an allocation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum AllocationState {
    /// Granted, not yet confirmed.
    Pending,
    /// Confirmed: the work runs.
    Active,
}

impl Fallback for AllocationState {
    /// The slot is still held. An agent keeps its work running and confirms it, which is idempotent.
    const FALLBACK: Self = Self::Pending;
}

/// A slot that a job holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(example = json!({
    "allocation_id": "6f1c2d52-7d64-4f0e-0000-000000000001", "job_id": "wordcount", "task_manager_id": "tm-1",
    "address": "10.0.0.1:6122", "slot_index": 0, "profile": {"cpu_cores": 1}, "fencing_token": 1, "state": "active"
}))]
pub struct Allocation {
    /// The allocation's id.
    #[schema(value_type = uuid::Uuid)]
    pub allocation_id: AllocationId,
    /// The job that holds the slot.
    #[schema(value_type = String)]
    pub job_id: JobId,
    /// The TaskManager of the slot.
    #[schema(value_type = String)]
    pub task_manager_id: TaskManagerId,
    /// Where jobs reach the TaskManager.
    #[schema(value_type = String)]
    pub address: Arc<str>,
    /// The slot's index on the TaskManager.
    pub slot_index: u32,
    /// The slot's resources.
    #[serde(deserialize_with = "tolerant::profile")]
    pub profile: Profile,
    /// The grant's fencing token. A TaskManager refuses lower ones for the same slot.
    #[schema(value_type = u64)]
    pub fencing_token: FencingToken,
    /// Whether it is confirmed.
    #[serde(deserialize_with = "tolerant::value")]
    pub state: AllocationState,
    /// The requirement that it serves, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub requirement: Option<RequirementName>,
    /// The process that runs in it.
    #[serde(
        default,
        deserialize_with = "crate::workload::launch::tolerant",
        skip_serializing_if = "Option::is_none"
    )]
    pub launch: Option<Launch>,
    /// When the cluster ends it: at the end of its `max_duration`, or of the grace period of a preemption.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub revoke_at: Option<Timestamp>,
    /// Its devices.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<DeviceShare>,
    /// Whether the work outlives its TaskManager's lease.
    #[serde(default, deserialize_with = "OnDisconnect::tolerant", skip_serializing_if = "Option::is_none")]
    pub on_disconnect: Option<OnDisconnect>,
    /// Whether its TaskManager is lost and may still run the work.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unreachable: bool,
    /// Whether the cluster has told its TaskManager to stop the work, and waits for that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stopping: bool,
    /// Whether its TaskManager is being drained. Only reads of allocations give it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub draining: bool,
    /// When that drain ends it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub drain_deadline: Option<Timestamp>,
    /// Its part in a batch or a ranked request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<Box<crate::workload::batches::Task>>,
    /// Equal for the launched work that may share a Unix user. Only its TaskManager gets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner_key: Option<String>,
    /// Equal for the work with a set-up that was submitted together. Only its TaskManager gets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub submission_key: Option<String>,
    /// The input files of a service's replica. Only its TaskManager gets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files_id: Option<String>,
    /// The address of a service's replica. Only its TaskManager gets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<Box<crate::workload::services::Endpoint>>,
}

/// An allocation that ended, as long as it is remembered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EndedAllocation {
    /// The allocation's id.
    #[schema(value_type = uuid::Uuid)]
    pub allocation_id: AllocationId,
    /// The job that held the slot.
    #[schema(value_type = String)]
    pub job_id: JobId,
    /// The TaskManager of the slot.
    #[schema(value_type = String)]
    pub task_manager_id: TaskManagerId,
    /// The slot's index on the TaskManager.
    pub slot_index: u32,
    /// The grant's fencing token.
    #[schema(value_type = u64)]
    pub fencing_token: FencingToken,
    /// Always `ended`.
    #[serde(deserialize_with = "tolerant::value")]
    pub state: Ended,
    /// Why it ended, for example `released`, `preempted` or `task_manager_lost`. After the exit of a launched
    /// process it is `released` for status 0, and otherwise `start_failed`.
    pub reason: String,
    /// The TaskManager's message, if it could not start the work.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason_detail: Option<String>,
    /// When it ended.
    #[schema(value_type = String, format = DateTime)]
    pub ended_at: Timestamp,
    /// The revision in which it ended.
    #[schema(value_type = u64)]
    pub ended_in_revision: Revision,
    /// `exited` after the exit of a launched process. It repeats the reasons `preempted`, `gang_incomplete`,
    /// `moved`, `max_duration`, `slot_stuck`, `gang_stopped` and `unhealthy`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// How its process ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit: Option<Exit>,
}

impl EndedAllocation {
    /// Whether its work did not start, or its process exited with an error.
    pub fn has_failed(&self) -> bool {
        matches!(self.reason.as_str(), "start_failed" | "setup_failed" | "slot_stuck" | "unhealthy")
    }
}

/// The one state of an ended allocation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Ended {
    /// The allocation has ended.
    Ended,
}

impl Fallback for Ended {
    const FALLBACK: Self = Self::Ended;
}

/// One allocation, alive or ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(untagged)]
pub enum AllocationDetails {
    // Tried first: `state` does not tell the two apart for a tolerant reader, and only this one has
    // `ended_at`.
    /// The allocation has ended.
    Ended(EndedAllocation),
    /// It is held.
    Living(Allocation),
}

/// The answer to a request for slots.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AllocationsGranted {
    /// The slots.
    pub allocations: Vec<Allocation>,
    /// How many of those asked for are missing; 0 unless `best_effort`.
    pub missing: u32,
    /// Why they are missing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reasons: Vec<RefusalReasonCount>,
    /// The revision of the grant.
    #[schema(value_type = u64)]
    pub revision: Revision,
}

/// A list of slots that a job gives back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Release {
    /// The allocations to release, at most 10,000.
    #[schema(value_type = Vec<uuid::Uuid>)]
    pub allocation_ids: Vec<AllocationId>,
}

/// The answer to a release of slots.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Released {
    /// The allocations that are released, now or earlier.
    #[schema(value_type = Vec<uuid::Uuid>)]
    pub released: Vec<AllocationId>,
    /// The ids that the job never held.
    #[schema(value_type = Vec<uuid::Uuid>)]
    pub unknown: Vec<AllocationId>,
    /// The revision of the release.
    #[schema(value_type = u64)]
    pub revision: Revision,
}

impl SlotRequest {
    /// A request for so many default slots, all or nothing, without waiting.
    pub fn new(slots: u32) -> Self {
        Self { slots, ..Self::default() }
    }
}
