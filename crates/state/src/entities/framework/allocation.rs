//! Allocation: the grant of one slot to one job, live or ended.
//!
//! Its job, slot, profile and fencing token never change; it can only be confirmed and ended. Every removal
//! produces an `EndedAllocation` with the reason.

use std::borrow::Cow;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::codec::{level_2, level_3};
use crate::entities::capacity::devices::DeviceShare;
use crate::entities::capacity::resources::ResourceProfile;
use crate::entities::ids::{
    AllocationId, FencingToken, JobId, LogicalTime, RequirementName, Revision, TaskManagerId,
};
use crate::entities::workload::disconnect::{Lingering, Stopping};
use crate::entities::workload::task::Task;
use crate::entities::workload::work::{Exit, WorkSpec};

/// Whether the TaskManager has confirmed an allocation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AllocationPhase {
    /// Granted, not yet confirmed.
    Pending,
    /// Confirmed: the work runs.
    Active,
}

/// A living allocation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Allocation {
    /// The job.
    pub job: JobId,
    /// The TaskManager.
    pub task_manager: TaskManagerId,
    /// The index of the slot.
    pub slot_index: u32,
    /// What the slot has and is charged, the amounts of its devices included.
    pub profile: Arc<ResourceProfile>,
    /// The fencing token of the grant.
    pub fencing_token: FencingToken,
    /// Whether it is confirmed.
    pub phase: AllocationPhase,
    /// The requirement it serves; `None` for an imperative allocation.
    pub requirement: Option<RequirementName>,
    /// When it was granted. For work with an image, it becomes the time of the start.
    pub granted_at: LogicalTime,
    /// The revision of the grant.
    pub granted_in: Revision,
    /// The terms of the grant.
    #[serde(with = "level_2")]
    pub work: Option<Arc<WorkSpec>>,
    /// Set when the scheduler takes the slot back for another job.
    #[serde(with = "level_2")]
    pub revocation: Option<Arc<Revocation>>,
    /// The devices that `work` asks for.
    #[serde(with = "level_2")]
    pub devices: Option<Arc<Vec<DeviceShare>>>,
    /// Set while the allocation waits for its work to stop.
    #[serde(with = "level_3")]
    pub lingering: Option<Arc<Lingering>>,
    /// Its part in a batch or a ranked request.
    #[serde(with = "level_3")]
    pub task: Option<Arc<Task>>,
    /// Set if it is a launched slot of a requirement that is no batch.
    #[serde(with = "crate::codec::level_8")]
    pub replica: Option<Arc<crate::Replica>>,
}

/// `charged` without the amounts of the devices of `work`.
pub(crate) fn without_devices<'a>(
    charged: &'a ResourceProfile,
    work: Option<&WorkSpec>,
) -> Cow<'a, ResourceProfile> {
    let rest = WorkSpec::devices_of(work).and_then(|devices| charged.checked_sub(&devices.charge()));
    rest.map_or(Cow::Borrowed(charged), Cow::Owned)
}

impl Allocation {
    /// What it holds of each of its devices.
    pub fn devices(&self) -> &[DeviceShare] {
        self.devices.as_deref().map_or(&[], Vec::as_slice)
    }

