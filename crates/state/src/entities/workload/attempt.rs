//! What the end of an attempt means: its cause, its outcome, and what it costs the task.

pub(crate) mod history;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::codec::level_5;
use crate::entities::framework::allocation::{EndReason, RevocationCause};
use crate::entities::ids::{AllocationId, LogicalTime, TaskManagerId};

/// A task fails when its interruptions have this many points. So it survives 4 crashes, 19 stops by its
/// machines, 99 failures of bad machines, or 999 stops by the cluster.
pub(crate) const INTERRUPTION_POINTS_MAX: u32 = 1_000;
const CRASH_POINTS: u32 = 200;
const MACHINE_STOP_POINTS: u32 = 50;
const EXCUSED_FAILURE_POINTS: u32 = 10;
const CLUSTER_STOP_POINTS: u32 = 1;
/// An attempt that ran for so long has hardly caused the end of its machine.
const INNOCENT_AFTER_MS: u64 = 3_600_000;

/// Why an attempt has ended. Append only.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AttemptCause {
    Exited,
    MaxDuration,
    StartFailed,
    GangStopped,
    Preempted,
    Drained,
    Released,
    Cancelled,
    TaskManagerLost,
    TaskManagerLeft,
    TaskManagerRestarted,
    TaskManagerFenced,
    NotHeld,
    ConfirmTimeout,
    SlotStuck,
    SupervisorStopped,
    SupervisorLost,
    /// The process has exited with status 0, and the store lacks a required result.
    ResultMissing,
    /// The attempt had succeeded. Its results were lost, and its owner runs the task again.
    ResultLost,
    /// The attempt had succeeded. An earlier stage of its pipeline has run again since.
    #[serde(with = "crate::codec::level_8::unit")]
    InputChanged,
    #[serde(with = "crate::codec::level_8::unit")]
    SetupFailed,
}

impl AttemptCause {
    pub(crate) fn from_reason(reason: &EndReason) -> Self {
        match reason {
            EndReason::Exited { .. } | EndReason::Unhealthy(_) => Self::Exited,
            EndReason::MaxDuration => Self::MaxDuration,
            EndReason::StartFailed(_) if reason.is_failed_setup() => Self::SetupFailed,
            EndReason::StartFailed(_) => Self::StartFailed,
            EndReason::GangStopped(_) => Self::GangStopped,
            EndReason::Revoked(notice) if notice.cause == RevocationCause::Moved => Self::Released,
            EndReason::Revoked(_) => Self::Preempted,
            EndReason::DrainDeadline => Self::Drained,
            EndReason::Released | EndReason::RequirementLowered => Self::Released,
            EndReason::JobFinished => Self::Cancelled,
            EndReason::TaskManagerLost => Self::TaskManagerLost,
            EndReason::TaskManagerLeft => Self::TaskManagerLeft,
            EndReason::TaskManagerRestarted => Self::TaskManagerRestarted,
            EndReason::TaskManagerFenced => Self::TaskManagerFenced,
            EndReason::NotHeld => Self::NotHeld,
            EndReason::ConfirmTimeout => Self::ConfirmTimeout,
            EndReason::SlotStuck => Self::SlotStuck,
        }
    }

    /// The stable name in answers.
    pub fn code(self) -> &'static str {
        match self {
            Self::Exited => "exited",
            Self::MaxDuration => "max_duration",
            Self::StartFailed => "start_failed",
            Self::GangStopped => "gang_stopped",
            Self::Preempted => "preempted",
            Self::Drained => "drain_deadline",
            Self::Released => "released",
            Self::Cancelled => "cancelled",
            Self::TaskManagerLost => "task_manager_lost",
            Self::TaskManagerLeft => "task_manager_left",
            Self::TaskManagerRestarted => "task_manager_restarted",
            Self::TaskManagerFenced => "task_manager_fenced",
            Self::NotHeld => "not_held",
            Self::ConfirmTimeout => "confirm_timeout",
            Self::SlotStuck => "slot_stuck",
            Self::SupervisorStopped => "supervisor_stopped",
            Self::SupervisorLost => "supervisor_lost",
            Self::ResultMissing => "result_missing",
            Self::ResultLost => "result_lost",
            Self::InputChanged => "input_changed",
            Self::SetupFailed => "setup_failed",
        }
    }

    pub fn is_failed_start(self) -> bool {
        matches!(self, Self::StartFailed | Self::SetupFailed)
    }

    /// Whether the machine, or one of our processes on it, has ended without a warning.
    pub(crate) fn is_crash(self) -> bool {
        matches!(
            self,
            Self::TaskManagerLost | Self::TaskManagerRestarted | Self::NotHeld | Self::SupervisorLost
        )
    }

    /// What the end costs a task that uses up no retry for it. `was_announced`: the machine was draining.
    pub(crate) fn interruption_points(self, ran_for_ms: u64, was_announced: bool) -> u32 {
        match self {
            Self::Exited | Self::MaxDuration | Self::StartFailed | Self::SetupFailed => {
                EXCUSED_FAILURE_POINTS
            }
            Self::GangStopped | Self::Preempted | Self::Drained | Self::Released | Self::Cancelled => {
                CLUSTER_STOP_POINTS
            }
            _ if was_announced || ran_for_ms >= INNOCENT_AFTER_MS => CLUSTER_STOP_POINTS,
            _ if self.is_crash() => CRASH_POINTS,
            _ => MACHINE_STOP_POINTS,
        }
    }
}

/// How the cluster judges the end of one allocation of a batch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    pub(crate) cause: AttemptCause,
    /// Whether a failure is not the task's own, and uses up no retry.
    pub(crate) is_excused: bool,
    /// The machine that the failure counts against.
    pub(crate) suspect: Option<TaskManagerId>,
    pub(crate) interruption_points: u32,
}

/// What a task remembers of its earlier attempts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TaskHistory {
    /// The last machines on which it has failed, oldest first.
    pub(crate) failed_on: Vec<TaskManagerId>,
    /// Until when its retry waits for another machine.
    pub(crate) avoids_until: LogicalTime,
    pub(crate) interruption_points: u32,
    /// The verdict behind the result of the present attempt.
    pub(crate) verdict: Option<Verdict>,
    /// Until when a process of the present attempt may run although its allocation has ended.
    pub(crate) may_run_until: Option<LogicalTime>,
}

/// What told a process to stop, as its agent reports it. Append only.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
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

/// What an agent knows of the end of a task's process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessEnd {
    /// The allocation.
    pub allocation: AllocationId,
    /// `None` if it ended by itself.
    pub stopped_by: Option<StoppedBy>,
    /// The exit status.
    pub code: Option<i32>,
    /// The signal that ended it.
    pub signal: Option<i32>,
    /// Whether the kernel killed it at its memory limit.
    pub out_of_memory: bool,
    /// 0 if it is not known.
    pub memory_peak_bytes: u64,
    /// The processor time of its processes, if that is known.
    pub cpu_ms: Option<u64>,
    /// Whether it left processes behind that had to be killed.
    pub left_processes: bool,
    /// Whether the store has its required results.
    #[serde(with = "level_5")]
    pub results_stored: bool,
    /// What the process has left for the record of its attempt.
    #[serde(with = "level_5")]
    pub termination_message: Option<Arc<str>>,
}

impl ProcessEnd {
    /// Whether it has exited with status 0 before anything told it to stop.
    pub(crate) fn has_finished(&self) -> bool {
        self.stopped_by.is_none() && self.code == Some(0)
    }
}

/// Why a running task is going to be stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum StopNotice {
    Drain,
    Preemption,
}
