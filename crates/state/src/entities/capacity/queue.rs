//! Queue: the account that jobs are charged to, and a node of the queue tree.
//!
//! Only leaves have jobs. `used` is the sum over the allocations in the queue's subtree. `quota.rs` has the
//! limits on it.

use serde::{Deserialize, Serialize};

use super::queue_limits::{QueueLimits, QueueLimitsPatch};
use super::resource_kind::ResourceSum;
use super::resources::{ResourceLimit, Usage};
use crate::codec::{level_2, level_3, moved_in_8};
use crate::entities::ids::{LogicalTime, QueueName, Revision, StrategyName};

/// Whether a queue takes new grants.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueuePhase {
    /// The queue takes new grants.
    #[default]
    Running,
    /// The queue takes no new grants; existing ones stay.
    Stopped,
}

/// One queue.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Queue {
    /// The hard ceiling.
    pub maximum: ResourceLimit,
    /// Whether it takes new grants.
    pub phase: QueuePhase,
    /// What its jobs hold.
    pub used: Usage,
    /// How many jobs are in it and not finished.
    pub jobs: u64,
    /// The revision of the last change of its configuration.
    pub changed_in: Revision,
    /// Its place in the tree and its share.
    #[serde(with = "level_2")]
    pub policy: QueuePolicy,
    /// Whether its last change was forced and left `used` above `maximum`.
    #[serde(with = "level_2")]
    pub is_lowered_by_force: bool,
    /// Its use over time.
    #[serde(with = "level_2")]
    pub meter: Meter,
    /// Its own limits on tasks and owners. Those of its ancestors apply too.
    #[serde(with = "moved_in_8")]
    pub limits: QueueLimits,
}

impl Queue {
    /// What an operator has set.
    pub fn config(&self) -> QueueConfig {
        QueueConfig {
            maximum: self.maximum.clone(),
            phase: self.phase,
            policy: self.policy.clone(),
            limits: self.limits.clone(),
        }
    }
}

/// The order of jobs of one priority in a leaf.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobOrdering {
    /// The longest wait first.
    #[default]
    Fifo,
    /// The lowest dominant share first.
    Fair,
}

/// How a queue shares the fleet. The default is a leaf below the root, with weight 1 and no limits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueuePolicy {
    /// `None` is the root.
    pub parent: Option<QueueName>,
    /// Its share among its siblings, above the guarantees.
    pub weight: u32,
    /// What it gets before any sibling that is at its own guarantee.
    pub guaranteed: ResourceLimit,
    /// How much it may use above its guarantee.
    pub borrowing_limit: ResourceLimit,
    /// How much of its unused guarantee other queues may use.
    pub lending_limit: ResourceLimit,
    /// The order of its jobs.
    pub ordering: JobOrdering,
    /// Jobs in its subtree that may hold slots at once.
    pub running_jobs_max: Option<u64>,
    /// Slots that the jobs in its subtree may wait for.
    pub pending_max: Option<u64>,
    /// The strategy for jobs in its subtree that name none; `None` is the parent's, or that of the settings.
    pub strategy: Option<StrategyName>,
    /// The highest priority that a job in its subtree may be given.
    #[serde(with = "level_3")]
    pub priority_max: Option<i32>,
}

impl Default for QueuePolicy {
    fn default() -> Self {
        Self {
            parent: None,
            weight: 1,
            guaranteed: ResourceLimit::default(),
            borrowing_limit: ResourceLimit::default(),
            lending_limit: ResourceLimit::default(),
            ordering: JobOrdering::Fifo,
            running_jobs_max: None,
            pending_max: None,
            strategy: None,
            priority_max: None,
        }
    }
}

/// Everything that an operator sets on a queue.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueConfig {
    /// See [`Queue::maximum`].
    pub maximum: ResourceLimit,
    /// See [`Queue::phase`].
    pub phase: QueuePhase,
    /// See [`Queue::policy`].
    pub policy: QueuePolicy,
    /// See [`Queue::limits`].
    #[serde(with = "moved_in_8")]
    pub limits: QueueLimits,
}

/// A change of a queue; `None` leaves a field as it is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the fields are those of `QueueConfig` and `QueuePolicy`")]
pub struct QueuePatch {
    pub maximum: Option<ResourceLimit>,
    pub phase: Option<QueuePhase>,
    pub parent: Option<Option<QueueName>>,
    pub weight: Option<u32>,
    pub guaranteed: Option<ResourceLimit>,
    pub borrowing_limit: Option<ResourceLimit>,
    pub lending_limit: Option<ResourceLimit>,
    pub ordering: Option<JobOrdering>,
    pub running_jobs_max: Option<Option<u64>>,
    pub pending_max: Option<Option<u64>>,
    pub strategy: Option<Option<StrategyName>>,
    #[serde(with = "level_3")]
    pub priority_max: Option<Option<i32>>,
    #[serde(with = "moved_in_8")]
    pub limits: QueueLimitsPatch,
}

impl QueuePatch {
    /// `config` with this change.
    pub fn applied_to(self, QueueConfig { maximum, phase, policy, limits }: QueueConfig) -> QueueConfig {
        QueueConfig {
            maximum: self.maximum.unwrap_or(maximum),
            phase: self.phase.unwrap_or(phase),
            policy: QueuePolicy {
                parent: self.parent.unwrap_or(policy.parent),
                weight: self.weight.unwrap_or(policy.weight),
                guaranteed: self.guaranteed.unwrap_or(policy.guaranteed),
                borrowing_limit: self.borrowing_limit.unwrap_or(policy.borrowing_limit),
                lending_limit: self.lending_limit.unwrap_or(policy.lending_limit),
                ordering: self.ordering.unwrap_or(policy.ordering),
                running_jobs_max: self.running_jobs_max.unwrap_or(policy.running_jobs_max),
                pending_max: self.pending_max.unwrap_or(policy.pending_max),
                strategy: self.strategy.unwrap_or(policy.strategy),
                priority_max: self.priority_max.unwrap_or(policy.priority_max),
            },
            limits: self.limits.applied_to(limits),
        }
    }
}

/// The integral of a queue's use over time, for chargeback.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Meter {
    /// Resource-milliseconds up to `at`.
    total: ResourceSum,
    at: LogicalTime,
}

impl Meter {
    /// Resource-milliseconds up to `now`, for a queue that has held `used` since the last change.
    pub fn reading(&self, used: &Usage, now: LogicalTime) -> ResourceSum {
        let mut meter = self.clone();
        meter.advance(used, now);
        meter.total
    }

    /// Call before `used` changes. The first call only starts the meter.
    pub(crate) fn advance(&mut self, used: &Usage, now: LogicalTime) {
        if now > self.at {
            if self.at != LogicalTime::default() {
                self.total.add(used.slots, &used.profile, now.0 - self.at.0);
            }
            self.at = now;
        }
    }
}
