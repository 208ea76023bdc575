//! Command outcomes: a reply or a rejection, identical on every replica.
//!
//! These types are released and never change. Each rejection has a stable code and refers only to the state,
//! never to the leader or the network.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::election::{ElectionRejection, ElectionReply};
use super::event::Event;
use crate::allocation::{Allocation, AllocationPhase};
use crate::codec::{FeatureLevel, level_2, level_3};
use crate::ids::{
    AllocationId, Epoch, FencingToken, Generation, JobId, QueueName, RequirementName, RequirementVersion,
    Revision, TaskManagerId,
};
use crate::job::JobSummary;
use crate::queue::Queue;
use crate::resources::ResourceProfile;
use crate::settings::{SettingChanges, SettingError, Settings};
use crate::{LogicalTime, WorkSpec};

/// What applying one record gave.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Applied {
    /// The revision after it.
    pub revision: Revision,
    /// One per command, in order.
    pub outcomes: Vec<Outcome>,
    /// What changed, in order.
    pub events: Vec<Event>,
    /// Hash of everything that was ever applied, outcomes and events included.
    pub chain: ChainHash,
}

/// A running hash; equal on two replicas at one revision, or they have diverged.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChainHash(pub [u8; 32]);

/// The outcome of one command.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Outcome {
    /// The answer. Shared, because the idempotency table keeps it too.
    pub result: Arc<Result<Reply, Rejection>>,
    /// The revision at which it was first given.
    pub revision: Revision,
    /// Whether this is the first answer given again.
    pub replayed: bool,
}

/// A granted slot, as the job sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The allocation.
    pub id: AllocationId,
    /// The job.
    pub job: JobId,
    /// The TaskManager.
    pub task_manager: TaskManagerId,
    /// Where jobs reach it.
    pub address: Arc<str>,
    /// The index of the slot.
    pub slot_index: u32,
    /// What it has.
    pub profile: Arc<ResourceProfile>,
    /// The fencing token of the grant.
    pub fencing_token: FencingToken,
    /// Whether it is confirmed.
    pub phase: AllocationPhase,
    /// The requirement it serves.
    pub requirement: Option<RequirementName>,
    /// The terms of the grant.
    #[serde(with = "level_2")]
    pub work: Option<Arc<WorkSpec>>,
    /// See [`Allocation::deadline`].
    #[serde(with = "level_2")]
    pub deadline: Option<LogicalTime>,
    /// Its devices.
    #[serde(with = "level_2")]
    pub devices: Option<Arc<Vec<crate::DeviceShare>>>,
    /// Whether its TaskManager is lost and may still run the work.
    #[serde(with = "level_3")]
    pub is_unreachable: bool,
    /// Whether it only waits for its work to stop.
    #[serde(with = "level_3")]
    pub is_stopping: bool,
    /// Its part in a batch or a ranked request.
    #[serde(with = "level_3")]
    pub task: Option<Arc<crate::Task>>,
}

impl Grant {
    /// What it takes of its TaskManager's offer.
    pub fn profile_without_devices(&self) -> std::borrow::Cow<'_, ResourceProfile> {
        crate::allocation::without_devices(&self.profile, self.work.as_deref())
    }

    /// An allocation on a TaskManager that is reached at `address`.
    pub(crate) fn for_allocation(id: AllocationId, allocation: &Allocation, address: &Arc<str>) -> Self {
        Self {
            id,
            job: allocation.job.clone(),
            task_manager: allocation.task_manager.clone(),
            address: address.clone(),
            slot_index: allocation.slot_index,
            profile: allocation.profile.clone(),
            fencing_token: allocation.fencing_token,
            phase: allocation.phase,
            requirement: allocation.requirement.clone(),
            work: allocation.work.clone(),
            deadline: allocation.deadline(),
            devices: allocation.devices.clone(),
            task: allocation.task.clone(),
            is_unreachable: allocation.unreachable_until().is_some(),
            is_stopping: allocation.stopping().is_some(),
        }
    }
}

/// A requirement, as the job sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequirementStatus {
    /// The requirement.
    pub name: RequirementName,
    /// Slots it has.
    pub granted: u32,
    /// Slots it lacks.
    pub pending: u32,
}

