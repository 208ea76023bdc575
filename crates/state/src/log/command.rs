//! Commands. A command is a finished decision and carries all that `apply` needs.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::codec::{FeatureLevel, level_2, level_3, moved_in_8};
use crate::election::{ElectionName, Term};
use crate::notifications::NotificationCommand;
use crate::schedules::{ScheduleAction, ScheduleName};
use crate::sso::SsoCommand;
use crate::{
    AllocationId, BatchAction, BatchCommand, BatchControl, Capabilities, CredentialCommand, ElectionCommand,
    Epoch, Exit, FailedWork, Generation, HistoryCommand, JobDetailsPatch, JobId, JobMasterId, JobPatch,
    JobSubmission, Labels, LauncherRules, LogicalTime, Offer, ProcessEnd, QueueChange, QueueName, QueuePatch,
    QueuePhase, RefusalCount, Requirement, RequirementName, RequirementVersion, ResourceLimit,
    ResourceProfile, Resumption, RevocationCause, SessionNumber, SettingsPatch, StoreRecord, StuckSlot,
    TaskManagerId, TaskManagerSession, TaskRetry, WorkSpec,
};

/// Whether a partial grant is acceptable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AllocationMode {
    /// All slots or none.
    AllOrNothing,
    /// As many as there are, also none.
    BestEffort,
}

/// Where one slot goes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Placement {
    /// The TaskManager.
    pub task_manager: TaskManagerId,
    /// In which of its registrations.
    pub epoch: Epoch,
}

/// A decided allocation request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Allocate {
    /// The job.
    pub job: JobId,
    /// The job leader that asks, if it said so; another one than the job's is refused.
    pub job_master_id: Option<JobMasterId>,
    /// How many slots were asked for.
    pub slots: u32,
    /// What each must have; `None` is the default slot of the TaskManager.
    pub profile: Option<ResourceProfile>,
    /// Whether a partial grant is acceptable.
    pub mode: AllocationMode,
    /// The decision: empty refuses under `AllOrNothing`.
    pub placements: Vec<Placement>,
    /// Why not more, counted over the TaskManagers that were looked at.
    pub reasons: Vec<RefusalCount>,
    /// The terms of each grant.
    #[serde(with = "level_2")]
    pub work: Option<Arc<WorkSpec>>,
    /// The amounts behind a refusal, in words.
    #[serde(with = "level_2")]
    pub shortfall: Option<Arc<str>>,
}

/// A decided declaration of requirements.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PutRequirements {
    /// The job.
    pub job: JobId,
    /// The job leader that declares, if it said so.
    pub job_master_id: Option<JobMasterId>,
    /// Version of the declaration.
    pub version: RequirementVersion,
    /// All requirements; empty clears.
    pub requirements: Vec<Requirement>,
    /// The allocations that end first, so that a lower demand ends no others in their place.
    #[serde(with = "moved_in_8")]
    pub release: Vec<AllocationId>,
}

/// Slots for one requirement.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Fulfil {
    /// The job.
    pub job: JobId,
    /// For which version; another one than the job's is refused.
    pub version: RequirementVersion,
    /// The requirement.
    pub requirement: RequirementName,
    /// The decision.
    pub placements: Vec<Placement>,
}

/// A write to a job.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum JobWrite {
    /// As [`Command::Release`].
    Release(Vec<AllocationId>),
    /// As [`Command::DeleteJob`].
    Delete,
    /// Changes the named fields of a running job.
    Patch(JobPatch),
}

