//! Which queues must give slots back to an asker. Both sides are judged by the resources that the asker
//! lacks.
//!
//! The asker stays within its guarantee of each such resource. A borrower is above its guarantee of one of
//! them, so it cannot take the slots back. A guarantee that names none of them counts as a whole.

use super::tree::{Tree, dominant_share, guarantee_ratio};
use crate::filter::Part;
use slotkeeper_state::capacity::EquivalenceClass;
use slotkeeper_state::{Device, Queue, QueueName, Resource, State, Usage};

/// The resources that `usage` has.
pub(super) fn resources_of(usage: &Usage) -> impl Iterator<Item = Resource> {
    usage
        .profile
        .amounts()
        .filter(|(_, amount)| *amount > 0)
        .map(|(resource, _)| resource)
        .chain([Resource::Slots])
}

/// The resources of which `shape` has too little for one slot of `part`, which costs `cost`.
pub(super) fn lacking_on(shape: &EquivalenceClass, part: &Part<'_>, cost: &Usage) -> Vec<Resource> {
    let lacks_device = part.devices().is_some_and(|devices| !shape.devices().has_room(devices));
    let lacks = |resource: &Resource| match resource {
        Resource::Extended(name) if Device::kind_of(name).is_some() => lacks_device,
        _ => shape.free_amount(resource) < cost.amount(resource),
    };
    let lacking: Vec<_> = resources_of(cost).filter(lacks).collect();
    if lacking.is_empty() || part.may_use(shape).is_err() { resources_of(cost).collect() } else { lacking }
}

/// One asker that lacks some resources.
pub(super) struct Shortage<'a> {
    pub(super) state: &'a State,
    pub(super) tree: &'a Tree,
    pub(super) leaf: &'a QueueName,
    /// What it is about to be charged.
    pub(super) cost: Usage,
    pub(super) lacking: Vec<Resource>,
}

impl<'a> Shortage<'a> {
    /// `from` and its ancestors below the first that it shares with `other`.
    fn apart(&self, from: &QueueName, other: &QueueName) -> impl Iterator<Item = (&'a QueueName, &'a Queue)> {
        self.state.queue_path(from).take_while(|(name, _)| !self.state.is_within_queue(other, name))
    }

    /// The asker's largest used/guaranteed after the grant, against the jobs of `other`.
    fn own_ratio(&self, other: &QueueName, counts: impl Fn(&Resource) -> bool + Copy) -> Option<f64> {
        let ratio = |(name, queue): (_, &Queue)| {
            guarantee_ratio(self.tree.guarantee(name), &queue.used.checked_add(&self.cost)?, counts)
        };
        self.apart(self.leaf, other).filter_map(ratio).reduce(f64::max)
    }

    fn lacks(&self, resource: &Resource) -> bool {
        self.lacking.contains(resource)
    }

    /// The used/guaranteed of a queue on the path of the borrower `other`.
    fn ratio(&self, other: &QueueName, name: &QueueName, used: &Usage) -> f64 {
        let guarantee = self.tree.guarantee(name);
        let ratio = guarantee_ratio(guarantee, used, |resource| self.lacks(resource)).or_else(|| {
            // A guaranteed slot includes whatever resources it has.
            let is_guaranteed = self.own_ratio(other, |resource| self.lacks(resource)).is_some();
            guarantee_ratio(guarantee, used, |resource| !is_guaranteed || *resource == Resource::Slots)
        });
        ratio.unwrap_or(f64::INFINITY)
    }

    /// The least used/guaranteed on the borrower's side of the tree, after each queue has lost what `ended`
    /// says.
    pub(super) fn excess(&self, other: &QueueName, ended: impl Fn(&QueueName) -> Usage) -> f64 {
        let ratio = |(name, queue): (_, &Queue)| {
            self.ratio(other, name, &queue.used.checked_sub(&ended(name)).unwrap_or_default())
        };
        self.apart(other, self.leaf).map(ratio).fold(f64::INFINITY, f64::min)
    }

    /// The other leaves that must give, in the order in which they do.
    pub(super) fn borrowers<'l>(&self, leaves: impl Iterator<Item = &'l QueueName>) -> Vec<&'l QueueName> {
        if !is_below_some_guarantee(self.state, self.tree, self.leaf) {
            return Vec::new();
        }
        let must_give = |other: &&QueueName| {
            let own = self
                .own_ratio(other, |resource| self.lacks(resource))
                .or_else(|| self.own_ratio(other, |resource| self.cost.amount(resource) > 0));
            own.is_some_and(|ratio| ratio <= 1.0) && self.excess(other, |_| Usage::default()) > 1.0
        };
        // Ranked from the root down, so that a subtree above its guarantee gives before a sibling of the
        // asker.
        let rank = |other: &'l QueueName| {
            let mut path: Vec<_> = self
                .state
                .queue_path(other)
                .map(|(name, queue)| {
                    (self.ratio(other, name, &queue.used), dominant_share(self.state, &queue.used))
                })
                .collect();
            path.reverse();
            (path, other)
        };
        let mut ranked: Vec<_> = leaves.filter(must_give).map(rank).collect();
        ranked.sort_by(|(left, _), (right, _)| right.partial_cmp(left).unwrap_or(std::cmp::Ordering::Equal));
        ranked.into_iter().map(|(_, leaf)| leaf).collect()
    }
}

pub(super) fn is_below_some_guarantee(state: &State, tree: &Tree, leaf: &QueueName) -> bool {
    state.queue_path(leaf).any(|(name, queue)| {
        tree.guarantee(name).iter().any(|(resource, amount)| queue.used.amount(&resource) < amount)
    })
}
