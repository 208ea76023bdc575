//! A new job with its work, in one request.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::batches::{Batch, BatchRequest, InputFile};
use crate::framework::allocations::{Allocation, SlotRequest};
use crate::ids::{JobId, JobMasterId, Name, QueueName};
use crate::units::DurationText;

/// A job to create. After a refusal, nothing of it exists.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Submission {
    /// The default is the cluster's next number.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub job_id: Option<JobId>,
    /// The default is the first queue of a tenant, or else `default`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub queue: Option<QueueName>,
    /// Higher goes first.
    pub priority: i32,
    /// A text for people, which need not be unique.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Whether only its owner and operators see the values of its variables.
    pub private_env: bool,
    /// The input files of the work.
    #[schema(max_items = 1_000)]
    pub files: Vec<InputFile>,
    /// Its work.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub batch: Option<BatchRequest>,
    /// Slots to request without a wait, once the job exists. If they are refused, the job stays without them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub allocation: Option<SlotRequest>,
    /// The job's master. The job has it and its `lease` before it gets the slots of `allocation`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub job_master_id: Option<JobMasterId>,
    /// How long the job lives without a heartbeat of its master.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub lease: Option<DurationText>,
    /// Whether the server replaces the work's launcher by the one that runs any command for the queue.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub choose_launcher: bool,
    /// A variable of the work that the server sets to the name of the queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 256)]
    pub queue_variable: Option<String>,
}

/// A job that was created.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Submitted {
    /// Its id.
    #[schema(value_type = String)]
    pub job_id: JobId,
    /// Its batch, if it has one.
    pub batch: Option<Batch>,
    /// Its replicas, if it is a service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<super::services::Replicas>,
    /// Whether the batch would fit the empty fleet. If not, the job's explanation says why. Null if the
    /// leader has changed meanwhile.
    pub could_fit: Option<bool>,
    /// The slots that were granted for `allocation`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allocations: Vec<Allocation>,
    /// The launcher that the server has chosen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub launcher: Option<Name>,
    /// Whether the cluster has a store for logs and results.
    pub has_store: Option<bool>,
    /// Whether a schedule has the job's id as its name. The submission has not changed that schedule.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_named_as_schedule: bool,
}

impl Submitted {
    pub fn new(job_id: JobId, batch: Option<Batch>, could_fit: Option<bool>) -> Self {
        Self {
            job_id,
            batch,
            service: None,
            could_fit,
            allocations: Vec::new(),
            launcher: None,
            has_store: None,
            is_named_as_schedule: false,
        }
    }
}