/// An answer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Reply {
    /// Success, without further data.
    Done,
    /// A TaskManager is registered.
    TaskManagerRegistered {
        /// Whether this is a new registration.
        created: bool,
        /// Its number.
        epoch: Epoch,
        /// The version of `allocations`.
        generation: Generation,
        /// What it should hold.
        allocations: Vec<Grant>,
    },
    /// What a TaskManager confirmed or failed; ids that it does not hold are only counted.
    Confirmed {
        /// Now active (also those that were before).
        active: u32,
        /// Ended because they could not start.
        failed: u32,
        /// Not held by it.
        unknown: u32,
    },
    /// A job is put.
    JobPut {
        /// Whether it is new.
        created: bool,
        /// The job.
        job: Box<JobSummary>,
    },
    /// Slots are granted.
    Allocated {
        /// The granted slots.
        allocations: Vec<Grant>,
        /// How many of those asked for are missing (best effort only).
        missing: u32,
        /// Why they are missing.
        reasons: Vec<RefusalCount>,
    },
    /// Slots are given back.
    Released {
        /// These were held, or had been.
        released: Vec<AllocationId>,
        /// These the job never held.
        unknown: Vec<AllocationId>,
    },
    /// A declaration was accepted.
    RequirementsPut {
        /// Its version.
        version: RequirementVersion,
        /// Its requirements.
        requirements: Vec<RequirementStatus>,
    },
    /// Slots were granted to a declaration.
    Fulfilled {
        /// The new allocations.
        allocations: Vec<AllocationId>,
    },
    /// A queue is put.
    QueuePut {
        /// Whether it is new.
        created: bool,
        /// The queue.
        queue: Box<Queue>,
    },
    /// Settings are changed.
    SettingsPatched(Box<Settings>),
    /// What was due has ended.
    Expired {
        /// How many things.
        count: u32,
    },
    /// A node id.
    NodeId(u64),
    /// Settings are changed, or were so already.
    SettingsChanged {
        /// The settings in force.
        settings: Box<Settings>,
        /// When each was changed last.
        changes: Box<SettingChanges>,
    },
    /// The answer of an election.
    Election(#[serde(with = "level_2::variant")] ElectionReply),
    /// A pool was put; true if it was created.
    PoolPut(#[serde(with = "level_2::variant")] bool),
}

// Hundreds of thousands of answers are stored, so the type must stay small.
const _: () = assert!(size_of::<Result<Reply, Rejection>>() <= 64, "what is large in an answer is boxed");

/// Why one TaskManager does not serve a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum RefusalReason {
    /// It has no free slot.
    NoFreeSlot,
    /// What is free there is less than asked for.
    NotEnoughFree,
    /// Even when empty it is too small.
    TooSmall,
    /// A constraint does not hold there.
    Constraint,
    /// The spread allows no more there.
    Spread,
    /// It takes no new slots (cordoned, draining, drained).
    NotAccepting,
    /// It is lost.
    Lost,
    /// It would do, but the queue's ceiling allows no more.
    QueueMaximum,
    /// It would do, but the queue is stopped.
    QueueStopped,
    /// It would do, but not all slots that were asked for found a place.
    NotEnoughInAll,
    /// It has room, but is blocked for this job or for all jobs after recent failed starts.
    StartFailures,
    /// It is suspect or flapping.
    #[serde(with = "crate::codec::level_2::unit")]
    Unhealthy,
    /// It does not have the launcher.
    #[serde(with = "crate::codec::level_2::unit")]
    NoLauncher,
    /// Another job has it to itself, or the request wants it to itself and it is in use.
    #[serde(with = "crate::codec::level_2::unit")]
    Exclusive,
    /// It would do, but it is reserved for demand that is ahead in the order.
    #[serde(with = "crate::codec::level_2::unit")]
    Reserved,
    /// It, its pool or the launcher is kept for other queues.
    #[serde(with = "level_3::unit")]
    KeptForQueues,
}

