//! JSON types for batch jobs, their tasks, and input files.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use utoipa::ToSchema;

use super::allocations::Preference;
use super::attempts::Attempt;
use super::constraints::Constraint;
use super::ids::{AllocationId, JobId, StrategyName, TaskManagerId};
use super::launch::{Exit, Launch, OnDisconnect};
use super::objects::object_only;
use super::resources::Profile;
use super::tolerant::{self, Fallback};
use super::units::{DurationText, Timestamp};
pub(crate) use crate::domain::limits::{INPUT_BYTES_MAX, INPUT_FILES_MAX};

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
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files_id: Option<String>,
    /// What each slot must have; missing, null or all zeros is the default slot of the TaskManager.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub profile: Option<Profile>,
    /// All of these must hold.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(deserialize_with = "super::constraints::list")]
    #[schema(value_type = Vec<super::constraints::ConstraintOrSelector>)]
    pub constraints: Vec<Constraint>,
    /// What ranks.
    #[serde(default)]
    pub prefer: Preference,
    /// The strategy; missing is that of the job's queue, or else of the settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub strategy: Option<StrategyName>,
    /// Whether the TaskManagers may hold slots of this job only.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub exclusive: bool,
    /// The time after which an attempt is stopped, and counts as failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub max_duration: Option<DurationText>,
    /// The devices of each slot, by kind: below 1 a share of one device, otherwise 1 to 64 whole devices.
    #[serde(
        default,
        deserialize_with = "super::unique_map",
        skip_serializing_if = "std::collections::BTreeMap::is_empty"
    )]
    #[schema(value_type = std::collections::BTreeMap<String, f64>, example = json!({"gpu": 0.46}))]
    pub devices: super::devices::DeviceRequest,
    /// Whether the work outlives its TaskManager's lease; for launched work, missing is the setting
    /// `keep_for`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_disconnect: Option<OnDisconnect>,
    /// The time between SIGTERM and SIGKILL, up to the launcher's `stop_grace_max`; missing is its
    /// `stop_grace`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub stop_grace: Option<DurationText>,
    /// A signal for the first process, so long before `max_duration` and at the notice of a preemption or
    /// drain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, example = "USR1@90s")]
    pub signal: Option<super::stop::StopSignal>,
}

pub(crate) fn one() -> u32 {
    1
}

impl BatchRequest {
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
    /// Whether it never changes again.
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

    pub(crate) fn parse(text: &str) -> Result<Self, String> {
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
    /// Tasks that had no result when the batch was cancelled.
    pub cancelled: u32,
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
}

/// One task of a batch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct BatchTask {
    /// From 0.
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
}

/// The part that an allocation has in a batch or a ranked request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Task {
    /// From 0. With a master, it is also the rank.
    pub index: u32,
    /// The number of all tasks.
    pub count: u32,
    /// From 1.
    pub attempt: u32,
    /// Whether it belongs to the job's batch.
    pub batch: bool,
    /// The host of rank 0, if the tasks run together.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub master_addr: Option<String>,
    /// The port for rank 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub master_port: Option<u16>,
    /// The upload that appears in its working directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files_id: Option<String>,
    /// Its time limit, counted from its grant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub max_duration: Option<DurationText>,
    /// Why it is going to be stopped. Only the lists for its TaskManager have it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notice: Option<super::stop::StopNotice>,
}

impl Task {
    pub(crate) fn variables(&self) -> [(&'static str, String); 3] {
        [
            ("SLOTKEEPER_TASK_INDEX", self.index),
            ("SLOTKEEPER_TASK_COUNT", self.count),
            ("SLOTKEEPER_ATTEMPT", self.attempt),
        ]
        .map(|(name, value)| (name, value.to_string()))
    }
}

/// A file for the working directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
#[serde(remote = "Self", deny_unknown_fields)]
pub struct InputFile {
    /// Relative, without `.` and `..`.
    #[schema(min_length = 1, max_length = 255)]
    pub path: String,
    /// Its bytes; Base64 in JSON.
    #[serde(serialize_with = "to_base64", deserialize_with = "from_base64")]
    #[schema(value_type = String, format = Byte)]
    pub content: Vec<u8>,
    /// Whether it gets the permission to execute.
    #[serde(default)]
    pub executable: bool,
}

object_only! { InputFile }

impl InputFile {
    /// A file that is not executable.
    pub fn new(path: impl Into<String>, content: impl Into<Vec<u8>>) -> Self {
        Self { path: path.into(), content: content.into(), executable: false }
    }
}

fn to_base64<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&BASE64_STANDARD.encode(bytes))
}

fn from_base64<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    let decoded = BASE64_STANDARD.decode(String::deserialize(deserializer)?);
    decoded.map_err(|error| serde::de::Error::custom(format!("it is not Base64: {error}")))
}

/// Input files, with at most 1 MiB of content together.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"files": [{"path": "hello.txt", "content": "aGVsbG8K"}]}))]
pub(crate) struct InputFiles {
    /// The files.
    #[schema(min_items = 1, max_items = 1_000)]
    pub(crate) files: Vec<InputFile>,
}

/// The answer to an upload.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct FilesUploaded {
    /// Names the files in a batch or a request of this job. Equal files have the same id.
    pub(crate) files_id: String,
}

/// The input files of an allocation. Unlike an upload, it may gain members.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct StoredFiles {
    /// The files.
    pub(crate) files: Vec<StoredFile>,
}

/// An uploaded file.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct StoredFile {
    /// Relative to the working directory.
    pub(crate) path: String,
    /// Its bytes, in Base64.
    #[serde(serialize_with = "to_base64", deserialize_with = "from_base64")]
    #[schema(value_type = String, format = Byte)]
    pub(crate) content: Vec<u8>,
    /// Whether it gets the permission to execute.
    pub(crate) executable: bool,
}