    /// What it takes of its TaskManager's offer.
    pub fn profile_without_devices(&self) -> Cow<'_, ResourceProfile> {
        without_devices(&self.profile, self.work.as_deref())
    }

    /// When its `max_duration` is over. That time does not run while it [prepares](Self::is_preparing).
    pub fn expires_at(&self) -> Option<LogicalTime> {
        let end = self.granted_at.after(self.work.as_ref()?.max_duration_ms?);
        (!self.is_preparing()).then_some(end)
    }

    pub fn image(&self) -> Option<&str> {
        self.work.as_ref()?.image()
    }

    pub fn is_pulling(&self) -> bool {
        self.phase == AllocationPhase::Pending && self.image().is_some()
    }

    pub fn is_setting_up(&self) -> bool {
        self.phase == AllocationPhase::Pending && self.launch().is_some_and(crate::Launch::has_setup)
    }

    /// Whether it waits for its image, for its set-up, or for the results of other jobs.
    pub fn is_preparing(&self) -> bool {
        let has_inputs = || self.launch().is_some_and(|launch| launch.input_sources().next().is_some());
        self.is_pulling() || self.is_setting_up() || (self.phase == AllocationPhase::Pending && has_inputs())
    }

    pub(crate) fn launch(&self) -> Option<&crate::entities::workload::work::Launch> {
        self.work.as_ref()?.launch.as_ref()
    }

    /// When the cluster ends it: by its revocation or its `max_duration`, whichever is first.
    pub fn deadline(&self) -> Option<LogicalTime> {
        self.revocation.as_ref().map(|revocation| revocation.at).into_iter().chain(self.expires_at()).min()
    }

    /// For how long its work outlives the lease, if no replacement may run meanwhile.
    pub fn sole_copy_kept_for_ms(&self) -> Option<u64> {
        let terms = self.work.as_ref()?.on_disconnect?;
        (terms.keep_for_ms > 0 && !terms.replace).then_some(terms.keep_for_ms)
    }

    pub fn batch_task(&self) -> Option<&Task> {
        self.task.as_deref().filter(|_| self.requirement.is_some())
    }

    pub fn unreachable_until(&self) -> Option<LogicalTime> {
        self.lingering.as_ref()?.unreachable_until
    }

    pub fn stopping(&self) -> Option<&Stopping> {
        self.lingering.as_ref()?.stopping.as_ref()
    }

    /// When `Command::ExpireDue` has work with it.
    pub(crate) fn due_at(&self) -> Option<LogicalTime> {
        self.unreachable_until().or_else(|| self.deadline().filter(|_| self.stopping().is_none()))
    }

    /// Whether the `confirm_timeout` applies to it.
    pub(crate) fn awaits_confirmation(&self) -> bool {
        self.phase == AllocationPhase::Pending && self.stopping().is_none()
    }
}

/// The notice that an allocation ends in favour of another job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocation {
    /// When the grace period ends.
    pub at: LogicalTime,
    /// The job that gets the freed capacity.
    pub for_job: JobId,
    /// Why the slot is revoked.
    pub cause: RevocationCause,
}

/// Why the scheduler takes a slot back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RevocationCause {
    /// A guarantee or a higher priority.
    Preempted,
    /// The job was below its minimum, and its remaining slots complete another gang.
    GangIncomplete,
    /// An operator has moved the slot to another TaskManager.
    Moved,
}

/// Why an allocation ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EndReason {
    /// The job released it.
    Released,
    /// The job ended.
    JobFinished,
    /// The job's declaration no longer wants it.
    RequirementLowered,
    /// The TaskManager's lease ran out.
    TaskManagerLost,
    /// The TaskManager deregistered.
    TaskManagerLeft,
    /// The TaskManager's process registered anew.
    TaskManagerRestarted,
    /// The drain's deadline passed.
    DrainDeadline,
    /// The TaskManager could not start it, with its reason.
    StartFailed(Arc<str>),
    /// The TaskManager did not confirm it in time.
    ConfirmTimeout,
    /// The TaskManager stopped it by itself, because its own deadline had passed.
    TaskManagerFenced,
    /// The TaskManager had confirmed it, but does not hold it any more.
    NotHeld,
    /// The launched process ended.
    Exited {
        /// How the process ended.
        #[serde(with = "level_2::variant")]
        exit: Arc<Exit>,
        /// The requirement that it served, which is placed again with back-off.
        requirement: Option<RequirementName>,
    },
    /// The grace period of a revocation ended.
    Revoked(#[serde(with = "level_2::variant")] Arc<Revocation>),
    /// Its `max_duration` was over.
    #[serde(with = "crate::codec::level_2::unit")]
    MaxDuration,
    /// It had not started, and stuck work occupies its slot or its resources.
    #[serde(with = "crate::codec::level_2::unit")]
    SlotStuck,
    /// Another member of its gang has ended this attempt.
    GangStopped(#[serde(with = "level_3::variant")] u32),
    /// It has failed the check of its service, with this problem.
    Unhealthy(#[serde(with = "crate::codec::level_8::variant")] Arc<str>),
}

/// Why a TaskManager does not run, or no longer runs, what it should hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailureCause {
    /// It could not start it.
    StartFailed,
    /// Its own deadline passed, so it stopped it.
    LeaseExpired,
    /// It is leaving.
    Leaving,
}

impl FailureCause {
    /// The reason with which the allocation ends; `detail` is what the TaskManager says of it.
    pub fn end_reason(self, detail: Arc<str>) -> EndReason {
        match self {
            Self::StartFailed => EndReason::StartFailed(detail),
            Self::LeaseExpired => EndReason::TaskManagerFenced,
            Self::Leaving => EndReason::TaskManagerLeft,
        }
    }
}

/// An allocation that a TaskManager does not run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedWork {
    /// The allocation.
    pub allocation: AllocationId,
    /// Why the work does not run.
    pub cause: FailureCause,
    /// What the TaskManager says of it.
    pub detail: Arc<str>,
}

