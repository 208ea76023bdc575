//! JSON types for the attempts of tasks, and for the ends that agents report.

use serde::{Deserialize, Serialize};
pub use slotkeeper_state::limits::TERMINATION_MESSAGE_BYTES_MAX;
use utoipa::ToSchema;

use super::batch_usage::TaskSize;
use crate::ids::{AllocationId, TaskManagerId};
use crate::tolerant::{self, Fallback};
use crate::units::Timestamp;

/// One attempt of a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Attempt {
    /// The index of its task.
    pub task: u32,
    /// From 1.
    pub attempt: u32,
    /// Its allocation, which names its logs and files.
    #[schema(value_type = uuid::Uuid)]
    pub allocation_id: AllocationId,
    /// Its machine.
    #[schema(value_type = String)]
    pub task_manager_id: TaskManagerId,
    /// What it means for its task.
    #[serde(deserialize_with = "tolerant::value")]
    pub outcome: AttemptOutcome,
    /// When it got its slot, or with an image when the pull ended.
    #[schema(value_type = String, format = DateTime)]
    pub started_at: Timestamp,
    /// When the cluster learned of its end.
    #[schema(value_type = Option<String>, format = DateTime)]
    pub ended_at: Option<Timestamp>,
    /// When it will reach its time limit, while it runs. Time in which all servers were down does not count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub time_limit_at: Option<Timestamp>,
    /// Why it has ended, for example `exited`, `max_duration`, `preempted` or `task_manager_lost`.
    pub cause: Option<String>,
    /// The exit status of its first process, if that is known.
    pub exit_code: Option<i32>,
    /// The signal that ended its first process.
    pub signal: Option<i32>,
    /// Whether the kernel killed it at its memory limit.
    pub out_of_memory: bool,
    /// The most memory that it used, if its agent has reported that.
    pub memory_peak_bytes: Option<u64>,
    /// The processor time of its processes, if its agent has reported that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_ms: Option<u64>,
    /// What it had. A record from before feature level 6 lacks it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub granted: Option<TaskSize>,
    /// Whether it left processes behind that had to be killed. Their output may be cut off.
    pub left_processes: bool,
    /// Whether it still waits for its image. Its time limit has not started then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pulling: bool,
    /// Whether it waits for the environment of its `setup`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub setting_up: bool,
    /// What its process has left for this record, such as the steps of a Slurm job. Empty if the cluster had
    /// no room for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub termination_message: Option<String>,
}

/// What an attempt means for its task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum AttemptOutcome {
    /// It holds its slot.
    Running,
    /// It exited with status 0 before anything told it to stop.
    Succeeded,
    /// It has failed by itself.
    Failed,
    /// The cluster, an operator or its machine has ended it. That uses up no retry.
    Interrupted,
}

impl Fallback for AttemptOutcome {
    const FALLBACK: Self = Self::Interrupted;
}

impl AttemptOutcome {
    /// Its name in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Interrupted => "interrupted",
        }
    }
}

/// What told a process to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum StoppedBy {
    /// The cluster has withdrawn its allocation.
    Cluster,
    /// The signal before its time limit.
    TimeLimit,
    /// The signal after the notice of a preemption or a drain.
    Notice,
    /// Its agent was stopped.
    Agent,
    /// The lease of its agent was over.
    Lease,
    /// Its supervisor was stopped.
    Supervisor,
    /// Its supervisor has died.
    SupervisorLoss,
    /// Its agent and its supervisor have died, as in a power failure.
    Crash,
}

/// How the process of a task has ended. None of its processes is left.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ProcessEnd {
    /// The allocation.
    #[schema(value_type = uuid::Uuid)]
    pub allocation_id: AllocationId,
    /// Missing if it ended by itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stopped_by: Option<StoppedBy>,
    /// The exit status.
    #[serde(default)]
    pub code: Option<i32>,
    /// The signal that ended it.
    #[serde(default)]
    pub signal: Option<i32>,
    /// Whether the kernel killed it at its memory limit.
    #[serde(default)]
    pub out_of_memory: bool,
    /// The most memory that it used; 0 if that is not known.
    #[serde(default)]
    pub memory_peak_bytes: u64,
    /// The processor time of its processes, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_ms: Option<u64>,
    /// Whether it left processes behind that had to be killed.
    #[serde(default)]
    pub left_processes: bool,
    /// Whether the store has its `required_results`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub results_stored: bool,
    /// A text of at most 8 KiB for the record of its attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 8192)]
    pub termination_message: Option<String>,
}

impl ProcessEnd {
    pub fn new(allocation_id: AllocationId, stopped_by: Option<StoppedBy>) -> Self {
        Self {
            allocation_id,
            stopped_by,
            code: None,
            signal: None,
            out_of_memory: false,
            memory_peak_bytes: 0,
            cpu_ms: None,
            left_processes: false,
            results_stored: false,
            termination_message: None,
        }
    }
}

/// Ends the standard error in the exit of a process that left others behind.
pub const LEFT_PROCESSES: &str = "slotkeeper: processes that it left behind were killed\n";
