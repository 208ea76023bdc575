//! The order between queues: guarantees first, then hierarchical dominant resource fairness (DRF).
//!
//! - Among siblings, a queue below its guarantee goes first, the lowest used/guaranteed first. The others
//!   follow by weighted dominant share, with any past use added, then by their oldest demand.
//! - A guarantee counts by the resources that waiting demand lacks, if it names any of them.
//! - An inner queue's share is computed from its children. Those with ready demand are scaled down to the
//!   lowest among them, and exhausted resources are ignored. Otherwise a child with a large share of one
//!   resource would starve a sibling that needs another.
//! - A rank is computed only when siblings compete, and is kept until the subtree's use changes.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet};

use super::demand::{Arrival, Ticket};
use super::job_order::{JobKey, JobOrder};
use super::past_use::past_share;
use slotkeeper_state::{
    Amounts, JobOrdering, Name, Queue, QueueName, Resource, ResourceLimit, ResourceSum, State, Usage,
};

const ROOT: usize = 0;

/// A queue's place among its siblings; the lowest goes first.
#[derive(Debug, Clone, Copy, Default, PartialEq, PartialOrd)]
pub(super) struct Rank {
    has_guarantee_met: bool,
    ratio: f64,
}

#[derive(Debug, Clone, Default)]
struct Node {
    name: Option<QueueName>,
    parent: usize,
    children: Vec<usize>,
    /// The children with ready demand.
    active: BTreeSet<usize>,
    weight: f64,
    /// Its own guarantee, or for each resource that it does not name, the sum over its children.
    guarantee: ResourceLimit,
    /// What it never lends: its own amount or its children's sum, whichever is larger. And that sum.
    kept: ResourceLimit,
    kept_below: ResourceLimit,
    is_fair: bool,
    /// The jobs with ready demand.
    jobs: JobOrder<()>,
    is_stale: bool,
    rank: Rank,
    oldest: Arrival,
    /// The share of each resource, rescaled, and the largest that counts.
    shares: Vec<f64>,
    dominant: f64,
    /// The past use of its subtree; 0 while that does not count.
    past: Amounts,
}

impl Node {
    fn is_active(&self) -> bool {
        self.jobs.len() > 0 || !self.active.is_empty()
    }
}

/// The queues, with the jobs that have ready demand.
#[derive(Debug, Clone, Default)]
pub(super) struct Tree {
    nodes: Vec<Node>,
    by_name: BTreeMap<QueueName, usize>,
    /// The fleet's resources with their totals, and which are exhausted, as of the ranks.
    totals: Vec<(Resource, u128)>,
    exhausted: Vec<bool>,
    /// What all waiting demand wants, and the resources of which less than that is free.
    wanted: ResourceSum,
    scarce: Vec<Resource>,
    /// The last leaf chosen. It stays first until a queue's use changes or another gets demand.
    current: Option<usize>,
}

#[allow(clippy::cast_precision_loss, reason = "shares only rank")]
pub(super) fn fraction(part: u64, total: u128) -> f64 {
    if total == 0 { 0.0 } else { part as f64 / total as f64 }
}

/// The largest share that `usage` has of any resource of the fleet.
pub(super) fn dominant_share(state: &State, usage: &Usage) -> f64 {
    let offered = state.indexes().capacity().offered().iter();
    offered.map(|(resource, total)| fraction(usage.amount(&resource), total)).fold(0.0, f64::max)
}

/// The largest used/guaranteed over the guaranteed resources that count; `None` if there is none.
pub(super) fn guarantee_ratio(
    guarantee: &ResourceLimit,
    usage: &Usage,
    counts: impl Fn(&Resource) -> bool,
) -> Option<f64> {
    let named = guarantee.iter().filter(|(resource, amount)| *amount > 0 && counts(resource));
    named.map(|(resource, amount)| fraction(usage.amount(&resource), amount.into())).reduce(f64::max)
}

