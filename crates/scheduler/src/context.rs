//! Tentative placement of one request: an overlay of its slots on the capacity index.
//!
//! - The state is only read, so dropping a context leaves no trace.
//! - Each slot sees the capacity, queue charge and spread of the earlier ones.
//! - The result passes the checks of `apply` against the same state.
//! - A slot costs O(log n). Limits only tighten within a request, so a rejected candidate is never revisited.
//!
//! A strategy makes the choices, through `View`.

mod scoring;
mod steps;

use std::collections::{BTreeMap, BTreeSet};

pub(crate) use self::scoring::Score;
use slotkeeper_state::capacity::{Availability, Capacity, EquivalenceClass, Group, Groups, Shared};
use slotkeeper_state::{
    Labels, LookupCache, Placement, Queue, QueuePhase, RefusalReason, ResourceProfile, TaskManagerId, Usage,
    check,
};

use crate::blocklist::Avoided;
use crate::candidate::{Candidate, Place};
use crate::filter::Filter;

/// A request being placed.
#[derive(Debug)]
pub struct PlacementContext<'a> {
    pub(crate) capacity: &'a Capacity,
    pub(crate) filter: Filter<'a>,
    /// Where nothing is to be placed, whatever the room.
    pub(crate) avoided: Avoided<'a>,
    pub(crate) queue: &'a Queue,
    /// What the queue is charged with, this request's slots included.
    charged: Usage,
    /// Why the queue refuses the request as a whole.
    queue_refusal: Option<RefusalReason>,
    /// Only TaskManagers with so many of the preferred labels are candidates now.
    rank: usize,
    /// The least and the most loaded group of the index that may still have a candidate.
    window: Option<(Shared<EquivalenceClass>, Shared<EquivalenceClass>)>,
    /// Per group of the index, its first member that may still be a candidate.
    passed: BTreeMap<Shared<EquivalenceClass>, (Shared<Labels>, Placement)>,
    /// The TaskManagers on which this request has placed slots.
    pub(crate) touched: BTreeSet<Placement>,
    /// The members of `touched` that can take another slot.
    moved: Groups,
    placed: Vec<Placement>,
    last: Option<Place>,
}

impl<'a> PlacementContext<'a> {
    /// A context for `filter`, charged to `queue`, that places nothing on `avoided`.
    pub(crate) fn new(
        capacity: &'a Capacity,
        filter: Filter<'a>,
        queue: &'a Queue,
        avoided: Avoided<'a>,
    ) -> Self {
        Self {
            capacity,
            filter,
            avoided,
            queue,
            charged: queue.used.clone(),
            queue_refusal: None,
            rank: 0,
            window: None,
            passed: BTreeMap::new(),
            touched: BTreeSet::new(),
            moved: Groups::default(),
            placed: Vec::new(),
            last: None,
        }
    }

    /// A copy of this context with nothing placed.
    pub(crate) fn restarted(&self) -> Self {
        let mut filter = Filter::new(self.filter.part, self.filter.state);
        filter.search_steps = self.filter.search_steps;
        Self::new(self.capacity, filter, self.queue, self.avoided)
    }

    /// Where the slots went, in order.
    pub(crate) fn placed(&self) -> &[Placement] {
        &self.placed
    }

    /// As [`PlacementContext::placed`], at the end.
    pub(crate) fn into_placed(self) -> Vec<Placement> {
        self.placed
    }

    /// The class of each TaskManager that got slots, with those slots included.
    pub(crate) fn taken(&self) -> BTreeMap<&TaskManagerId, EquivalenceClass> {
        let mut counts = LookupCache::default();
        for Placement { task_manager: id, .. } in &self.placed {
            if let Some((_, count)) = counts.find(id, || Some((id, 0))) {
                *count += 1;
            }
        }
        let entries =
            counts.into_found().filter_map(|(id, count)| Some((id, self.capacity.seat(id)?, count)));
        entries.map(|(id, entry, count)| (id, self.with_slots(&entry.shape, count))).collect()
    }

    /// Whether the queue admits `slots` slots if each is charged with no more than was asked for.
    pub(crate) fn queue_admits_all(&mut self, slots: u32) -> bool {
        let each = self.filter.wanted.cloned().unwrap_or_default().checked_add(&self.filter.device_charge);
        let profile = each.and_then(|each| each.checked_mul(u64::from(slots)));
        let least = profile.and_then(|profile| self.charged.profile.checked_add(&profile));
        let charged =
            least.map(|profile| Usage { slots: self.charged.slots.saturating_add(slots.into()), profile });
        self.queue_refusal = match self.queue.phase {
            QueuePhase::Stopped => Some(RefusalReason::QueueStopped),
            QueuePhase::Running if charged.is_some_and(|charged| self.queue.maximum.admits(&charged)) => None,
            QueuePhase::Running if self.may_use_whole_workers() => None,
            QueuePhase::Running => Some(RefusalReason::QueueMaximum),
        };
        self.queue_refusal.is_none()
    }

