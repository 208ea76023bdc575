//! JSON types for batch jobs, their tasks, and input files.

mod inputs;
mod request;
mod task;

use serde::{Deserialize, Serialize};
pub use slotkeeper_state::limits::{INPUT_BYTES_MAX, INPUT_FILES_MAX};
use utoipa::ToSchema;

pub use self::inputs::InputFile;
pub use self::inputs::{FilesUploaded, InputFiles, StoredFile, StoredFiles};
pub use self::request::{BatchRequest, one};
pub use self::task::Task;
use super::attempts::Attempt;
use super::batch_controls::{BatchDependency, NeverFits};
use super::batch_usage::TaskSize;
use super::launch::{Exit, Launch};
use super::tables::{TableFormat, TaskRow};
use crate::ids::{AllocationId, JobId, TaskManagerId};
use crate::tolerant::{self, Fallback};
use crate::units::Timestamp;

/// How far a batch or a task has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum BatchStatus {
    /// It waits for a slot or a retry.
    Waiting,
    /// It holds a slot.
    Running,
    /// Every process has exited with status 0.
    Succeeded,
    /// It has ended, and a task has used up its retries.
    Failed,
    /// It was cancelled, or its job has ended.
    Cancelled,
}

impl Fallback for BatchStatus {
    const FALLBACK: Self = Self::Running;
}

impl BatchStatus {
    /// Whether only a retry can change it.
    pub fn is_final(self) -> bool {
        !matches!(self, Self::Waiting | Self::Running)
    }

    /// Its name in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
        }
    }

    pub fn parse(text: &str) -> Result<Self, String> {
        serde_json::from_value(text.into())
            .map_err(|_| "it is waiting, running, succeeded, failed or cancelled".to_owned())
    }
}

/// The status of a batch, and its tasks by their status.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct BatchProgress {
    /// Of the whole batch.
    #[serde(deserialize_with = "tolerant::value")]
    pub status: BatchStatus,
    /// The sum of the five counts.
    pub tasks: u32,
    /// Tasks that wait for a slot, a retry or the rest of their gang.
    pub waiting: u32,
    /// Tasks that hold a slot.
    pub running: u32,
    /// Tasks that never run again, because they have succeeded.
    pub succeeded: u32,
    /// Tasks that have used up their retries.
    pub failed: u32,
    /// Tasks that were cancelled, alone or with the batch.
    pub cancelled: u32,
    /// Why no task starts: `hold`, `begin` or `dependency`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<String>,
    /// Whether a restore has put it on hold, because its tasks may have run since the backup.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub held_by_restore: bool,
    /// Whether it is a stage that is `cancelled` only because an earlier stage has not ended as it needs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skipped: bool,
    /// Those of `waiting` that are members of a running gang, and have ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<u32>,
}

