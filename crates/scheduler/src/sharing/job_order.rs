//! The order of the jobs in one leaf queue.
//!
//! In a `fair` leaf, the owner's share of the queue comes before the job's. That share changes with each of
//! the owner's slots, so it is not stored in the keys. The owners have an order of their own, in which only
//! the owner whose use has changed is moved.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::demand::{Arrival, Ticket};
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

/// A job's place among all jobs of its leaf; the lowest goes first.
pub(super) type Rank<'a> = (Reverse<i32>, u64, &'a JobKey);

fn present_share(state: &State, queue: &QueueName, owner: &Name) -> u64 {
    state.used_by_owner(queue, owner).map_or(0, |used| in_parts(dominant_share(state, used)))
}

impl JobKey {
    pub(super) fn ticket(&self) -> Ticket {
        self.arrival.1
    }

    pub(super) fn rank(&self, state: &State, queue: &QueueName) -> Rank<'_> {
        self.rank_with(self.owner_name().map_or(0, |owner| present_share(state, queue, owner)))
    }

    /// A job without an owner stands for itself.
    fn rank_with(&self, present_share: u64) -> Rank<'_> {
        let share = self.owner.as_ref().map_or(self.share, |(_, past_share)| present_share + past_share);
        (self.priority, share, self)
    }

    fn owner_name(&self) -> Option<&Name> {
        self.owner.as_ref().map(|(owner, _)| owner)
    }
}

/// The jobs of one owner, or those that have none.
#[derive(Debug, Clone, Default)]
struct OwnJobs<T> {
    present_share: u64,
    jobs: BTreeMap<JobKey, T>,
}

impl<T> OwnJobs<T> {
    fn ranked(&self) -> impl Iterator<Item = (Rank<'_>, &T)> {
        self.jobs.iter().map(|(key, value)| (key.rank_with(self.present_share), value))
    }

    fn first_rank(&self) -> Option<(Reverse<i32>, u64, JobKey)> {
        self.ranked().next().map(|((priority, share, key), _)| (priority, share, key.clone()))
    }
}

/// Jobs of one leaf in their order, each with a value.
#[derive(Debug, Clone, Default)]
pub(super) struct JobOrder<T> {
    without_owner: OwnJobs<T>,
    by_owner: BTreeMap<Name, OwnJobs<T>>,
    /// The rank of each owner's first job.
    owners: BTreeSet<(Reverse<i32>, u64, JobKey)>,
    /// Without services.
    by_lifetime: BTreeMap<(Reverse<i32>, u64, JobKey), T>,
    count: usize,
}

impl<T: Copy + Default> JobOrder<T> {
    pub(super) fn len(&self) -> usize {
        self.count
    }

    pub(super) fn insert(&mut self, state: &State, queue: &QueueName, key: JobKey, value: T) {
        if let Some(owner) = key.owner_name().filter(|owner| !self.by_owner.contains_key(*owner)) {
            let own = OwnJobs { present_share: present_share(state, queue, owner), jobs: BTreeMap::new() };
            self.by_owner.insert(owner.clone(), own);
        }
        self.insert_for_known_owner(key, value);
    }

    /// Both keys must have the same owner.
    pub(super) fn replace(&mut self, before: &JobKey, after: JobKey, value: T) {
        self.insert_for_known_owner(after, value);
        self.remove(before);
    }

    fn insert_for_known_owner(&mut self, key: JobKey, value: T) {
        if !key.lifetime.is_service() {
            self.by_lifetime.insert((key.priority, key.lifetime.expected_ms, key.clone()), value);
        }
        let owner = key.owner_name().cloned();
        self.change(owner.as_ref(), |own| {
            own.jobs.insert(key, value);
        });
    }

    pub(super) fn remove(&mut self, key: &JobKey) {
        if !key.lifetime.is_service() {
            self.by_lifetime.remove(&(key.priority, key.lifetime.expected_ms, key.clone()));
        }
        self.change(key.owner_name(), |own| {
            own.jobs.remove(key);
        });
    }

    /// Moves the owner to the place that its use now gives it. `None` moves all owners.
    pub(super) fn follow_use(&mut self, state: &State, queue: &QueueName, owner: Option<&Name>) {
        let owners: Vec<_> = match owner {
            Some(owner) => vec![owner.clone()],
            None => self.by_owner.keys().cloned().collect(),
        };
        for owner in &owners {
            self.change(Some(owner), |own| own.present_share = present_share(state, queue, owner));
        }
    }

    /// Changes the jobs of an owner that is listed, and keeps the count and the order of the owners.
    fn change(&mut self, owner: Option<&Name>, change: impl FnOnce(&mut OwnJobs<T>)) {
        let own = match owner {
            Some(owner) => self.by_owner.get_mut(owner),
            None => Some(&mut self.without_owner),
        };
        let Some(own) = own else { return };
        let rank_before = owner.and_then(|_| own.first_rank());
        self.count -= own.jobs.len();
        change(own);
        self.count += own.jobs.len();

        let Some(owner) = owner else { return };
        let rank = own.first_rank();
        if rank.is_none() {
            self.by_owner.remove(owner);
        }
        if rank != rank_before {
            if let Some(before) = &rank_before {
                self.owners.remove(before);
            }
            self.owners.extend(rank);
        }
    }

    pub(super) fn first(&self) -> Option<&JobKey> {
        let of_owners = self.owners.first().map(|(priority, share, key)| (*priority, *share, key));
        let without_owner = self.without_owner.ranked().next().map(|(rank, _)| rank);
        of_owners.into_iter().chain(without_owner).min().map(|(.., key)| key)
    }

    /// The first job that `accepts` holds for. It looks at no owner whose jobs are all behind that job.
    pub(super) fn first_where(&self, accepts: impl Fn(Rank<'_>, T) -> bool) -> Option<&JobKey> {
        let mut best =
            self.without_owner.ranked().find(|(rank, value)| accepts(*rank, **value)).map(|(rank, _)| rank);

        for (priority, share, first) in &self.owners {
            let is_ahead = |rank: Rank<'_>| best.is_none_or(|best| rank < best);
            if !is_ahead((*priority, *share, first)) {
                break;
            }

            let own = self.by_owner.get(first.owner_name()?)?;
            let found = own
                .ranked()
                .take_while(|(rank, _)| is_ahead(*rank))
                .find(|(rank, value)| accepts(*rank, **value));
            best = found.map(|(rank, _)| rank).or(best);
        }
        best.map(|(.., key)| key)
    }

    /// The job that is expected to be shortest, if it has this priority.
    pub(super) fn shortest(&self, priority: Reverse<i32>) -> Option<&JobKey> {
        self.by_lifetime.keys().next().filter(|(highest, ..)| *highest == priority).map(|(.., key)| key)
    }

    /// The shortest job of the highest priority that `accepts` holds for.
    pub(super) fn shortest_where(&self, accepts: impl Fn(Rank<'_>, T) -> bool) -> Option<&JobKey> {
        let mut jobs = self.by_lifetime.iter().map(|((.., key), value)| (key, *value));
        jobs.find(|(key, value)| accepts(self.rank(key), *value)).map(|(key, _)| key)
    }

    pub(super) fn rank<'a>(&self, key: &'a JobKey) -> Rank<'a> {
        let own = key.owner_name().and_then(|owner| self.by_owner.get(owner));
        key.rank_with(own.map_or(0, |own| own.present_share))
    }
}