impl RefusalReason {
    /// The stable name of the reason in answers.
    pub fn code(self) -> &'static str {
        match self {
            Self::NoFreeSlot => "no_free_slot",
            Self::NotEnoughFree => "not_enough_free",
            Self::TooSmall => "too_small",
            Self::Constraint => "constraint",
            Self::Spread => "spread",
            Self::NotAccepting => "not_accepting",
            Self::Lost => "lost",
            Self::QueueMaximum => "queue_maximum",
            Self::QueueStopped => "queue_stopped",
            Self::NotEnoughInAll => "not_enough_in_all",
            Self::StartFailures => "recent_start_failures",
            Self::Unhealthy => "unhealthy",
            Self::NoLauncher => "no_launcher",
            Self::Exclusive => "exclusive",
            Self::Reserved => "reserved",
            Self::KeptForQueues => "kept_for_queues",
        }
    }
}

/// How many TaskManagers refuse for one reason. Over one request the counts add up to the TaskManagers looked
/// at.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusalCount {
    /// The reason for the refusal.
    pub reason: RefusalReason,
    /// The number of TaskManagers.
    pub task_managers: u32,
}

/// A refusal: deterministic, with a stable code; it leaves the state as it was.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Rejection {
    /// The round was decided by a session that has been replaced. Nothing was done.
    #[error("the leader changed before this was decided; nothing was done")]
    StaleSession,
    /// The key was used for another request.
    #[error("the idempotency key was used for another request")]
    IdempotencyKeyReused,
    /// No room to remember another key.
    #[error("the table of idempotency keys is full of keys younger than the retention")]
    IdempotencyTableFull,
    /// No such TaskManager.
    #[error("no TaskManager `{0}` is registered")]
    UnknownTaskManager(TaskManagerId),
    /// The registration is not the current one.
    #[error("epoch {given} is not the current registration {current}")]
    StaleEpoch {
        /// What was given.
        given: Epoch,
        /// What is current.
        current: Epoch,
    },
    /// No such job, or it is finished.
    #[error("there is no job `{0}`, or it is deleted or has expired")]
    UnknownJob(JobId),
    /// Another job leader speaks for the job.
    #[error("another job master is in charge of job `{0}`")]
    StaleJobMaster(JobId),
    /// The job holds slots in another queue.
    #[error("job `{0}` holds slots and can not change its queue")]
    JobHoldsSlots(JobId),
    /// No such queue.
    #[error("no queue `{0}` exists")]
    UnknownQueue(QueueName),
    /// The queue still has jobs.
    #[error("queue `{0}` still has jobs")]
    QueueInUse(QueueName),
    /// The queue holds more than the new maximum.
    #[error("queue `{0}` holds more than the maximum asked for")]
    QueueAboveMaximum(QueueName),
    /// The default queue cannot be deleted.
    #[error("the queue `{0}` can not be deleted")]
    QueueProtected(QueueName),
    /// Not enough slots.
    #[error("not enough slots{}{}", if shortfall.is_some() { ": " } else { "" }, shortfall.as_deref().unwrap_or(""))]
    InsufficientResources {
        /// Why, counted.
        reasons: Vec<RefusalCount>,
        /// The amounts, in words.
        #[serde(with = "level_2")]
        shortfall: Option<Arc<str>>,
    },
    /// The decision no longer fits the state. Nothing was done.
    #[error("the decision no longer fits: {0}")]
    StaleDecision(StaleDecision),
    /// The version is not above the last one.
    #[error("version {given} is below the current version {current}")]
    StaleVersion {
        /// What was given.
        given: RequirementVersion,
        /// The current version.
        current: RequirementVersion,
    },
    /// The version was already declared with different requirements.
    #[error("version {0} was used for other requirements; a change needs a higher version")]
    VersionReused(RequirementVersion),
    /// The job never held the allocation.
    #[error("no allocation `{0}` of this job ever existed")]
    UnknownAllocation(AllocationId),
    /// A bound of the state is reached.
    #[error("the limit of {limit} {what} is reached")]
    LimitReached {
        /// What is limited.
        what: String,
        /// The limit.
        limit: u64,
    },
    /// A setting is out of its range.
    #[error(transparent)]
    InvalidSetting(SettingError),
    /// The command is malformed. The API normally refuses it earlier.
    #[error("{field}: {problem}")]
    InvalidCommand {
        /// The field, as the API names it.
        field: String,
        /// What is wrong with it.
        problem: String,
    },
    /// The log is of another cluster.
    #[error("the record belongs to another cluster")]
    WrongCluster,
    /// The command needs a higher feature level. The leader refuses it before it reaches the log.
    #[error(
        "this needs feature level {needed} and the cluster is at {current}; run `slotkeeper finalize-upgrade`"
    )]
    UpgradeNotFinalized {
        /// The level that the command needs.
        #[serde(with = "level_2::variant")]
        needed: FeatureLevel,
        /// The level of the cluster.
        current: FeatureLevel,
    },
    /// A session that another one has displaced registers again.
    #[error("another running agent has registered as `{0}`; give each agent an id of its own")]
    TaskManagerIdInUse(#[serde(with = "level_2::variant")] TaskManagerId),
    /// The queue is the parent of others.
    #[error("queue `{0}` has child queues")]
    QueueHasChildren(#[serde(with = "level_2::variant")] QueueName),
    /// The queue's limit on waiting demand.
    #[error("queue `{queue}` would wait for {pending} slots, and its pending_max is {limit}")]
    PendingLimit {
        /// The queue with the limit.
        #[serde(with = "level_2::variant")]
        queue: QueueName,
        /// The slots that would wait.
        pending: u64,
        /// The limit.
        limit: u64,
    },
    /// An election refuses.
    #[error(transparent)]
    Election(#[serde(with = "level_2::variant")] ElectionRejection),
    /// No such pool.
    #[error("pool `{0}` does not exist")]
    UnknownPool(#[serde(with = "level_2::variant")] crate::PoolName),
    /// The tokens refuse.
    #[error(transparent)]
    Token(#[serde(with = "level_2::variant")] super::token::TokenRejection),
    /// A new process registers, and knows nothing of the work that the earlier one keeps.
    #[error(
        "an earlier agent with the id `{0}` may still run work that has `keep_for`; start this agent with that \
         one's work directory, wait until `keep_for` is over, or remove the TaskManager if its machine is gone"
    )]
    WorkMayStillRun(#[serde(with = "level_3::variant")] TaskManagerId),
    /// The key's sequence has reached this higher number.
    #[error("the sequence of this idempotency key has reached number {0}, and keeps no earlier answer")]
    IdempotencyKeySuperseded(#[serde(with = "level_3::variant")] u64),
    /// A job has one batch, or requirements of its own.
    #[error("job `{0}` has another batch or requirements; delete the job first, or choose another id")]
    BatchConflict(#[serde(with = "level_3::variant")] JobId),
    /// The tenant of this queue gets no new idempotency key. Only the leader gives it.
    #[error("queue `{0}` has used up its share of the idempotency keys; the rest is kept for others")]
    KeyShareUsed(#[serde(with = "level_3::variant")] QueueName),
}

/// Which check of a placement failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum StaleDecision {
    /// The TaskManager has gone, was replaced, or takes no slots.
    #[error("the TaskManager has gone or takes no slots")]
    TaskManager,
    /// It has no free slot.
    #[error("the TaskManager has no free slot")]
    Slot,
    /// What is free there is less.
    #[error("the TaskManager has too little free")]
    Resources,
    /// The queue's ceiling.
    #[error("the queue's maximum would be exceeded")]
    QueueMaximum,
    /// The queue is stopped.
    #[error("the queue is stopped")]
    QueueStopped,
    /// More slots than are wanted.
    #[error("more slots than are wanted")]
    TooMany,
    /// Fewer slots than the least that is useful.
    #[error("fewer slots than the least that is wanted")]
    TooFew,
}

impl Reply {
    /// The reply with the number of a new job. Stored answers and hashes have it as a `NodeId`.
    pub(crate) fn job_number(number: u64) -> Self {
        Self::NodeId(number)
    }

    /// The number that a command has taken for a new job.
    pub fn as_job_number(&self) -> Option<u64> {
        if let Self::NodeId(number) = self { Some(*number) } else { None }
    }
}
