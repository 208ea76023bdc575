//! The order of the jobs in one leaf queue.
//!
//! In a `fair` leaf, the owner's share of the queue comes before the job's. That share changes with each of
//! the owner's slots, so it is not stored in the keys, but looked up when jobs of two owners are compared.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::demand::Arrival;
use super::estimates::Lifetime;
use super::tree::dominant_share;
use slotkeeper_state::{JobId, Name, QueueName, State};

/// A job's place among the jobs of its owner, or in a `fifo` leaf.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct JobKey {
    pub(super) priority: Reverse<i32>,
    /// In a `fair` leaf, the job's dominant share plus its owner's past one; otherwise 0.
    pub(super) share: u64,
    /// Of the job's first ready demand, as is the lifetime.
    pub(super) arrival: Arrival,
    pub(super) lifetime: Lifetime,
    pub(super) job: JobId,
    /// In a `fair` leaf, the owner and that owner's past share.
    pub(super) owner: Option<(Name, u64)>,
}

/// A share in parts per 10^12.
#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a share is between 0 and 2")]
pub(super) fn in_parts(share: f64) -> u64 {
    (share * 1e12).round() as u64
}

impl JobKey {
    /// The job's place among all jobs of `queue`. A job without an owner stands for itself.
    pub(super) fn rank(&self, state: &State, queue: &QueueName) -> (Reverse<i32>, u64, &Self) {
        let owner_share = self.owner.as_ref().map_or(self.share, |(owner, past_share)| {
            let present = state.used_by_owner(queue, owner).map_or(0.0, |used| dominant_share(state, used));
            in_parts(present) + past_share
        });
        (self.priority, owner_share, self)
    }

    fn owner_name(&self) -> Option<Name> {
        self.owner.as_ref().map(|(owner, _)| owner.clone())
    }
}

/// The jobs of one leaf that have ready demand.
#[derive(Debug, Clone, Default)]
pub(super) struct ReadyJobs {
    by_owner: BTreeMap<Option<Name>, BTreeSet<JobKey>>,
    /// Without services.
    by_lifetime: BTreeSet<(Reverse<i32>, u64, JobKey)>,
    count: usize,
}

impl ReadyJobs {
    pub(super) fn len(&self) -> usize {
        self.count
    }

    pub(super) fn insert(&mut self, key: JobKey) {
        if !key.lifetime.is_service() {
            self.by_lifetime.insert((key.priority, key.lifetime.expected_ms, key.clone()));
        }
        self.count += usize::from(self.by_owner.entry(key.owner_name()).or_default().insert(key));
    }

    pub(super) fn remove(&mut self, key: &JobKey) {
        if !key.lifetime.is_service() {
            self.by_lifetime.remove(&(key.priority, key.lifetime.expected_ms, key.clone()));
        }
        let owner = key.owner_name();
        let Some(own) = self.by_owner.get_mut(&owner) else { return };
        self.count -= usize::from(own.remove(key));
        if own.is_empty() {
            self.by_owner.remove(&owner);
        }
    }

    pub(super) fn first(&self, state: &State, queue: &QueueName) -> Option<&JobKey> {
        let mut firsts = self.by_owner.values().filter_map(BTreeSet::first);
        if self.by_owner.len() == 1 { firsts.next() } else { firsts.min_by_key(|key| key.rank(state, queue)) }
    }

    /// The job that is expected to be shortest, if it has this priority.
    pub(super) fn shortest(&self, priority: Reverse<i32>) -> Option<&JobKey> {
        self.by_lifetime.first().filter(|(highest, ..)| *highest == priority).map(|(.., key)| key)
    }
}
