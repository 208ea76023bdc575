//! The record of a job and its declared requirements.
//!
//! - `requirements` is the complete latest declaration, with a version.
//! - `allocations` lists everything that the job holds. A finished job holds nothing.
//! - Heartbeats are tracked in the leader's memory, not here.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::batch::BatchJob;
use super::task::{FilesId, Upload};
use super::work::WorkSpec;
use crate::codec::{level_2, level_3, moved_in_8};
use crate::collections::cow_set::CowSet;
use crate::entities::capacity::resources::{ResourceProfile, Usage};
use crate::entities::framework::constraint::PlacementRules;
use crate::entities::ids::{
    AllocationId, Epoch, JobMasterId, LogicalTime, Name, QueueName, RequirementName, RequirementVersion,
    Revision,
};

/// Whether a job may hold slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobPhase {
    /// The job may hold slots.
    Running,
    /// It ended and holds nothing.
    Finished {
        /// When the job ended.
        at: LogicalTime,
        /// Why the job ended.
        reason: JobEnd,
    },
}

/// Why a job ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobEnd {
    /// It was deleted.
    Deleted,
    /// Its leader's lease ran out.
    LeaseExpired,
}

/// A named set of equal slots that a job wants.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Requirement {
    /// The requirement's name, unique in the declaration.
    pub name: RequirementName,
    /// What each slot must have; `None` is the default slot of the TaskManager.
    pub profile: Option<ResourceProfile>,
    /// The minimum number of slots, granted all at once or not at all.
    pub min: u32,
    /// As many as it can use; at least `min`.
    pub desired: u32,
    /// The placement rules.
    pub rules: PlacementRules,
    /// The terms of each grant.
    #[serde(with = "level_2")]
    pub work: Option<Arc<WorkSpec>>,
}

/// A requirement and what serves it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequirementState {
    /// What is wanted.
    pub requirement: Requirement,
    /// What serves it.
    pub granted: CowSet<AllocationId>,
    /// Since when the requirement has lacked slots. Orders requirements of equal priority.
    pub pending_since: LogicalTime,
    /// The revision that goes with `pending_since`; breaks ties.
    pub pending_in: Revision,
    /// Its planned moves.
    #[serde(with = "crate::codec::level_3")]
    pub moves: crate::entities::capacity::moves::Moves,
    /// Set if its slots are replicas.
    #[serde(with = "crate::codec::level_8")]
    pub rollout: Option<Arc<crate::Rollout>>,
}

impl RequirementState {
    /// Slots that are still missing.
    pub fn pending(&self) -> u32 {
        (self.requirement.desired + self.surge()).saturating_sub(self.held())
    }

    pub fn held(&self) -> u32 {
        u32::try_from(self.granted.len()).unwrap_or(u32::MAX)
    }

    /// Slots that are missing to the minimum.
    pub fn below_minimum(&self) -> u32 {
        self.requirement.min.saturating_sub(self.held())
    }
}

/// One job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    /// The queue that the job is charged to.
    pub queue: QueueName,
    /// Higher goes first.
    pub priority: i32,
    /// The job leader that may speak for it, if it names one.
    pub job_master_id: Option<JobMasterId>,
    /// How long it lives without a heartbeat; `None` is for ever.
    pub lease_ms: Option<u64>,
    /// This declaration of the job; a verdict on an older one is refused.
    pub epoch: Epoch,
    /// Whether it may hold slots.
    pub phase: JobPhase,
    /// Version of `requirements`. Only grows, also when the job is put again after it ended.
    pub requirements_version: RequirementVersion,
    /// What it declares, by name.
    pub requirements: BTreeMap<RequirementName, RequirementState>,
    /// All that it holds, declared or imperative.
    pub allocations: CowSet<AllocationId>,
    /// The sum over `allocations`.
    pub usage: Usage,
    /// When it was first put.
    pub created_at: LogicalTime,
    /// Its batch, which owns its requirements.
    #[serde(with = "level_3")]
    pub batch: Option<Arc<BatchJob>>,
    /// Its input files.
    #[serde(with = "level_3")]
    pub uploads: BTreeMap<FilesId, Upload>,
    /// The last fencing token before it was created; `None` for a job created below level 3.
    #[serde(with = "crate::codec::level_3")]
    pub earlier_tokens: Option<crate::entities::ids::FencingToken>,
    /// The user of the token that created it, or else that token's name.
    #[serde(with = "moved_in_8")]
    pub owner: Option<Name>,
    /// Whether the owner is a token's user.
    #[serde(with = "moved_in_8")]
    pub is_owned_by_user: bool,
    /// Whether only its owner and operators see the values of its variables.
    #[serde(with = "moved_in_8")]
    pub has_private_env: bool,
    /// Whether a request has got it launched work.
    #[serde(with = "moved_in_8")]
    pub has_run: bool,
    /// A text for people, which need not be unique.
    #[serde(with = "moved_in_8")]
    pub name: Option<Arc<str>>,
    /// The digest of each image that its work has named.
    #[serde(with = "moved_in_8")]
    pub images: BTreeMap<Arc<str>, Arc<str>>,
}