    /// Whether slots may go to TaskManagers that are charged whole, where their size says nothing of the
    /// cost.
    pub(crate) fn may_use_whole_workers(&self) -> bool {
        let part = &self.filter.part;
        let may_own = || {
            self.filter
                .state
                .jobs()
                .get(part.job)
                .is_some_and(|job| job.usage.slots > 0 || crate::filter::has_exclusive_requirement(job))
        };
        part.charging.takes_workers()
            || (may_own() && self.capacity.open().iter().any(|(shape, _)| shape.owner() == Some(part.job)))
    }

    /// How many slots there is room for at most, counted up to `enough`. More than there is if spreading or
    /// the queue forbid some.
    pub(crate) fn slots_possible(&self, enough: u32) -> u32 {
        let allowed = |id| self.avoided.allowance(id, &self.filter.part);
        if let Some(only) = self.filter.only() {
            return self.slots_possible_on(only).min(allowed(only));
        }
        // Most waiting demand fits nowhere, which is known without a look at each reserved TaskManager.
        if self.avoided.with_repeats().next().is_some() && self.slots_possible_anywhere(1) == 0 {
            return 0;
        }
        let suitable = self.avoided.with_repeats().map(|id| (id, self.slots_possible_on(id)));
        let suitable: BTreeMap<_, _> = suitable.filter(|(_, slots)| *slots > 0).collect();
        let avoided = suitable.into_iter().map(|(id, slots)| slots.saturating_sub(allowed(id)));
        let avoided = avoided.fold(0, u32::saturating_add);
        self.slots_possible_anywhere(enough.saturating_add(avoided)).saturating_sub(avoided)
    }

    fn slots_possible_on(&self, id: &TaskManagerId) -> u32 {
        let entry = self.capacity.seat(id).filter(|entry| entry.standing == Availability::Active);
        let entry = entry
            .filter(|entry| self.filter.holds(id, &entry.labels) && self.filter.spread_allows(&entry.labels));
        entry.map_or(0, |entry| self.filter.part.fits(&entry.shape))
    }

    fn slots_possible_anywhere(&self, enough: u32) -> u32 {
        if let Some(summary) = self.filter.part.summary {
            let admitted = summary.iter().filter(|each| self.filter.admits_labels(each.labels));
            return admitted.map(|each| self.filter.part.fits(each.shape) * each.count).sum();
        }
        let is_by_labels = self.filter.asks_for_labels();
        let mut possible = 0_u32;
        for (shape, group) in self.capacity.open().iter() {
            let each = self.filter.part.fits(shape);
            if each == 0 || !is_by_labels {
                possible = possible.saturating_add(each.saturating_mul(group.len()));
                if possible >= enough {
                    return possible;
                }
                continue;
            }
            for (_, ids) in group.by_labels().filter(|(labels, _)| self.filter.admits_labels(labels)) {
                let members = u32::try_from(ids.len()).unwrap_or(u32::MAX);
                possible = possible.saturating_add(each.saturating_mul(members));
                if possible >= enough {
                    return possible;
                }
            }
        }
        possible
    }

    /// Makes candidates of those TaskManagers that have exactly so many of the preferred labels.
    pub(crate) fn set_rank(&mut self, rank: usize) {
        self.rank = rank;
        self.passed.clear();
        self.moved = Groups::default();
        let first = self.capacity.open().iter().next();
        let last = self.capacity.open().iter().next_back();
        self.window = first.zip(last).map(|((first, _), (last, _))| (first.clone(), last.clone()));
    }

    /// Why a TaskManager of this shape and these labels gets no slot; the constraints are taken to hold.
    pub(crate) fn refusal(&self, shape: &EquivalenceClass, labels: &Labels) -> Option<RefusalReason> {
        let profile = match self.filter.takes(shape) {
            Ok(profile) => profile,
            Err(reason) => return Some(reason),
        };
        if !self.filter.spread_allows(labels) {
            return Some(RefusalReason::Spread);
        }
        self.queue_refusal.or_else(|| self.charged_with(shape, &profile).err())
    }

    /// What the queue is charged with after one more slot that gets `profile` of an offer.
    fn charged_with(
        &self,
        shape: &EquivalenceClass,
        profile: &ResourceProfile,
    ) -> Result<Usage, RefusalReason> {
        if let Some(cost) = self.filter.part.charging.of_worker(shape) {
            return check::queue_admits_cost(self.queue, &self.charged, &cost);
        }
        if self.filter.device_charge.extended().is_empty() {
            return check::queue_admits(self.queue, &self.charged, profile);
        }
        let charge = profile.checked_add(&self.filter.device_charge).ok_or(RefusalReason::QueueMaximum)?;
        check::queue_admits(self.queue, &self.charged, &charge)
    }

    /// Whether TaskManagers of this shape have room, and the queue admits what a slot costs there.
    fn is_candidate_group(&self, shape: &EquivalenceClass) -> bool {
        self.filter.takes(shape).is_ok_and(|profile| match self.filter.part.charging.of_worker(shape) {
            Some(cost) => check::queue_admits_cost(self.queue, &self.charged, &cost).is_ok(),
            None => check::queue_has_room(self.queue, &self.charged, &profile, &self.filter.device_charge),
        })
    }

