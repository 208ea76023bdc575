//! JSON types that explain why a job lacks slots.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::framework::reasons::RefusalReasonCount;
use crate::ids::{AllocationId, JobId, QueueName, RequirementName, Revision};
use crate::units::Timestamp;

/// What a job has and lacks: `required` = `held` + `missing`, and the slots of `causes` add up to `missing`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JobExplanation {
    /// The job.
    #[schema(value_type = String)]
    pub job_id: JobId,
    /// Its queue.
    #[schema(value_type = String)]
    pub queue: QueueName,
    /// Its priority.
    pub priority: i32,
    /// Slots that it holds or waits for.
    pub required: u64,
    /// Slots that it holds.
    pub held: u64,
    /// Slots that its requirements and waiting requests lack.
    pub missing: u64,
    /// Why they are missing.
    pub causes: Vec<MissingSlots>,
    /// Allocations that are being preempted for this job.
    #[schema(value_type = Vec<uuid::Uuid>)]
    pub preempting: Vec<AllocationId>,
    /// With preemption set to `observe`: the allocations that would get notice.
    #[schema(value_type = Vec<uuid::Uuid>)]
    pub would_preempt: Vec<AllocationId>,
    /// The revision that was looked at, or a later one.
    #[schema(value_type = u64)]
    pub revision: Revision,
}

/// Slots that are missing for one cause.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MissingSlots {
    /// The requirement; null for a waiting request.
    #[schema(value_type = Option<String>)]
    pub requirement: Option<RequirementName>,
    /// The number of slots.
    pub slots: u32,
    /// `never_fits`, `no_capacity`, `queue_limit`, `queue_stopped`, `reserved`, `gang`, `preempting`,
    /// `backoff`, `waiting_for_workers`, `hold`, `dependency` or `ready`.
    pub cause: String,
    /// The cause in words, with amounts.
    pub detail: String,
    /// The place among the waiting demand of the job's queue; 1 is the head, and 0 is not in the queue yet.
    pub position: u32,
    /// The TaskManagers by the reason for which they refuse.
    pub reasons: Vec<RefusalReasonCount>,
}

/// When the next slots of a waiting job are expected to be granted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ExpectedStart {
    /// Null if no start is expected.
    #[schema(value_type = Option<String>, format = DateTime)]
    pub start_at: Option<Timestamp>,
    /// What the start rests on: `limits`, `estimates` or the job's `begin`. Without a start, the cause: a
    /// `service` in the way, or a `backlog` of more than 1,000 tasks. Null if it waits for no other work.
    pub basis: Option<String>,
    /// At most five of the jobs that must end first, the last one first. A job that the caller may not see is
    /// `a-job-of-another-queue`.
    #[schema(value_type = Vec<String>)]
    pub in_the_way: Vec<JobId>,
}

/// The expected starts of several jobs, from one forecast.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ExpectedStarts {
    /// By job id. It leaves out the jobs that are unknown, or that the caller may not see.
    #[schema(value_type = BTreeMap<String, ExpectedStart>)]
    pub jobs: BTreeMap<JobId, ExpectedStart>,
}
