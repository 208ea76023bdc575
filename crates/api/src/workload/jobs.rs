//! JSON types for jobs.

use serde::{Deserialize, Serialize};
use slotkeeper_state::ids::{Epoch, JobId, JobMasterId, QueueName, RequirementVersion, Revision};
use utoipa::ToSchema;

use crate::capacity::resources::Used;
use crate::tolerant::{self, Fallback};
use crate::units::{DurationText, Timestamp};

/// The queue of a job that names none.
pub const DEFAULT_QUEUE: &str = "default";

/// Creates a job, or replaces its whole configuration. Missing members are reset, except the name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(example = json!({"queue": "default", "priority": 10, "job_master_id": "jm-1", "lease": "30s"}))]
pub struct PutJob {
    /// The queue that the job is charged to; missing is `default`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub queue: Option<QueueName>,
    /// Higher goes first.
    pub priority: i32,
    /// The job master that may act for the job. Every put replaces it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub job_master_id: Option<JobMasterId>,
    /// How long the job lives without a heartbeat; missing or null is forever.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub lease: Option<DurationText>,
    /// A text for people, which need not be unique. Missing keeps a running job's name; null removes it.
    #[serde(deserialize_with = "crate::cluster::settings::given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub name: Option<Option<String>>,
    /// From now on, shows the values of the job's variables only to its owner and to operators.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub private_env: bool,
}

/// Renews a job's lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"job_master_id": "jm-1"}))]
pub struct JobHeartbeat {
    /// The calling job master.
    #[schema(value_type = String)]
    pub job_master_id: JobMasterId,
}

/// The answer to a job's heartbeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JobHeartbeatAnswer {
    /// The job's id.
    #[schema(value_type = String)]
    pub job_id: JobId,
    /// How long the job lives without another heartbeat; null is forever.
    pub lease_ms: Option<u64>,
}

/// Whether a job may hold slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum JobState {
    /// The job may hold slots.
    Running,
    /// It ended and holds nothing.
    Finished,
}

impl Fallback for JobState {
    /// The job may hold slots, so a caller must not replace it without asking.
    const FALLBACK: Self = Self::Running;
}

/// Why a job ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum JobEndReason {
    /// It was deleted.
    Deleted,
    /// Its lease expired.
    LeaseExpired,
}

/// One job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Job {
    /// The job's id.
    #[schema(value_type = String)]
    pub job_id: JobId,
    /// The queue that the job is charged to.
    #[schema(value_type = String)]
    pub queue: QueueName,
    /// Higher goes first.
    pub priority: i32,
    /// Whether it may hold slots.
    #[serde(deserialize_with = "tolerant::value")]
    pub state: JobState,
    /// Why it ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "tolerant::value_if_known")]
    pub end_reason: Option<JobEndReason>,
    /// When it ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub finished_at: Option<Timestamp>,
    /// The job master that may act for it.
    #[schema(value_type = Option<String>)]
    pub job_master_id: Option<JobMasterId>,
    /// How long it lives without a heartbeat; null is forever.
    pub lease_ms: Option<u64>,
    /// The number of the job's last change.
    #[schema(value_type = u64)]
    pub epoch: Epoch,
    /// The version of its requirements; 0 before the first declaration.
    #[schema(value_type = u64)]
    pub requirements_version: RequirementVersion,
    /// Slots that it holds.
    pub slots_allocated: u64,
    /// Slots that its requirements, its batch and its waiting requests lack. The answer to a write leaves out
    /// the waiting requests.
    pub slots_pending: u64,
    /// What it holds.
    pub used: Used,
    /// When it was first put.
    #[schema(value_type = String, format = DateTime)]
    pub created_at: Timestamp,
    /// The progress of its batch. The answer to a write leaves it out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub batch: Option<super::batches::BatchProgress>,
    /// Whether it is a running service.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_service: bool,
    /// The user of the token that created it, or else that token's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub owner: Option<String>,
    /// A text for people, which need not be unique.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub name: Option<String>,
    /// With a batch: its status, or `finished`. Without one: `waiting` if it lacks slots and holds none,
    /// `ended` if it stays after its `run` has ended, and otherwise missing. `state` stays `running` after
    /// the end of the work.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub status: Option<String>,
    /// Whether, among tenants, only its owner changes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub owner_only: Option<bool>,
}

impl Job {
    /// The `status` of a job that lacks slots and holds none, and of a batch without a running task.
    pub const WAITING: &str = "waiting";
    /// The `status` of a job that stays after its `run` has ended.
    pub const ENDED: &str = "ended";

    /// Whether neither the job, nor its batch or its `run` has ended.
    pub fn is_active(&self) -> bool {
        self.state == JobState::Running
            && self.batch.as_ref().is_none_or(|batch| !batch.status.is_final())
            && self.status.as_deref() != Some(Self::ENDED)
    }

    /// Whether its `status` is `waiting`.
    pub fn is_waiting(&self) -> bool {
        let status = self.batch.as_ref().map(|batch| batch.status.as_str());
        status.or(self.status.as_deref()) == Some(Self::WAITING)
    }
}

/// A job ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JobDeleted {
    /// The job's id.
    #[schema(value_type = String)]
    pub job_id: JobId,
    /// The revision of its end.
    #[schema(value_type = u64)]
    pub revision: Revision,
}

/// Changes a running job. A missing member stays as it is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(example = json!({"priority": 10}))]
#[non_exhaustive]
pub struct PatchJob {
    /// The queue that the job is charged to.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub queue: Option<QueueName>,
    /// Higher goes first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub priority: Option<i32>,
    /// The job master; null removes it.
    #[serde(deserialize_with = "crate::cluster::settings::given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub job_master_id: Option<Option<JobMasterId>>,
    /// How long the job lives without a heartbeat; null is forever.
    #[serde(deserialize_with = "crate::cluster::settings::given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub lease: Option<Option<DurationText>>,
    /// A text for people, which need not be unique; null removes it.
    #[serde(deserialize_with = "crate::cluster::settings::given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub name: Option<Option<String>>,
}
