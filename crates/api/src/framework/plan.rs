//! JSON types for dry runs of allocation requests.

use serde::{Deserialize, Serialize};
use slotkeeper_state::ids::{JobId, JobMasterId, Revision, StrategyName, TaskManagerId};
use utoipa::ToSchema;

use super::allocations::{AllocationMode, Preference, SlotRequest};
use super::constraints::Constraint;
use super::reasons::RefusalReasonCount;
use crate::capacity::resources::Profile;
use crate::tolerant::{self, Fallback};
use crate::units::DurationText;
use crate::workload::launch::Launch;
use crate::workload::launch_options::with_launch_options;

with_launch_options! {
/// An allocation request and the job that would make it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"job_id": "wordcount", "slots": 2, "profile": {"cpu_cores": 1}}))]
#[schema(as = PlanRequest)]
#[non_exhaustive]
pub struct DryRun {
    /// The job that would make the request.
    #[schema(value_type = String)]
    pub job_id: JobId,
    /// How many slots, at least 1.
    #[schema(minimum = 1, maximum = 10_000)]
    pub slots: u32,
    /// The resources of each slot; missing, null or all zeros is the default slot of the TaskManager.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub profile: Option<Profile>,
    /// Whether fewer slots than requested are acceptable.
    #[serde(default)]
    pub mode: AllocationMode,
    /// Accepted and ignored: a dry run never waits.
    #[serde(default)]
    #[schema(value_type = String, default = "0s")]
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
    /// The job master that would ask.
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
}
}

impl DryRun {
    pub fn of(job: &JobId, request: SlotRequest) -> Self {
        Self {
            job_id: job.clone(),
            slots: request.slots,
            profile: request.profile,
            mode: request.mode,
            wait: request.wait,
            constraints: request.constraints,
            prefer: request.prefer,
            strategy: request.strategy,
            job_master_id: request.job_master_id,
            launch: request.launch,
            exclusive: request.exclusive,
            max_duration: request.max_duration,
            devices: request.devices,
        }
    }

    /// The job and the request that it would make.
    #[must_use]
    pub fn into_request(self) -> (JobId, SlotRequest) {
        let request = SlotRequest {
            slots: self.slots,
            profile: self.profile,
            mode: self.mode,
            wait: self.wait,
            constraints: self.constraints,
            prefer: self.prefer,
            strategy: self.strategy,
            job_master_id: self.job_master_id,
            launch: self.launch,
            exclusive: self.exclusive,
            max_duration: self.max_duration,
            devices: self.devices,
            ..SlotRequest::default()
        };
        (self.job_id, request)
    }
}

/// What the leader would decide.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum PlanDecision {
    /// All slots would be granted.
    Granted,
    /// Some slots would be granted (best effort).
    Partial,
    /// No slot would be granted.
    Refused,
}

impl Fallback for PlanDecision {
    const FALLBACK: Self = Self::Refused;
}

/// Where one slot would go.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PlannedSlot {
    /// The TaskManager of the slot.
    #[schema(value_type = String)]
    pub task_manager_id: TaskManagerId,
    /// What the slot would have.
    #[serde(deserialize_with = "tolerant::profile")]
    pub profile: Profile,
}

/// The plan and its explanation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Plan {
    /// What would be decided.
    #[serde(deserialize_with = "tolerant::value")]
    pub decision: PlanDecision,
    /// Where the slots would go.
    pub placements: Vec<PlannedSlot>,
    /// How many would be missing.
    pub missing: u32,
    /// Why slots would be missing, counted over the examined TaskManagers.
    pub reasons: Vec<RefusalReasonCount>,
    /// The strategy that decided.
    #[schema(value_type = String)]
    pub strategy: StrategyName,
    /// The revision that was looked at.
    #[schema(value_type = u64)]
    pub revision: Revision,
    /// The amounts behind `reasons`, in words.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
    /// The strategy's choice for the first slot, and the next nine by its score. One TaskManager stands for
    /// its equals.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub scores: Vec<CandidateScore>,
}

/// How a strategy rates one TaskManager.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CandidateScore {
    /// The TaskManager.
    #[schema(value_type = String)]
    pub task_manager_id: TaskManagerId,
    /// The lowest wins. The unit depends on the strategy.
    pub score: i64,
}