fn kept(queue: &Queue) -> ResourceLimit {
    let mut kept = ResourceLimit::default();
    queue.policy.lending_limit.iter().for_each(|(resource, _)| kept.set(&resource, queue.kept(&resource)));
    kept
}

impl Tree {
    /// The queues of `state`, without jobs.
    pub(super) fn of(state: &State) -> Self {
        let queues = state.queues();
        let by_name: BTreeMap<_, _> = queues.keys().cloned().zip(1..).collect();
        let mut nodes = vec![Node::default()];
        nodes.extend(queues.iter().map(|(name, queue)| Node {
            name: Some(name.clone()),
            parent: queue.policy.parent.as_ref().map_or(ROOT, |parent| by_name[parent]),
            weight: queue.policy.weight.into(),
            guarantee: queue.policy.guaranteed.clone(),
            kept: kept(queue),
            is_fair: queue.policy.ordering == JobOrdering::Fair,
            is_stale: true,
            ..Node::default()
        }));
        for index in 1..nodes.len() {
            let parent = nodes[index].parent;
            nodes[parent].children.push(index);
        }
        let mut tree = Self { nodes, by_name, ..Self::default() };
        tree.sum_guarantees(ROOT);
        tree.sum_kept(ROOT);
        tree
    }

    /// The tree after the queues have changed, without jobs.
    pub(super) fn rebuilt(&self, state: &State) -> Self {
        Self { wanted: self.wanted.clone(), ..Self::of(state) }
    }

    pub(super) fn note_wanted(&mut self, total: &Usage, is_present: bool) {
        if is_present {
            self.wanted.add(total.slots, &total.profile, 1);
        } else {
            self.wanted.remove(total.slots, &total.profile, 1);
        }
    }

    /// The ancestor of `leaf` below the root. Leaves under different ones share no ceiling.
    pub(super) fn top(&self, leaf: usize) -> usize {
        self.path(leaf).last().unwrap_or(ROOT)
    }

    fn sum_guarantees(&mut self, index: usize) {
        let mut sum = ResourceLimit::default();
        for child in self.nodes[index].children.clone() {
            self.sum_guarantees(child);
            for (resource, amount) in self.nodes[child].guarantee.iter() {
                sum.set(&resource, sum.get(&resource).unwrap_or(0).saturating_add(amount));
            }
        }
        self.nodes[index].guarantee.iter().for_each(|(resource, amount)| sum.set(&resource, amount));
        self.nodes[index].guarantee = sum;
    }

    fn sum_kept(&mut self, index: usize) {
        let mut sum = ResourceLimit::default();
        for child in self.nodes[index].children.clone() {
            self.sum_kept(child);
            for (resource, amount) in self.nodes[child].kept.iter() {
                sum.set(&resource, sum.get(&resource).unwrap_or(0).saturating_add(amount));
            }
        }
        let node = &mut self.nodes[index];
        for (resource, amount) in sum.iter() {
            node.kept.set(&resource, node.kept.get(&resource).unwrap_or(0).max(amount));
        }
        node.kept_below = sum;
    }

    /// The resources of which some queue lends only a part.
    pub(super) fn kept_resources(&self) -> impl Iterator<Item = Resource> {
        self.nodes[ROOT].kept.iter().map(|(resource, _)| resource)
    }

    /// What `leaf` can get of `room` in the subtree of `top` while no queue uses what it keeps. `None` is the
    /// root.
    pub(super) fn left_by_lenders(
        &self,
        leaf: &QueueName,
        top: Option<&QueueName>,
        resource: &Resource,
        room: u64,
    ) -> u64 {
        let top = top.map_or(ROOT, |name| self.by_name[name]);
        let amount = |limit: &ResourceLimit| limit.get(resource).unwrap_or(0);
        let below =
            self.path(self.by_name[leaf]).take_while(|index| *index != top).map(|index| &self.nodes[index]);
        let own =
            below.map(|node| amount(&node.kept) - amount(&node.kept_below)).fold(0, u64::saturating_add);
        room.saturating_sub(amount(&self.nodes[top].kept_below)).saturating_add(own).min(room)
    }