    fn is_candidate(&self, labels: &Labels) -> bool {
        self.filter.admits_labels(labels) && self.filter.rank(labels) == self.rank
    }

    /// The candidate groups of the index, with the first candidate of each.
    pub(crate) fn settled(&self) -> impl DoubleEndedIterator<Item = Candidate<'_>> {
        let groups = self.window.iter().flat_map(|(first, last)| self.capacity.open().between(first, last));
        groups.filter_map(|(shape, group)| self.first_settled(shape, group))
    }

    /// The groups of those that already got slots and take more, with the first candidate of each.
    pub(crate) fn moved(&self) -> impl DoubleEndedIterator<Item = Candidate<'_>> {
        self.moved.iter().filter_map(|(shape, group)| self.first_moved(shape, group))
    }

    /// Every candidate, in no particular order.
    pub(crate) fn all(&self) -> impl Iterator<Item = Candidate<'_>> {
        let groups = self.window.iter().flat_map(|(first, last)| self.capacity.open().between(first, last));
        let settled = groups.flat_map(|(shape, group)| {
            self.settled_members(shape, group)
                .map(move |(labels, member)| Candidate::new(member, shape, labels))
        });
        settled.chain(self.moved.iter().flat_map(|(shape, group)| {
            self.moved_members(shape, group)
                .map(move |(labels, member)| Candidate::new(member, shape, labels))
        }))
    }

    /// The TaskManager that got the last slot, if it takes another.
    pub(crate) fn last(&self) -> Option<Candidate<'_>> {
        let place = self.last.as_ref()?;
        let takes_more = self.is_candidate_group(&place.shape) && self.is_candidate(&place.labels);
        takes_more.then(|| Candidate::new(&place.member, &place.shape, &place.labels))
    }

    fn first_settled<'t>(
        &'t self,
        shape: &'t Shared<EquivalenceClass>,
        group: &'t Group,
    ) -> Option<Candidate<'t>> {
        let (labels, member) = self.settled_members(shape, group).next()?;
        Some(Candidate::new(member, shape, labels))
    }

    fn first_moved<'t>(
        &'t self,
        shape: &'t Shared<EquivalenceClass>,
        group: &'t Group,
    ) -> Option<Candidate<'t>> {
        let (labels, member) = self.moved_members(shape, group).next()?;
        Some(Candidate::new(member, shape, labels))
    }

    /// The candidates of a group of the index, by labels and name.
    fn settled_members<'t>(
        &'t self,
        shape: &'t Shared<EquivalenceClass>,
        group: &'t Group,
    ) -> impl Iterator<Item = (&'t Shared<Labels>, &'t Placement)> {
        let group = self.is_candidate_group(shape).then_some(group).into_iter();
        let members = group.flat_map(|group| group.members_from(self.passed.get(shape)));
        let members = members.filter(|(labels, _)| self.is_candidate(labels));
        let members = members.flat_map(|(labels, members)| members.map(move |member| (labels, member)));
        members.filter(|(_, member)| {
            !self.touched.contains(*member) && !self.avoided.contains(&member.task_manager)
        })
    }

    /// The candidates of a group of those that already got slots, by labels and name.
    fn moved_members<'t>(
        &'t self,
        shape: &'t Shared<EquivalenceClass>,
        group: &'t Group,
    ) -> impl Iterator<Item = (&'t Shared<Labels>, &'t Placement)> {
        let group = self.is_candidate_group(shape).then_some(group).into_iter();
        let members = group.flat_map(Group::by_labels).filter(|(labels, _)| self.is_candidate(labels));
        members.flat_map(|(labels, members)| members.keys().map(move |member| (labels, member)))
    }

    /// Leaves out, at both ends of the walk, what has no candidate any more; it can not get one again.
    fn tighten(&mut self) {
        let window = self.window.take();
        let open = self.capacity.open();
        let ends = window.and_then(|(first, last)| {
            let first =
                open.between(&first, &last).find_map(|(shape, group)| self.first_settled(shape, group))?;
            let mut rest = open.between(first.shape(), &last).rev();
            let last = rest.find_map(|(shape, group)| self.first_settled(shape, group))?;
            Some((first.to_place(), last.to_place()))
        });
        if let Some((first, last)) = ends {
            self.window = Some((first.shape.clone(), last.shape.clone()));
            for place in [first, last] {
                self.passed.insert(place.shape, (place.labels, place.member));
            }
        }
        let has_candidate =
            |(shape, group): (&Shared<EquivalenceClass>, &Group)| match self.first_moved(shape, group) {
                Some(_) => None,
                None => Some(shape.clone()),
            };
        let mut dead: Vec<Shared<EquivalenceClass>> = self.moved.iter().map_while(has_candidate).collect();
        dead.extend(self.moved.iter().rev().map_while(has_candidate));
        for shape in &dead {
            self.moved.remove_group(shape);
        }
    }
}