/// The batch of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Batch {
    /// The job.
    #[schema(value_type = String)]
    pub job_id: JobId,
    /// Its status and counts.
    #[serde(flatten)]
    pub progress: BatchProgress,
    /// The most tasks that run at a time.
    pub parallel: u32,
    /// How often a failed task runs again.
    pub retries: u32,
    /// Whether all tasks start and stop together.
    pub gang: bool,
    /// The process of each task.
    #[serde(default, deserialize_with = "super::launch::tolerant")]
    pub launch: Option<Launch>,
    /// When it was submitted.
    #[schema(value_type = String, format = DateTime)]
    pub submitted_at: Timestamp,
    /// When its status became final.
    #[schema(value_type = Option<String>, format = DateTime)]
    pub ended_at: Option<Timestamp>,
    /// When the cluster deletes the job, with its output.
    #[schema(value_type = Option<String>, format = DateTime)]
    pub expires_at: Option<Timestamp>,
    /// The last 50 attempts that did not succeed, oldest first.
    pub failures: Vec<FailedAttempt>,
    /// The machines that get no task for now, because tasks have failed there.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub avoided: Vec<AvoidedMachine>,
    /// The lost machines that may still run tasks. Those start elsewhere only afterwards.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreachable: Vec<UnreachableMachine>,
    /// Attempts that left processes behind, which had to be killed.
    #[serde(default)]
    pub attempts_with_left_processes: u32,
    /// The oldest records of attempts that the cluster has dropped for its budget.
    #[serde(default)]
    pub attempts_dropped: u64,
    /// The indexes of the tasks, unless they count from 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub array: Option<String>,
    /// The jobs that it waits for, or has waited for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dependencies: Vec<BatchDependency>,
    /// The job, also further up the chain, whose end keeps it from starting. The answer to a write has only
    /// a direct one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blocked_by: Option<BatchDependency>,
    /// It stops when so many tasks have failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_failures: Option<u32>,
    /// The patterns of its results.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub results: Vec<String>,
    /// Those of `results` that an attempt needs for its success.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub required_results: Vec<String>,
    /// What was submitted for each task. Without cores and memory, it is the default slot of its machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requested: Option<TaskSize>,
    /// The devices and the extended resources of each task.
    #[serde(default, skip_serializing_if = "std::collections::BTreeMap::is_empty")]
    #[schema(value_type = std::collections::BTreeMap<String, f64>)]
    pub devices: crate::capacity::devices::DeviceRequest,
    /// The format of its table.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "tolerant::value_if_known")]
    pub table_format: Option<TableFormat>,
    /// The jobs whose results its tasks get.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub input_from: Vec<JobId>,
    /// Why it, or a job that it waits for, cannot start on the present fleet. Only the leader knows that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub never_fits: Option<NeverFits>,
    /// The date before which no task starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub begin: Option<Timestamp>,
    /// The events that it reports.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notify: Vec<String>,
    /// Its secret variables, without their values.
    #[serde(default, skip_serializing_if = "std::collections::BTreeMap::is_empty")]
    #[serde(deserialize_with = "super::secrets::tolerant")]
    pub env_files: std::collections::BTreeMap<String, super::secrets::EnvFile>,
    /// When a retry last replaced its table. An earlier attempt may have had other values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub table_corrected_at: Option<Timestamp>,
    /// The variables that its table gives. Only a `GET` has them, once a task has failed or was cancelled.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub table_variables: Vec<String>,
    /// The pipeline or the scheduled run that it belongs to, if that has an id.
    #[serde(default)]
    pub run: Option<super::pipelines::RunOfBatch>,
}

/// A machine that a batch keeps away from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct AvoidedMachine {
    /// The machine.
    #[schema(value_type = String)]
    pub task_manager_id: TaskManagerId,
    /// When it gets another chance.
    #[schema(value_type = String, format = DateTime)]
    pub until: Timestamp,
}

/// A lost machine with tasks of a batch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct UnreachableMachine {
    /// The machine. Removing it ends the wait.
    #[schema(value_type = String)]
    pub task_manager_id: TaskManagerId,
    /// The number of its tasks.
    pub tasks: u32,
    /// When they have surely stopped.
    #[schema(value_type = String, format = DateTime)]
    pub until: Timestamp,
}

/// An attempt that failed or was interrupted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct FailedAttempt {
    /// The index of its task.
    pub task: u32,
    /// From 1.
    pub attempt: u32,
    /// Its allocation.
    #[schema(value_type = uuid::Uuid)]
    pub allocation_id: AllocationId,
    /// Where it ran.
    #[schema(value_type = String)]
    pub task_manager_id: TaskManagerId,
    /// The `cause` of the ended allocation, or else its `reason`.
    pub cause: String,
    /// The cause in words.
    pub detail: Option<String>,
    /// How its process ended.
    pub exit: Option<Exit>,
    /// Whether the cluster, an operator or its machine ended it, which uses up no retry.
    pub interrupted: bool,
    /// When it ended.
    #[schema(value_type = String, format = DateTime)]
    pub ended_at: Timestamp,
    /// The task's line or row in the batch's table. Missing while the store is away.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub row: Option<TaskRow>,
}

/// One task of a batch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct BatchTask {
    /// From 0, or from the batch's `array`.
    pub index: u32,
    /// How far it has come.
    #[serde(deserialize_with = "tolerant::value")]
    pub status: BatchStatus,
    /// Its latest attempt; null before the first, and once it has a result.
    pub attempt: Option<u32>,
    /// Its allocation, while it has one.
    #[schema(value_type = Option<uuid::Uuid>)]
    pub allocation_id: Option<AllocationId>,
    /// Where it runs.
    #[schema(value_type = Option<String>)]
    pub task_manager_id: Option<TaskManagerId>,
    /// Why it has failed, for example `exit status 3`.
    pub cause: Option<String>,
    /// Its newest attempt, running or ended; missing before the first, and if its record was dropped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_attempt: Option<Attempt>,
    /// Whether it is a member of a gang that has ended, and whose `status` waits for the other members.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ended: bool,
    /// The task's line or row in the batch's table. Missing while the store is away.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub row: Option<TaskRow>,
}