    pub(super) fn find(&self, name: &QueueName) -> Option<usize> {
        self.by_name.get(name).copied()
    }

    pub(super) fn guarantee(&self, name: &QueueName) -> &ResourceLimit {
        &self.nodes[self.by_name[name]].guarantee
    }

    /// The past use of a queue's subtree.
    pub(super) fn past_use(&self, state: &State, name: &QueueName) -> Amounts {
        let children = self.find(name).into_iter().flat_map(|index| &self.nodes[index].children);
        let below =
            children.filter_map(|child| Some(self.past_use(state, self.nodes[*child].name.as_ref()?)));
        below.fold(state.past_use_in(name), Amounts::plus)
    }

    pub(super) fn is_fair(&self, leaf: usize) -> bool {
        self.nodes[leaf].is_fair
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.nodes[ROOT].is_active()
    }

    /// `index` and its ancestors, without the root.
    fn path(&self, index: usize) -> impl Iterator<Item = usize> {
        std::iter::successors(Some(index), |index| Some(self.nodes[*index].parent))
            .take_while(|index| *index != ROOT)
    }

    /// Whether a grant in `leaf` may put another job first.
    pub(super) fn is_contested(&self, leaf: usize) -> bool {
        let node = &self.nodes[leaf];
        (node.is_fair && node.jobs.len() > 1)
            || self.path(leaf).any(|index| self.nodes[self.nodes[index].parent].active.len() > 1)
    }

    /// The use of `leaf` has changed.
    pub(super) fn touch(&mut self, leaf: usize) {
        self.current = None;
        self.update_path(leaf, false);
    }

    /// See [`JobOrder::follow_use`]. Without `only`, it moves all owners of all leaves.
    pub(super) fn follow_owners(&mut self, state: &State, only: Option<(usize, &Name)>) {
        let leaves = only.map_or(0..self.nodes.len(), |(leaf, _)| leaf..leaf + 1);
        for node in &mut self.nodes[leaves] {
            if let Some(queue) = &node.name {
                node.jobs.follow_use(state, queue, only.map(|(_, owner)| owner));
            }
        }
    }

    pub(super) fn insert(&mut self, state: &State, leaf: usize, key: JobKey) {
        let node = &mut self.nodes[leaf];
        let was_active = node.is_active();
        node.jobs.insert(state, node.name.as_ref().expect("the root has no jobs"), key, ());
        self.update_path(leaf, !was_active);
    }

    pub(super) fn remove(&mut self, leaf: usize, key: &JobKey) {
        let node = &mut self.nodes[leaf];
        node.jobs.remove(key);
        let is_idle = !node.is_active();
        self.update_path(leaf, is_idle);
    }

    fn update_path(&mut self, mut index: usize, activity_changed: bool) {
        while index != ROOT {
            let node = &mut self.nodes[index];
            node.is_stale = true;
            let parent = node.parent;
            let is_active = node.is_active();
            if activity_changed {
                self.current = None;
                let active = &mut self.nodes[parent].active;
                if is_active {
                    active.insert(index)
                } else {
                    active.remove(&index)
                };
            }
            index = parent;
        }
    }

    /// The demand whose turn it is, and the shortest demand of its leaf and priority.
    pub(super) fn first(&mut self, state: &State) -> Option<(Ticket, Option<Ticket>)> {
        let mut index = self.current.unwrap_or(ROOT);
        while let Some(&only) = self.nodes[index].active.first() {
            if self.nodes[index].active.len() == 1 {
                index = only;
                continue;
            }
            self.follow_fleet(state);
            let active = std::mem::take(&mut self.nodes[index].active);
            active.iter().for_each(|child| self.refresh(state, *child));
            let place = |child: &usize| (self.nodes[*child].rank, self.nodes[*child].oldest);
            let lowest = active
                .iter()
                .min_by(|left, right| place(left).partial_cmp(&place(right)).unwrap_or(Ordering::Equal));
            let lowest = lowest.copied().unwrap_or(only);
            self.nodes[index].active = active;
            index = lowest;
        }
        self.current = Some(index);
        let node = &self.nodes[index];
        let first = node.jobs.first()?;
        Some((first.arrival.1, node.jobs.shortest(first.priority).map(|key| key.arrival.1)))
    }

