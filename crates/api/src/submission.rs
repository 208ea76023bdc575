//! A new job with its work, in one request.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::batches::{Batch, BatchRequest, InputFile};
use super::ids::{JobId, QueueName};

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
    /// The input files of the batch.
    #[schema(max_items = 1_000)]
    pub files: Vec<InputFile>,
    /// Its work.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub batch: Option<BatchRequest>,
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
    /// Whether the batch would fit the empty fleet. If not, the job's explanation says why. Null if the
    /// leader has changed meanwhile.
    pub could_fit: Option<bool>,
}

impl Submitted {
    #[doc(hidden)] // Internal.
    pub fn new(job_id: JobId, batch: Option<Batch>, could_fit: Option<bool>) -> Self {
        Self { job_id, batch, could_fit }
    }
}
