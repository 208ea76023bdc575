//! JSON types for what a batch waits for, and for its owner's changes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::batches::BatchStatus;
use super::job_options::{Memory, TaskIndexes, TimeLimit};
use super::secrets::EnvFile;
use super::tables::TaskTable;
use crate::ids::{JobId, TaskManagerId};
use crate::units::CpuCores;

/// A job that a batch waits for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct BatchDependency {
    /// The other job, or `a-job-of-another-queue` if the caller may not see it.
    #[schema(value_type = String)]
    pub job_id: JobId,
    /// The member that named it: `after`, `after_any`, `after_failure` or `after_any_failure`.
    pub condition: String,
    /// `pending`, `met`, `blocked` until the other job is retried, or `impossible`.
    pub state: String,
    /// How the other job has ended.
    #[serde(default, deserialize_with = "crate::tolerant::value_if_known")]
    pub status: Option<BatchStatus>,
}

impl BatchDependency {
    /// The other job and its state, as in "job 7, which has failed".
    pub fn describe(&self) -> String {
        let end = match self.status {
            None => "has not ended",
            Some(BatchStatus::Succeeded) => "has succeeded",
            Some(BatchStatus::Failed) => "has failed",
            Some(_) => "was cancelled",
        };
        let is_final = self.state == "impossible" && self.status != Some(BatchStatus::Succeeded);
        let job = crate::access::hidden::job_text(&self.job_id);
        format!("{job}, which {end}{}", if is_final { " and cannot run again" } else { "" })
    }
}

/// Changes a batch. A missing member stays as it is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(example = json!({"parallel": 8}))]
#[non_exhaustive]
pub struct BatchPatch {
    /// Whether no further task starts. Running ones go on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hold: Option<bool>,
    /// The most tasks that run at a time. A lower number stops no task.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1)]
    pub parallel: Option<u32>,
}

/// The time limit of a job's running and later tasks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"time": "12h"}))]
#[non_exhaustive]
pub struct JobTimeLimit {
    /// It counts from the start of each task, and also takes the forms of Slurm. Null is no limit.
    #[serde(deserialize_with = "Option::deserialize")]
    #[schema(value_type = Option<String>, required, example = "1:30:00")]
    pub time: Option<TimeLimit>,
}

/// A job that keeps waiting until the fleet or a limit of its queue grows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct NeverFits {
    /// That job.
    #[schema(value_type = String)]
    pub job_id: JobId,
    /// The cause in words, with amounts.
    pub detail: String,
}

impl NeverFits {
    pub fn new(job_id: JobId, detail: String) -> Self {
        Self { job_id, detail }
    }
}

/// The tasks to run again, and what changes for them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(example = json!({}))]
#[non_exhaustive]
pub struct Retry {
    /// Only this one; missing is all that have failed or were cancelled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub task: Option<u32>,
    /// Only those of these that have failed or were cancelled.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, example = "6,18-20")]
    pub tasks: Option<TaskIndexes>,
    /// Their new cores.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(schema_with = crate::capacity::resources::optional_cpu_schema)]
    pub cpus: Option<CpuCores>,
    /// Their new memory, with a unit.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, example = "8G")]
    pub mem: Option<Memory>,
    /// Their new GPUs, or below 1 a share of one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<f64>)]
    pub gpus: Option<crate::capacity::devices::DeviceAmount>,
    /// Their new time limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, example = "1:30:00")]
    pub time: Option<TimeLimit>,
    /// Their new folder.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dir_id: Option<String>,
    /// New values of secrets that the job has. All tasks that start from now on get them.
    #[serde(default, deserialize_with = "crate::unique_map", skip_serializing_if = "BTreeMap::is_empty")]
    pub env_files: BTreeMap<String, EnvFile>,
    /// A corrected table. It has as many rows, and keeps those of the running and succeeded tasks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub table: Option<TaskTable>,
    /// The text of the scripts that the command names, by their paths. The server only searches it for the
    /// variables of the table, and does not store it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub scripts: BTreeMap<String, String>,
    /// Whether to accept a sweep whose table or command looks like a mistake.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub confirmed: bool,
}

/// A signal for the first process of running tasks.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"signal": "USR1"}))]
pub struct SignalRequest {
    /// HUP, INT, QUIT, USR1, USR2, ALRM, TERM, URG or XCPU.
    pub signal: String,
    /// Only this task; missing is all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<u32>,
}

/// Who has got a signal.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Signalled {
    /// The processes that have got it.
    pub processes: u32,
    /// The TaskManagers that did not pass it on, because their agents are silent.
    #[schema(value_type = Vec<String>)]
    pub unreachable: Vec<TaskManagerId>,
}

/// An id for a new job.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct JobNumber {
    /// A number that the cluster gives only once.
    #[schema(value_type = String)]
    pub job_id: JobId,
}
