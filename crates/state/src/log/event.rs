//! Events: notifications of state changes. The state never depends on them.
//!
//! `Event` is released and never changes. Events are part of the chain hash and of the event stream.

use serde::{Deserialize, Serialize};

use super::election::ElectionEvent;
use crate::allocation::EndReason;
use crate::codec::{FeatureLevel, level_2};
use crate::ids::{
    AllocationId, Epoch, FencingToken, JobId, QueueName, RequirementVersion, SessionNumber, TaskManagerId,
};
use crate::job::JobEnd;
use crate::task_manager::Condition;
use crate::{Health, LogicalTime};

/// One change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    /// A node leads.
    SessionBegan {
        /// The session.
        session: SessionNumber,
        /// The node.
        node_id: u64,
    },
    /// A TaskManager registered.
    TaskManagerRegistered {
        /// The TaskManager.
        id: TaskManagerId,
        /// Under which number.
        epoch: Epoch,
    },
    /// A TaskManager's condition changed.
    TaskManagerChanged {
        /// The TaskManager.
        id: TaskManagerId,
        /// The new condition.
        condition: Condition,
    },
    /// A TaskManager is no longer known.
    TaskManagerRemoved {
        /// The TaskManager.
        id: TaskManagerId,
    },
    /// A job was put.
    JobPut {
        /// The job.
        id: JobId,
    },
    /// A job ended.
    JobFinished {
        /// The job.
        id: JobId,
        /// Why the job ended.
        reason: JobEnd,
    },
    /// A finished job is no longer listed.
    JobForgotten {
        /// The job.
        id: JobId,
    },
    /// A slot was granted.
    AllocationGranted {
        /// The allocation.
        id: AllocationId,
        /// The job.
        job: JobId,
        /// The TaskManager.
        task_manager: TaskManagerId,
        /// The index of the slot.
        slot_index: u32,
        /// The fencing token of the grant.
        fencing_token: FencingToken,
    },
    /// A TaskManager confirmed an allocation.
    AllocationActive {
        /// The allocation.
        id: AllocationId,
    },
    /// An allocation ended.
    AllocationEnded {
        /// The allocation.
        id: AllocationId,
        /// The job.
        job: JobId,
        /// The TaskManager.
        task_manager: TaskManagerId,
        /// Why the allocation ended.
        reason: EndReason,
    },
    /// A job declared requirements.
    RequirementsPut {
        /// The job.
        job: JobId,
        /// Their version.
        version: RequirementVersion,
    },
    /// A queue was put.
    QueuePut {
        /// The queue.
        name: QueueName,
    },
    /// A queue was deleted.
    QueueDeleted {
        /// The queue.
        name: QueueName,
    },
    /// Settings changed.
    SettingsChanged,
    /// A node id was minted.
    NodeIdMinted {
        /// The node id.
        node_id: u64,
    },
    /// An upgrade was finalized.
    FeatureLevelRaised {
        /// The new level.
        #[serde(with = "level_2::variant")]
        level: FeatureLevel,
    },
    /// The kept cordon of an absent TaskManager changed.
    KeptCordonChanged {
        /// The TaskManager.
        #[serde(with = "level_2::variant")]
        id: TaskManagerId,
        /// The condition in which it returns.
        condition: Condition,
    },
    /// A TaskManager's health or its stuck slots changed.
    TaskManagerHealthChanged {
        /// The TaskManager.
        #[serde(with = "level_2::variant")]
        id: TaskManagerId,
        /// Its health.
        health: Health,
        /// The number of its stuck slots.
        stuck_slots: u32,
    },
    /// An allocation got notice, or its notice was withdrawn.
    AllocationRevoking {
        /// The allocation.
        #[serde(with = "level_2::variant")]
        id: AllocationId,
        /// Its job.
        job: JobId,
        /// Its TaskManager.
        task_manager: TaskManagerId,
        /// When it ends; `None` if the notice was withdrawn.
        at: Option<LogicalTime>,
    },
    /// An election changed.
    Election(#[serde(with = "level_2::variant")] ElectionEvent),
    /// A pool or a worker changed.
    Pool(#[serde(with = "level_2::variant")] super::pool::PoolEvent),
    /// A token was created or removed.
    Token(#[serde(with = "level_2::variant")] super::token::TokenEvent),
    /// A planned move has made a step.
    AllocationMoving(#[serde(with = "crate::codec::level_3::variant")] std::sync::Arc<crate::MoveCommand>),
    /// A batch was submitted, or its tasks have changed.
    BatchChanged {
        /// Its job.
        #[serde(with = "crate::codec::level_3::variant")]
        job: JobId,
        /// How far it has come.
        phase: crate::BatchPhase,
    },
    /// The health of a replica has changed, a ready one has ended, or an update is complete.
    ReplicasChanged {
        /// Its job.
        #[serde(with = "crate::codec::level_8::variant")]
        job: JobId,
    },
}
