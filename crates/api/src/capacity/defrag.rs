//! JSON types for planning moves and for carrying them out.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::ids::{AllocationId, JobId, RequirementName, Revision, TaskManagerId};
use crate::objects::object_only;
use crate::units::DurationText;

/// The longest `time_limit`, in milliseconds.
pub const TIME_LIMIT_MS_MAX: u64 = 5_000;
/// The `time_limit` of a request that names none, in milliseconds.
pub const TIME_LIMIT_MS_DEFAULT: u64 = 2_000;

/// What the moves are for. Without `job_id` they empty TaskManagers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(example = json!({"free_max": 2, "time_limit": "1s"}))]
#[non_exhaustive]
pub struct DefragRequest {
    /// Make room for the minimums that this job lacks.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub job_id: Option<JobId>,
    /// The most TaskManagers to empty; missing is as many as possible. Not with `job_id`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1)]
    pub free_max: Option<u32>,
    /// The most moves; missing is 200.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 200)]
    pub moves_max: Option<u32>,
    /// The solver's time, at most `5s`; missing is `2s`. With `0s` the heuristic alone plans.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub time_limit: Option<DurationText>,
}

/// Moves that reach the goal, and how far they are from the best possible.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct DefragPlan {
    /// The job that gets `grants`.
    #[schema(value_type = Option<String>)]
    pub job_id: Option<JobId>,
    /// Empty if no move is needed, or none helps.
    pub moves: Vec<PlannedMove>,
    /// One for each slot that the job lacks; empty if no room was found.
    pub grants: Vec<PlannedGrant>,
    /// The TaskManagers that become empty.
    #[schema(value_type = Vec<String>)]
    pub freed: Vec<TaskManagerId>,
    /// The LP bound: no plan empties more. Null with a job, or if the time ran out.
    pub freed_bound: Option<f64>,
    /// The LP bound: no plan reaches as much with fewer moves. Null if the time ran out, or no plan exists.
    pub moves_bound: Option<f64>,
    /// Whether the solver has proved that no plan is better.
    pub optimal: bool,
    /// The TaskManagers that the plan, the bounds and the proof cover; at most 128.
    pub task_managers_considered: u64,
    /// Their allocations that were taken as fixed.
    pub allocations_fixed: u64,
    /// The revision that was looked at.
    #[schema(value_type = u64)]
    pub revision: Revision,
}

/// One move of a plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PlannedMove {
    /// The allocation that ends.
    #[schema(value_type = uuid::Uuid)]
    pub allocation_id: AllocationId,
    /// Its job.
    #[schema(value_type = String)]
    pub job_id: JobId,
    /// Its TaskManager.
    #[schema(value_type = String)]
    pub from: TaskManagerId,
    /// The TaskManager of the new slot.
    #[schema(value_type = String)]
    pub to: TaskManagerId,
}

/// A slot for the job that the moves make room for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PlannedGrant {
    /// The requirement.
    #[schema(value_type = String)]
    pub requirement: RequirementName,
    /// The TaskManager.
    #[schema(value_type = String)]
    pub to: TaskManagerId,
}

/// A plan to carry out, whole or not at all.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Moves {
    /// In the order of the plan.
    #[schema(max_items = 200)]
    pub moves: Vec<Move>,
    /// The job that gets `grants`. They must complete its minimums.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub job_id: Option<JobId>,
    /// One for each slot.
    #[schema(max_items = 10_000)]
    pub grants: Vec<MoveGrant>,
}

/// An allocation ends, and its requirement gets a slot on `to`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(remote = "Self", deny_unknown_fields)]
pub struct Move {
    /// The allocation. It must serve a declared requirement.
    #[schema(value_type = uuid::Uuid)]
    pub allocation_id: AllocationId,
    /// The TaskManager of the new slot.
    #[schema(value_type = String)]
    pub to: TaskManagerId,
}

/// A slot to grant after the moves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(remote = "Self", deny_unknown_fields)]
pub struct MoveGrant {
    /// The requirement.
    #[schema(value_type = String)]
    pub requirement: RequirementName,
    /// The TaskManager.
    #[schema(value_type = String)]
    pub to: TaskManagerId,
}

object_only! { Move }
object_only! { MoveGrant }

impl From<&DefragPlan> for Moves {
    fn from(plan: &DefragPlan) -> Self {
        let moves = plan
            .moves
            .iter()
            .map(|planned| Move { allocation_id: planned.allocation_id, to: planned.to.clone() });
        let grants = plan
            .grants
            .iter()
            .map(|grant| MoveGrant { requirement: grant.requirement.clone(), to: grant.to.clone() });
        Self { moves: moves.collect(), job_id: plan.job_id.clone(), grants: grants.collect() }
    }
}

/// A plan was carried out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Moved {
    /// The revision of all its changes.
    #[schema(value_type = u64)]
    pub revision: Revision,
}
