//! JSON types for batch jobs, their tasks, and input files.

mod inputs;
mod task;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
pub use slotkeeper_state::limits::{INPUT_BYTES_MAX, INPUT_FILES_MAX};
use utoipa::ToSchema;

pub use self::inputs::InputFile;
pub use self::inputs::{FilesUploaded, InputFiles, StoredFile, StoredFiles};
pub use self::task::Task;
use super::attempts::Attempt;
use super::batch_controls::{BatchDependency, NeverFits};
use super::batch_usage::TaskSize;
use super::job_options::{Memory, TaskIndexes, TimeLimit};
use super::launch::{Exit, Launch};
use super::launch_options::with_launch_options;
use super::notifications::NotifyEvent;
use super::tables::{TableFormat, TaskRow, TaskTable};
use crate::capacity::resources::Profile;
use crate::framework::allocations::Preference;
use crate::framework::constraints::Constraint;
use crate::ids::{AllocationId, JobId, StrategyName, TaskManagerId};
use crate::tolerant::{self, Fallback};
use crate::units::{CpuCores, Timestamp};

with_launch_options! {
/// Tasks that each run until they have succeeded once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"launch": {"launcher": "sleep", "args": ["1"]}, "tasks": 20, "parallel": 4, "retries": 2}))]
pub struct BatchRequest {
    /// The process of each task.
    pub launch: Launch,
    /// The number of tasks; at most 10,000 for a gang.
    #[serde(default = "one")]
    #[schema(minimum = 1, maximum = 100_000, default = 1)]
    pub tasks: u32,
    /// The most tasks that run at a time; missing is up to 10,000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1)]
    pub parallel: Option<u32>,
    /// How often a failed task, or a failed gang, runs again.
    #[serde(default)]
    #[schema(maximum = 1_000)]
    pub retries: u32,
    /// Whether all tasks start together, and stop when one fails.
    #[serde(default)]
    pub gang: bool,
    /// An upload of the job, which appears in each working directory.
    use files_id,
    /// What each slot must have; missing, null or all zeros is the default slot of the TaskManager.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub profile: Option<Profile>,
    /// All of these must hold.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(deserialize_with = "crate::framework::constraints::list")]
    #[schema(value_type = Vec<crate::framework::constraints::ConstraintOrSelector>)]
    pub constraints: Vec<Constraint>,
    /// What ranks.
    #[serde(default)]
    pub prefer: Preference,
    /// The strategy; missing is that of the job's queue, or else of the settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub strategy: Option<StrategyName>,
    use exclusive,
    /// The time after which an attempt is stopped, and counts as failed.
    use max_duration,
    use devices,
    use on_disconnect,
    use stop_grace,
    use signal,
    /// The cores of each task. With `mem` alone it is 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(schema_with = crate::capacity::resources::optional_cpu_schema)]
    pub cpus: Option<CpuCores>,
    /// The memory of each task, with a unit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, example = "8G")]
    pub mem: Option<Memory>,
    /// The GPUs of each task, or below 1 a share of one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<f64>)]
    pub gpus: Option<crate::capacity::devices::DeviceAmount>,
    /// As `max_duration`. It also takes the forms of Slurm: `90` is minutes, and `1:30` minutes and seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, example = "1:30:00")]
    pub time: Option<TimeLimit>,
    /// The indexes of the tasks, in place of `tasks`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, example = "0-99,200")]
    pub array: Option<TaskIndexes>,
    /// No task starts before these jobs have succeeded.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub after: Vec<JobId>,
    /// No task starts before these jobs have ended in any way.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub after_any: Vec<JobId>,
    /// No task starts before these jobs have failed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub after_failure: Vec<JobId>,
    /// No task starts before at least one of these jobs has failed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub after_any_failure: Vec<JobId>,
    /// Whether it begins on hold.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hold: bool,
    /// The batch stops when so many tasks have failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1)]
    pub max_failures: Option<u32>,
    /// A folder that the job's queue has in the store. Each working directory begins as a copy of it.
    use dir_id,
    /// Patterns of the files that the store keeps of each attempt.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub results: Vec<String>,
    /// As `results`, but an attempt succeeds only once the store has a match of each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub required_results: Vec<String>,
    use chdir,
    use image,
    use use_entrypoint,
    /// The file to which standard output is appended. `%j` is the job and `%a` the task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stdout: Option<String>,
    /// The same for standard error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stderr: Option<String>,
    /// One task for each of its lines or rows, in place of `tasks`. `array` chooses some of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub table: Option<TaskTable>,
    /// As `after`, unless another condition names the job. Each task also gets the stored
    /// results of the succeeded tasks of these jobs, in `inputs/JOB/TASK/`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub input_from: Vec<JobId>,
    /// No task starts before this date.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub begin: Option<Timestamp>,
    /// The events to report to the operator's receiver.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(max_items = 16)]
    pub notify: Vec<NotifyEvent>,
    /// An address that each notification passes on. The receiver decides whether to use it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 256)]
    pub mail_user: Option<String>,
    use env_files,
    /// The text of the scripts that the command names, by their paths. The server only searches it for the
    /// variables of the table, and does not store it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub scripts: BTreeMap<String, String>,
    /// Whether to accept a sweep whose table or command looks like a mistake.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub confirmed: bool,
}
}

pub fn one() -> u32 {
    1
}

impl BatchRequest {
    /// Whether it has several tasks, also without a table.
    pub fn is_array(&self) -> bool {
        self.tasks > 1 || self.array.is_some()
    }

    /// One task in a default slot, without retries.
    pub fn new(launch: Launch) -> Self {
        Self {
            launch,
            tasks: 1,
            parallel: None,
            retries: 0,
            gang: false,
            files_id: None,
            profile: None,
            constraints: Vec::new(),
            prefer: Preference::default(),
            strategy: None,
            exclusive: false,
            max_duration: None,
            devices: Default::default(),
            on_disconnect: None,
            stop_grace: None,
            signal: None,
            cpus: None,
            mem: None,
            gpus: None,
            time: None,
            array: None,
            after: Vec::new(),
            after_any: Vec::new(),
            after_failure: Vec::new(),
            after_any_failure: Vec::new(),
            hold: false,
            max_failures: None,
            dir_id: None,
            results: Vec::new(),
            required_results: Vec::new(),
            chdir: None,
            image: None,
            use_entrypoint: false,
            stdout: None,
            stderr: None,
            table: None,
            input_from: Vec::new(),
            begin: None,
            notify: Vec::new(),
            mail_user: None,
            env_files: Default::default(),
            scripts: BTreeMap::new(),
            confirmed: false,
        }
    }
}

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
