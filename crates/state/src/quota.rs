//! Quota: how much more a job may be granted under all the limits on its queue's path.
//!
//! The planner and `apply` share this code. It folds the limits into the `maximum` of one queue, so that a
//! slot costs one check.
//!
//! A queue withholds `guaranteed - lending_limit - used`. Other queues must leave that amount free, in the
//! fleet and under the ceilings of common ancestors. A grant that stays within what its own queue withholds
//! is exempt.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use crate::{
    Job, Name, Queue, QueueName, QueuePhase, QueuePolicy, Rejection, Resource, ResourceLimit, State,
    StrategyName,
};

/// The setting of a queue that a [`Headroom`] comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LimitKind {
    /// Its `maximum`.
    Maximum,
    /// Its `guaranteed` and `borrowing_limit`.
    Borrowing,
    /// The `lending_limit` of other queues.
    Lending,
    /// Its `running_jobs_max`.
    RunningJobs,
}

/// How much more one limit allows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Headroom<'a> {
    /// The queue at which the limit applies.
    pub queue: &'a QueueName,
    /// Which limit.
    pub kind: LimitKind,
    /// The resource.
    pub resource: Resource,
    /// The amount.
    pub left: u64,
    /// The person whom an `owner_maximum` limits.
    pub owner: Option<&'a Name>,
}

impl fmt::Display for Headroom<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { queue, kind, resource, left, owner } = self;
        let left = resource.format(*left);
        if let Some(owner) = owner {
            return write!(f, "the owner_maximum of queue `{queue}` leaves {left} {resource} to `{owner}`");
        }
        match kind {
            LimitKind::Maximum => write!(f, "the maximum of queue `{queue}` leaves {left} {resource}"),
            LimitKind::Borrowing => {
                write!(f, "the borrowing_limit of queue `{queue}` leaves {left} {resource}")
            }
            LimitKind::Lending => {
                write!(f, "the lending_limit of other queues leaves {left} {resource} to queue `{queue}`")
            }
            LimitKind::RunningJobs => write!(f, "queue `{queue}` is at its running_jobs_max"),
        }
    }
}

impl Queue {
    /// The ceilings on the queue's own use.
    pub fn ceilings(&self) -> impl Iterator<Item = (LimitKind, Resource, u64)> {
        let maximum = self.maximum.iter().map(|(resource, limit)| (LimitKind::Maximum, resource, limit));
        maximum.chain(self.policy.borrowing_limit.iter().map(|(resource, limit)| {
            let guaranteed = self.policy.guaranteed.get(&resource).unwrap_or(0);
            (LimitKind::Borrowing, resource, guaranteed.saturating_add(limit))
        }))
    }

    /// The part of its guarantee that the queue never lends.
    pub fn kept(&self, resource: &Resource) -> u64 {
        let (guaranteed, lent) =
            (self.policy.guaranteed.get(resource), self.policy.lending_limit.get(resource));
        guaranteed.zip(lent).map_or(0, |(guaranteed, lent)| guaranteed.saturating_sub(lent))
    }
}

/// For one resource: what the children of each queue withhold together. `None` is the root.
struct Withheld<'a>(BTreeMap<Option<&'a QueueName>, u64>);

impl<'a> Withheld<'a> {
    fn of(state: &'a State, resource: &Resource) -> Self {
        let mut by_depth = BTreeMap::new();
        for lender in &state.indexes.lenders {
            let depth = state.queue_path(lender).count();
            for (steps, (name, queue)) in state.queue_path(lender).enumerate() {
                by_depth.insert((depth - steps, name), queue);
            }
        }
        let mut withheld = Self(BTreeMap::new());
        for ((_, name), queue) in by_depth.into_iter().rev() {
            let own = queue.kept(resource).saturating_sub(queue.used.amount(resource));
            let amount = own.max(withheld.below(Some(name)));
            let sum = withheld.0.entry(queue.policy.parent.as_ref()).or_default();
            *sum = sum.saturating_add(amount);
        }
        withheld
    }

    fn below(&self, queue: Option<&'a QueueName>) -> u64 {
        self.0.get(&queue).copied().unwrap_or(0)
    }
}

impl State {
    /// Every limit on a further grant to `job`. Those of its owner come first.
    pub fn headrooms<'a>(&'a self, job: &'a Job) -> Vec<Headroom<'a>> {
        let mut found = Vec::new();
        if let Some(owner) = self.limited_owner(job) {
            for (queue, resource, ceiling) in self.owner_ceilings(job) {
                let left = ceiling.saturating_sub(self.held_by_owner(owner, (queue, &job.queue), &resource));
                found.push(Headroom { queue, kind: LimitKind::Maximum, resource, left, owner: Some(owner) });
            }
        }

        found.extend(self.queue_headrooms(job));
        found
    }