    /// Whether demand at `left` is ahead of demand at `right`. Each is a leaf and a key.
    pub(super) fn precedes(
        &mut self,
        state: &State,
        left: (usize, &JobKey),
        right: (usize, &JobKey),
    ) -> bool {
        if left.0 == right.0 {
            let Some(queue) = &self.nodes[left.0].name else { return false };
            return left.1.rank(state, queue) < right.1.rank(state, queue);
        }
        self.compare_leaves(state, left.0, right.0).then(left.1.arrival.cmp(&right.1.arrival)).is_lt()
    }

    /// The first `most` of these demands, in the order that they have as long as no use changes.
    pub(super) fn in_order<'a>(
        &mut self,
        state: &State,
        places: impl Iterator<Item = (usize, &'a JobKey)>,
        most: usize,
    ) -> Vec<Ticket> {
        let mut leaves = BTreeMap::<usize, Vec<&JobKey>>::new();
        for (leaf, place) in places {
            leaves.entry(leaf).or_default().push(place);
        }
        for (leaf, places) in &mut leaves {
            let Some(queue) = &self.nodes[*leaf].name else { continue };
            places.sort_by_cached_key(|&place| Reverse(place.rank(state, queue)));
        }

        // The order across leaves need not be transitive, so they are merged and not sorted.
        let mut order = Vec::new();
        while order.len() < most {
            let firsts = leaves.iter().filter_map(|(leaf, places)| Some((*leaf, *places.last()?)));
            let first =
                firsts.reduce(|best, other| if self.precedes(state, other, best) { other } else { best });
            let Some((leaf, _)) = first else { break };
            order.extend(leaves.get_mut(&leaf).and_then(Vec::pop).map(JobKey::ticket));
        }
        order
    }

    /// The rank of each of these leaves, if it is directly below the root. The rank of an inner queue depends
    /// on which of its leaves have ready demand, so the others have none.
    pub(super) fn top_ranks(
        &mut self,
        state: &State,
        leaves: impl Iterator<Item = usize>,
    ) -> impl Iterator<Item = Option<Rank>> {
        self.follow_fleet(state);
        leaves.map(|leaf| {
            (self.nodes[leaf].parent == ROOT).then(|| {
                self.refresh(state, leaf);
                self.nodes[leaf].rank
            })
        })
    }

    /// Whether ready demand is ahead of every queue with this rank below the root.
    pub(super) fn has_ready_before(&mut self, state: &State, rank: Rank) -> bool {
        let active = self.nodes[ROOT].active.clone();
        active.into_iter().any(|top| {
            self.refresh(state, top);
            self.nodes[top].rank < rank
        })
    }

    /// The order of two different leaves. If they are equal, the earlier demand goes first.
    pub(super) fn compare_leaves(&mut self, state: &State, left: usize, right: usize) -> Ordering {
        let [left_path, right_path] = [left, right].map(|leaf| self.path(leaf).collect::<Vec<_>>());
        let mut pairs = left_path.into_iter().rev().zip(right_path.into_iter().rev());
        let Some(siblings) = pairs.find(|(left, right)| left != right) else { return Ordering::Greater };

        self.follow_fleet(state);
        self.refresh(state, siblings.0);
        self.refresh(state, siblings.1);
        self.nodes[siblings.0].rank.partial_cmp(&self.nodes[siblings.1].rank).unwrap_or(Ordering::Equal)
    }