impl EndReason {
    /// Whether the TaskManager may be at fault, so that the next grants should avoid it for a while.
    pub fn speaks_against_the_place(&self) -> bool {
        matches!(self, Self::StartFailed(_) | Self::ConfirmTimeout | Self::NotHeld | Self::TaskManagerLeft)
            && !self.is_failed_setup()
    }

    pub fn is_failed_setup(&self) -> bool {
        matches!(self, Self::StartFailed(detail) if detail.starts_with(crate::Launch::SETUP_FAILED))
    }

    /// Whether the agent has refused what the job asked for. Released agents say so only in words.
    pub fn is_fault_of_job(&self) -> bool {
        let causes = [
            "the variable `",
            "`stop_grace_max`",
            "runs work as its owner, but",
            crate::entities::access::people::IS_DISABLED,
            crate::entities::workload::work::Launch::MISSING_INPUT,
        ];
        self.has_unusable_image()
            || matches!(self, Self::StartFailed(detail) if causes.iter().any(|cause| detail.contains(cause)))
    }

    pub(crate) fn has_unusable_image(&self) -> bool {
        matches!(self, Self::StartFailed(detail) if detail.starts_with(crate::entities::workload::work::Launch::UNUSABLE_IMAGE))
    }

    /// A failure in words, without any output of the process.
    pub fn failure_text(&self) -> String {
        match self {
            Self::StartFailed(text) => text.to_string(),
            Self::Unhealthy(problem) => format!("its check has failed: {problem}"),
            Self::Exited { exit, .. } => match (exit.out_of_memory, exit.signal, exit.code) {
                (true, _, _) => "the process ran out of memory".to_owned(),
                (_, Some(signal), _) => format!("signal {signal} ended the process"),
                (_, _, Some(code)) => format!("the process exited with status {code}"),
                _ => "the process ended".to_owned(),
            },
            other => other.code().replace('_', " "),
        }
    }

    /// The member `cause` in answers and events, which only some reasons have.
    pub fn cause(&self) -> Option<&'static str> {
        match self {
            _ if self.is_failed_setup() => Some("setup_failed"),
            Self::Exited { .. } => Some("exited"),
            Self::Revoked(revocation) => Some(match revocation.cause {
                RevocationCause::Preempted => "preempted",
                RevocationCause::GangIncomplete => "gang_incomplete",
                RevocationCause::Moved => "moved",
            }),
            Self::MaxDuration => Some("max_duration"),
            Self::SlotStuck => Some("slot_stuck"),
            Self::GangStopped(_) => Some("gang_stopped"),
            Self::Unhealthy(_) => Some("unhealthy"),
            _ => None,
        }
    }

    /// The member `reason` in answers and events. Programs tell an exit's success from its failure by it.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Released => "released",
            Self::JobFinished => "job_finished",
            Self::RequirementLowered => "requirement_lowered",
            Self::TaskManagerLost => "task_manager_lost",
            Self::TaskManagerLeft => "task_manager_left",
            Self::TaskManagerRestarted => "task_manager_restarted",
            Self::DrainDeadline => "drain_deadline",
            Self::StartFailed(_) => self.cause().unwrap_or("start_failed"),
            Self::ConfirmTimeout => "confirm_timeout",
            Self::TaskManagerFenced => "task_manager_fenced",
            Self::NotHeld => "not_held",
            Self::Exited { exit, .. } if exit.code == Some(0) => "released",
            Self::Exited { .. } => "start_failed",
            Self::Revoked(_)
            | Self::MaxDuration
            | Self::SlotStuck
            | Self::GangStopped(_)
            | Self::Unhealthy(_) => self.cause().expect("these reasons have a cause"),
        }
    }
}

/// What is remembered of an allocation that ended; bounded by `limits::ENDED_ALLOCATIONS_MAX`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedAllocation {
    /// The allocation.
    pub id: AllocationId,
    /// The job.
    pub job: JobId,
    /// The TaskManager.
    pub task_manager: TaskManagerId,
    /// The index of the slot.
    pub slot_index: u32,
    /// The fencing token of the grant.
    pub fencing_token: FencingToken,
    /// Why it ended.
    pub reason: EndReason,
    /// When the allocation ended.
    pub ended_at: LogicalTime,
    /// In which revision.
    pub ended_in: Revision,
}