    fn queue_headrooms<'a>(&'a self, job: &'a Job) -> Vec<Headroom<'a>> {
        let mut found = Vec::new();
        for (name, queue) in self.queue_path(&job.queue) {
            found.extend(queue.ceilings().map(|(kind, resource, limit)| {
                let left = limit.saturating_sub(queue.used.amount(&resource));
                Headroom { queue: name, kind, resource, left, owner: None }
            }));
            let running_max = queue.policy.running_jobs_max.filter(|_| job.usage.slots == 0);
            if running_max.is_some_and(|max| self.queue_load(name).running_jobs >= max) {
                found.push(Headroom {
                    queue: name,
                    kind: LimitKind::RunningJobs,
                    owner: None,
                    resource: Resource::Slots,
                    left: 0,
                });
            }
        }
        let lenders = self.indexes.lenders.iter().filter_map(|name| self.queues.get(name));
        let mut lent: Vec<Resource> = lenders
            .flat_map(|queue| queue.policy.lending_limit.iter())
            .map(|(resource, _)| resource)
            .collect();
        lent.sort();
        lent.dedup();
        for resource in lent {
            if let Some(left) = self.left_by_lenders(&job.queue, &resource) {
                found.push(Headroom {
                    queue: &job.queue,
                    kind: LimitKind::Lending,
                    resource,
                    left,
                    owner: None,
                });
            }
        }
        found
    }

    /// The resources on which the job's queues have a ceiling, for all their jobs or for its owner.
    pub fn limited_resources<'a>(&'a self, job: &Job) -> impl Iterator<Item = Resource> + use<'a> {
        let ceilings = self.queue_path(&job.queue).flat_map(|(_, queue)| queue.ceilings());
        let of_owner = self.owner_ceilings(job).map(|(_, resource, _)| resource);
        ceilings.map(|(_, resource, _)| resource).chain(of_owner)
    }

    /// Whether some queue has a lending limit.
    pub fn has_lenders(&self) -> bool {
        !self.indexes.lenders.is_empty()
    }

    /// The most that `leaf` can get without taking what other queues withhold; `None` if they withhold
    /// nothing.
    fn left_by_lenders(&self, leaf: &QueueName, resource: &Resource) -> Option<u64> {
        let withheld = Withheld::of(self, resource);
        // What the path has withheld for itself so far.
        let mut own = 0_u64;
        let mut left = None;
        let mut limit = |room: u64, by_all: u64, own: u64| {
            if by_all > own {
                let here = room.saturating_sub(by_all).saturating_add(own);
                left = Some(left.map_or(here, |left: u64| left.min(here)));
            }
        };
        for (name, queue) in self.queue_path(leaf) {
            let (used, by_children) = (queue.used.amount(resource), withheld.below(Some(name)));
            for (_, _, ceiling) in queue.ceilings().filter(|(_, limited, _)| limited == resource) {
                limit(ceiling.saturating_sub(used), by_children, own);
            }
            own = own.saturating_add(queue.kept(resource).saturating_sub(used).saturating_sub(by_children));
        }
        let free = self.indexes.capacity().free().get(resource);
        limit(u64::try_from(free).unwrap_or(u64::MAX), withheld.below(None), own);
        left
    }

    /// The queue of `job`, with all limits of its path as its `maximum`, the strategy of its path, and
    /// stopped if an ancestor is.
    pub fn quota_of(&self, job: &Job) -> Option<Cow<'_, Queue>> {
        let queue = self.queues.get(&job.queue)?;
        let policy = &queue.policy;
        let has_own_limits = policy.running_jobs_max.is_some()
            || !policy.borrowing_limit.is_empty()
            || self.limited_owner(job).is_some();
        if policy.parent.is_none() && !has_own_limits && self.indexes.lenders.is_empty() {
            return Some(Cow::Borrowed(queue));
        }
        let mut maximum = ResourceLimit::default();
        for Headroom { resource, left, .. } in self.headrooms(job) {
            let limit = queue.used.amount(&resource).saturating_add(left);
            maximum.set(&resource, maximum.get(&resource).map_or(limit, |known| known.min(limit)));
        }
        let is_stopped = self.queue_path(&job.queue).any(|(_, queue)| queue.phase == QueuePhase::Stopped);
        let phase = if is_stopped { QueuePhase::Stopped } else { QueuePhase::Running };
        let policy =
            QueuePolicy { strategy: self.queue_strategy(&job.queue).cloned(), ..QueuePolicy::default() };
        Some(Cow::Owned(Queue { maximum, phase, used: queue.used.clone(), policy, ..Queue::default() }))
    }

    /// The strategy of the nearest queue on the path of `leaf` that has one.
    pub fn queue_strategy(&self, leaf: &QueueName) -> Option<&StrategyName> {
        self.queue_path(leaf).find_map(|(_, queue)| queue.policy.strategy.as_ref())
    }

    /// Checks that the path of `leaf` may wait for `more` slots; `also` gives a queue's waiting demand
    /// outside the state.
    ///
    /// # Errors
    /// `PendingLimit`.
    pub fn check_pending(
        &self,
        leaf: &QueueName,
        more: u64,
        also: impl Fn(&QueueName) -> u64,
    ) -> Result<(), Rejection> {
        for (name, queue) in self.queue_path(leaf) {
            let Some(limit) = queue.policy.pending_max.filter(|_| more > 0) else { continue };
            let pending = self.queue_load(name).pending_slots + also(name) + more;
            if pending > limit {
                return Err(Rejection::PendingLimit { queue: name.clone(), pending, limit });
            }
        }
        Ok(())
    }
}