impl Job {
    /// When `Command::ExpireDue` has work with its batch or its uploads.
    pub(crate) fn due_at(&self) -> Option<LogicalTime> {
        let batch = self.batch.as_ref().and_then(|batch| batch.expires_at.or(batch.retries_at()));
        let review = self.batch.as_ref().and_then(|batch| batch.faults.review_at);
        let hold = self.batch.as_ref().and_then(|batch| batch.controls.stays_until);
        self.uploads.values().map(|upload| upload.kept_until).chain(batch).chain(review).chain(hold).min()
    }

    /// Its batch, if that has ended and the job is not deleted.
    pub(crate) fn ended_batch(&self) -> Option<&BatchJob> {
        self.batch.as_deref().filter(|batch| batch.expires_at.is_some())
    }

    /// The end of its batch, if nothing keeps that in the working state.
    pub(crate) fn packable_since(&self) -> Option<LogicalTime> {
        let batch = self.ended_batch()?;
        let stays =
            !batch.running.is_empty() || batch.controls.stays_until.is_some() || self.lease_ms.is_some();
        if stays { None } else { batch.ended_at }
    }

    pub(crate) fn is_gang_batch(&self) -> bool {
        self.batch.as_ref().is_some_and(|batch| batch.is_gang())
    }

    /// Whether it may hold slots. That is also true of a batch whose tasks have finished.
    pub fn is_running(&self) -> bool {
        self.is_registered()
    }

    /// Whether the job is neither deleted nor expired.
    pub fn is_registered(&self) -> bool {
        self.phase == JobPhase::Running
    }

    /// The job without its lists, as answers show it.
    pub fn summary(&self) -> JobSummary {
        JobSummary {
            queue: self.queue.clone(),
            priority: self.priority,
            job_master_id: self.job_master_id.clone(),
            lease_ms: self.lease_ms,
            epoch: self.epoch,
            phase: self.phase,
            requirements_version: self.requirements_version,
            usage: self.usage.clone(),
            pending: self.pending(),
            created_at: self.created_at,
        }
    }

    /// Slots that its requirements lack.
    pub fn pending(&self) -> u64 {
        self.requirements.values().map(|line| u64::from(line.pending())).sum()
    }
}

/// A job without its lists: what answers show, and what the idempotency table can afford to remember.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobSummary {
    /// See [`Job::queue`].
    pub queue: QueueName,
    /// See [`Job::priority`].
    pub priority: i32,
    /// See [`Job::job_master_id`].
    pub job_master_id: Option<JobMasterId>,
    /// See [`Job::lease_ms`].
    pub lease_ms: Option<u64>,
    /// See [`Job::epoch`].
    pub epoch: Epoch,
    /// See [`Job::phase`].
    pub phase: JobPhase,
    /// See [`Job::requirements_version`].
    pub requirements_version: RequirementVersion,
    /// See [`Job::usage`].
    pub usage: Usage,
    /// Slots that its declaration still lacks.
    pub pending: u64,
    /// See [`Job::created_at`].
    pub created_at: LogicalTime,
}

/// A change of a job; `None` leaves a field as it is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobPatch {
    /// See [`Job::queue`].
    pub queue: Option<QueueName>,
    /// See [`Job::priority`].
    pub priority: Option<i32>,
    /// See [`Job::job_master_id`].
    pub job_master_id: Option<Option<JobMasterId>>,
    /// See [`Job::lease_ms`].
    pub lease_ms: Option<Option<u64>>,
    #[serde(with = "moved_in_8")]
    pub details: crate::JobDetailsPatch,
}