/// What can be done to the state. Append only.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Command {
    /// A TaskManager registers, or registers again.
    RegisterTaskManager {
        /// The TaskManager.
        id: TaskManagerId,
        /// Which process of it.
        session: TaskManagerSession,
        /// Where jobs reach it.
        address: Arc<str>,
        /// What it offers.
        offer: Offer,
        /// The TaskManager's labels.
        labels: Labels,
        /// What it can do beside its offer.
        #[serde(with = "level_2")]
        capabilities: Capabilities,
        /// The work that it takes over from its earlier processes.
        #[serde(with = "level_3")]
        resumes: Option<Arc<Resumption>>,
        /// The check that it fails.
        #[serde(with = "moved_in_8")]
        problem: Option<Arc<str>>,
        /// What its launchers allow.
        #[serde(with = "moved_in_8")]
        launchers: Arc<LauncherRules>,
    },
    /// A TaskManager leaves.
    DeregisterTaskManager {
        /// The TaskManager.
        id: TaskManagerId,
    },
    /// The verdict that a TaskManager is lost.
    ExpireTaskManager {
        /// The TaskManager.
        id: TaskManagerId,
        /// In which registration it was judged; refused if it has registered again.
        epoch: Epoch,
    },
    /// No new slots.
    Cordon {
        /// The TaskManager.
        id: TaskManagerId,
    },
    /// New slots again; also ends a drain.
    Uncordon {
        /// The TaskManager.
        id: TaskManagerId,
    },
    /// No new slots, and an end to the old ones.
    Drain {
        /// The TaskManager.
        id: TaskManagerId,
        /// After how long the rest is released; `None` waits for ever.
        deadline_ms: Option<u64>,
    },
    /// A `Report` without causes. Only old logs hold it.
    Confirm {
        /// The TaskManager.
        id: TaskManagerId,
        /// The epoch of the registration.
        epoch: Epoch,
        /// What runs.
        started: Vec<AllocationId>,
        /// What does not, with the reason.
        failed: Vec<(AllocationId, Arc<str>)>,
    },
    /// A job is put.
    PutJob {
        /// The job.
        id: JobId,
        /// The queue that the job is charged to.
        queue: QueueName,
        /// Higher goes first.
        priority: i32,
        /// The job leader that may speak for it.
        job_master_id: Option<JobMasterId>,
        /// How long it lives without a heartbeat.
        lease_ms: Option<u64>,
        #[serde(with = "moved_in_8")]
        details: JobDetailsPatch,
        /// The election and the term that the sender must hold. A running job then gets only the master and
        /// the lease.
        #[serde(with = "moved_in_8")]
        takeover: Option<(ElectionName, Term)>,
    },
    /// A job ends.
    DeleteJob {
        /// The job.
        id: JobId,
    },
    /// The verdict that a job's lease ran out.
    ExpireJob {
        /// The job.
        id: JobId,
        /// In which declaration it was judged.
        epoch: Epoch,
    },
    /// An allocation request, decided.
    Allocate(Allocate),
    /// A job gives slots back. Unknown ids are named in the answer.
    Release {
        /// The job.
        job: JobId,
        /// Which slots.
        allocations: Vec<AllocationId>,
    },
    /// A declaration. What it no longer wants is released at once, the newest grants first.
    PutRequirements(PutRequirements),
    /// Slots for a declaration.
    Fulfil(Fulfil),
    /// Puts a queue without a policy. Only old logs hold it.
    PutQueue {
        /// The queue.
        name: QueueName,
        /// The hard ceiling; refused if the queue already holds more.
        maximum: ResourceLimit,
        /// Whether it takes new grants.
        phase: QueuePhase,
    },
    /// Deletes a queue; refused while it has jobs.
    DeleteQueue {
        /// The queue.
        name: QueueName,
    },
    /// Changes settings, and records a change even if no value differs. Only old logs hold it.
    PatchSettings(SettingsPatch),
    /// Ends what is due by the state's own clock: drains, unconfirmed grants, tombstones.
    ExpireDue,
    /// Mints a node id that no node ever had.
    MintNodeId {
        /// The address of the node that asks; the same address and incarnation get the same id again.
        peer_addr: Arc<str>,
        /// The node's data directory.
        incarnation: uuid::Uuid,
    },
    /// A TaskManager leaves by itself. What has registered under its id meanwhile stays.
    LeaveTaskManager {
        /// The TaskManager.
        id: TaskManagerId,
        /// Which registration of it.
        epoch: Epoch,
    },
    /// A TaskManager says what it has started, what it does not run and why.
    Report {
        /// The TaskManager.
        id: TaskManagerId,
        /// The epoch of the registration.
        epoch: Epoch,
        /// What runs.
        started: Vec<AllocationId>,
        /// What does not.
        failed: Vec<FailedWork>,
        /// Launched processes that have ended.
        #[serde(with = "level_2")]
        exited: Vec<(AllocationId, Exit)>,
        /// How the processes of tasks have ended, also those that the cluster has stopped.
        #[serde(with = "moved_in_8")]
        ends: Vec<ProcessEnd>,
    },
    /// The verdict that a TaskManager does not hold what it had confirmed, or has stopped what was taken off
    /// its list. What has ended meanwhile is left alone.
    EndNotHeld {
        /// The TaskManager.
        id: TaskManagerId,
        /// In which registration it was judged.
        epoch: Epoch,
        /// What it does not hold.
        allocations: Vec<AllocationId>,
    },
    /// Settings change; what keeps its value counts as unchanged.
    ChangeSettings(SettingsPatch),
    /// Finalizes an upgrade. A level that is not above the state's changes nothing.
    RaiseFeatureLevel {
        /// The new level.
        #[serde(with = "level_2::variant")]
        level: FeatureLevel,
        /// The session in which every member said that it supports the level. The leader of any other session
        /// drops the command: a member may have joined since.
        confirmed_in: SessionNumber,
    },
    /// A write to a job, optionally fenced by its job master.
    WriteJob {
        /// The job.
        #[serde(with = "level_2::variant")]
        id: JobId,
        /// If given, the write is refused unless this is the job's master.
        job_master_id: Option<JobMasterId>,
        /// The write.
        write: JobWrite,
    },
    /// A TaskManager has missed heartbeats, or sends them again.
    SetSuspect {
        /// The TaskManager.
        #[serde(with = "level_2::variant")]
        id: TaskManagerId,
        /// Its registration.
        epoch: Epoch,
        /// Whether it is silent.
        is_suspect: bool,
    },
    /// A heartbeat listed what the TaskManager holds.
    NoteHeld {
        /// The TaskManager.
        #[serde(with = "level_2::variant")]
        id: TaskManagerId,
        /// Its registration.
        epoch: Epoch,
        /// If the list was empty: the generation that the TaskManager had seen. At the current one a drain
        /// ends.
        idle_at: Option<Generation>,
    },
    /// Replaces the list of a TaskManager's stuck slots.
    ReportStuck {
        /// The TaskManager.
        #[serde(with = "level_2::variant")]
        id: TaskManagerId,
        /// Its registration.
        epoch: Epoch,
        /// The slots with their indexes.
        slots: Vec<(u32, StuckSlot)>,
    },
    /// Puts and deletes queues, all or nothing.
    ChangeQueues(#[serde(with = "level_2::variant")] QueueChange),
    /// Changes the named fields of a queue.
    PatchQueue {
        /// The queue.
        #[serde(with = "level_2::variant")]
        name: QueueName,
        /// The change.
        patch: Box<QueuePatch>,
        /// Whether the maximum may fall below the use.
        force: bool,
    },
    /// Gives allocations notice. One that has ended or has notice already is skipped.
    Revoke {
        /// The victims.
        #[serde(with = "level_2::variant")]
        allocations: Vec<AllocationId>,
        /// The job that gets the freed capacity.
        for_job: JobId,
        /// Why the slots are revoked.
        cause: RevocationCause,
        /// The time until they end; at 0 they end in this command.
        grace_ms: u64,
    },
    /// Withdraws the notices that were given in favour of a job.
    CancelRevocations {
        /// The job.
        #[serde(with = "level_2::variant")]
        for_job: JobId,
    },
    /// A command for an election.
    Election(#[serde(with = "level_2::variant")] ElectionCommand),
    /// A command for a pool or a worker.
    Pool(#[serde(with = "level_2::variant")] super::pool::PoolCommand),
    /// A command for the tokens.
    Token(#[serde(with = "level_2::variant")] super::token::TokenCommand),
    /// A step of a planned move.
    Move(#[serde(with = "level_3::variant")] crate::MoveCommand),
    /// Withdraws the notices of these allocations.
    WithdrawNotices(#[serde(with = "level_3::variant")] Vec<AllocationId>),
    /// A command for the batch or the input files of a job.
    Batch(#[serde(with = "level_3::variant")] BatchCommand),
    /// Changes a submitted batch.
    ControlBatch { job: JobId, control: BatchControl },
    /// Takes the next number that no job has as its id.
    NextJobNumber,
    /// Fixes the digest of an allocation's image for its whole job, unless the job has one.
    PinImage { allocation: AllocationId, digest: Arc<str> },
    /// Changes invitations, or the tokens that have a user or a key.
    Credential(CredentialCommand),
    /// A `RetryTasks` for one task or all, which changes nothing of them. Only old logs hold it.
    RetryLost { job: JobId, task: Option<u32>, lost: BTreeSet<AllocationId> },
    /// Creates a job with its work.
    SubmitJob(JobSubmission),
    /// Moves jobs of the history.
    History(HistoryCommand),
    /// Notes how far the leader's wall clock is ahead of the state's from a time on. No deadline changes.
    CorrectDate { from: LogicalTime, offset_ms: i64 },
    /// Notes that a client has stored and verified a backup.
    ConfirmBackup,
    /// Records the cluster's store, or that it has none.
    SetStore(Option<Arc<StoreRecord>>),
    /// Runs tasks of a batch again.
    RetryTasks(TaskRetry),
    /// Changes a schedule, or submits its run.
    Schedule(ScheduleName, ScheduleAction),
    /// Changes the outbox of notifications.
    Notification(NotificationCommand),
    /// Configures single sign-on, or signs a person in.
    Sso(SsoCommand),
    /// Changes the time limit of a job's running and later tasks. `None` is no limit.
    SetTimeLimit(JobId, Option<u64>),
    /// Creates the jobs of a pipeline: all of them, or none. The `id` of each is the name of its stage. With
    /// an id for the pipeline, the ids of the jobs begin with that.
    SubmitPipeline(Option<JobId>, Vec<JobSubmission>),
    /// A command for a service.
    Service(#[serde(with = "crate::codec::level_8::variant")] crate::ServiceCommand),
}

impl Command {
    /// Whether the command only ends things. Such a command frees room, is small and is idempotent, so it is
    /// served even when the disk or the idempotency table is full.
    pub fn is_release(&self) -> bool {
        if let Self::Election(command) = self {
            return command.is_release();
        }
        matches!(
            self,
            Self::Release { .. }
                | Self::DeleteJob { .. }
                | Self::WriteJob { write: JobWrite::Release(_) | JobWrite::Delete, .. }
                | Self::DeleteQueue { .. }
                | Self::Batch(BatchCommand { action: BatchAction::Cancel, .. })
                | Self::DeregisterTaskManager { .. }
                | Self::LeaveTaskManager { .. }
                | Self::Token(super::token::TokenCommand::Revoke(_))
        )
    }
}