    /// Marks the ranks that a change of the fleet's totals, or of what is exhausted, outdates.
    fn follow_fleet(&mut self, state: &State) {
        let capacity = state.indexes().capacity();
        if !capacity.offered().iter().eq(self.totals.iter().cloned()) {
            self.totals = capacity.offered().iter().collect();
            self.nodes.iter_mut().for_each(|node| node.is_stale = true);
        }
        let scarce = || {
            let short = self.wanted.iter().filter(|(resource, wanted)| {
                *resource != Resource::Slots && capacity.free().get(resource) < *wanted
            });
            short.map(|(resource, _)| resource)
        };
        if !scarce().eq(self.scarce.iter().cloned()) {
            self.scarce = scarce().collect();
            self.nodes.iter_mut().for_each(|node| node.is_stale = true);
        }
        // In a full fleet nothing counts as exhausted, or all shares would be 0.
        let is_exhausted = |(resource, _): &(Resource, u128)| {
            *resource != Resource::Slots && !capacity.open().is_empty() && capacity.free().get(resource) == 0
        };
        if !self.totals.iter().map(is_exhausted).eq(self.exhausted.iter().copied()) {
            self.exhausted = self.totals.iter().map(is_exhausted).collect();
            self.nodes.iter_mut().for_each(|node| node.is_stale |= !node.children.is_empty());
        }
    }

    fn refresh(&mut self, state: &State, index: usize) {
        if !self.nodes[index].is_stale {
            return;
        }
        for position in 0..self.nodes[index].children.len() {
            self.refresh(state, self.nodes[index].children[position]);
        }
        let mut shares = std::mem::take(&mut self.nodes[index].shares);
        let node = &self.nodes[index];
        let used = &state.queues()[node.name.as_ref().expect("the root has no rank")].used;
        shares.clear();
        let (dominant, oldest) = if node.children.is_empty() {
            shares
                .extend(self.totals.iter().map(|(resource, total)| fraction(used.amount(resource), *total)));
            (shares.iter().copied().fold(0.0, f64::max), node.jobs.first().map(|key| key.arrival))
        } else {
            shares.resize(self.totals.len(), 0.0);
            self.sum_rescaled(node, &mut shares);
            let counted = shares.iter().zip(&self.exhausted).filter(|(_, is_exhausted)| !**is_exhausted);
            (
                counted.map(|(share, _)| *share).fold(0.0, f64::max),
                node.active.iter().map(|child| self.nodes[*child].oldest).min(),
            )
        };
        let ratio = guarantee_ratio(&node.guarantee, used, |resource| self.scarce.contains(resource))
            .or_else(|| guarantee_ratio(&node.guarantee, used, |_| true));
        let past = match (&node.name, state.past_use_step()) {
            (Some(name), Some(_)) => node
                .children
                .iter()
                .map(|child| self.nodes[*child].past)
                .fold(state.past_use_in(name), Amounts::plus),
            _ => Amounts::default(),
        };
        let past_share = if past == Amounts::default() { 0.0 } else { past_share(state, past) };
        let rank = match ratio.filter(|ratio| *ratio < 1.0) {
            Some(ratio) => Rank { has_guarantee_met: false, ratio },
            None => Rank { has_guarantee_met: true, ratio: (dominant + past_share) / node.weight },
        };
        let node = &mut self.nodes[index];
        (node.shares, node.dominant, node.rank, node.oldest) =
            (shares, dominant, rank, oldest.unwrap_or_default());
        node.past = past;
        node.is_stale = false;
    }

    fn sum_rescaled(&self, node: &Node, sums: &mut [f64]) {
        let weighted = |child: &Node| child.dominant / child.weight;
        let lowest =
            node.active.iter().map(|child| weighted(&self.nodes[*child])).fold(f64::INFINITY, f64::min);
        for child in node.children.iter().map(|child| &self.nodes[*child]) {
            let scale =
                if child.is_active() && child.dominant > 0.0 { lowest / weighted(child) } else { 1.0 };
            sums.iter_mut().zip(&child.shares).for_each(|(sum, share)| *sum += share * scale);
        }
    }
}
