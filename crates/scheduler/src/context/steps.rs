//! Batched placement: assigns as many slots per step as the strategy's batch hint allows.
//!
//! The slots and their order are the same as with one call to the strategy per slot. A step costs time in
//! proportion to what it changes, not a search per slot.

use slotkeeper_state::capacity::{EquivalenceClass, Group, Shared, add_all};
use slotkeeper_state::{Labels, Placement, TaskManagerId};

use super::{Place, PlacementContext};
use crate::candidate::BatchHint;

/// A candidate among others of its shape.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct InRow {
    labels: Shared<Labels>,
    member: Placement,
    /// Whether this request gave it a slot before.
    has_moved: bool,
}

impl PlacementContext<'_> {
    /// Gives the TaskManager slots until it takes no more or `slots` are given; says how many were.
    pub(crate) fn fill(&mut self, id: &TaskManagerId, slots: u32) -> u32 {
        if slots == 0 {
            return 0;
        }
        let Some(entry) = self.capacity.seat(id) else { return 0 };
        let member = Placement { task_manager: id.clone(), epoch: entry.epoch };
        let is_open =
            self.capacity.open().get(&entry.shape).is_some_and(|group| group.holds(&entry.labels, &member));
        if !is_open || !self.filter.holds(id, &entry.labels) {
            return 0;
        }
        let is_touched = self.touched.contains(&member);
        let given =
            if is_touched { self.placed.iter().filter(|placed| **placed == member).count() } else { 0 };
        let allowance = self.avoided.allowance(id, &self.filter.part);
        let slots = slots.min(allowance.saturating_sub(u32::try_from(given).unwrap_or(u32::MAX)));
        let shape = match given {
            0 => entry.shape.clone(),
            given => Shared::new(self.with_slots(&entry.shape, given)),
        };
        if slots == 0 || self.refusal(&shape, &entry.labels).is_some() {
            return 0;
        }
        self.give(Place { member, shape, labels: entry.labels.clone() }, slots)
    }

    /// Places from one to `slots` slots, and returns how many. The first goes to `place`, which must be a
    /// current candidate; the others follow the batch hint. After the request's last slot, only
    /// [`PlacementContext::placed`] is valid.
    pub(crate) fn place(&mut self, place: Place, batch_hint: BatchHint, slots: u32) -> u32 {
        let given = match batch_hint {
            _ if slots == 1 => self.give_last(&place),
            BatchHint::RoundRobin => self.go_round(&place, slots),
            BatchHint::Fill => self.pass_and_give(place, slots),
            BatchHint::PerSlot => self.pass_and_give(place, 1),
        };
        if given < slots {
            self.tighten();
        }
        given
    }

    /// Places the last slot without updating the candidates, because no choice follows. Most requests are for
    /// one slot.
    fn give_last(&mut self, place: &Place) -> u32 {
        u32::from(self.charge(&place.member, &place.labels, &place.shape, true))
    }

    fn pass_and_give(&mut self, place: Place, slots: u32) -> u32 {
        // A strategy may choose from the middle of a group; the members before its choice stay candidates.
        let first =
            self.capacity.open().get(&place.shape).and_then(|group| self.first_settled(&place.shape, group));
        if first.is_some_and(|first| *first.id() == place.member.task_manager) {
            self.passed.insert(place.shape.clone(), (place.labels.clone(), place.member.clone()));
        }
        self.give(place, slots)
    }

    /// Gives one TaskManager, which takes a slot, up to `slots` of them.
    fn give(&mut self, place: Place, slots: u32) -> u32 {
        let Place { member, shape, labels } = place;
        let room = self.filter.part.fits(&shape).min(slots);
        let given = (0..room).take_while(|slot| self.charge(&member, &labels, &shape, *slot == 0)).count();
        let next = Shared::new(self.with_slots(&shape, given));
        if !self.touched.insert(member.clone()) {
            self.moved.remove(&member, &shape, &labels);
        }
        let takes_more = self.is_candidate_group(&next)
            && self.is_candidate(&labels)
            && !self.avoided.contains(&member.task_manager);
        let shape = if takes_more { self.moved.add(member.clone(), next, &labels) } else { next };
        self.last = takes_more.then_some(Place { member, shape, labels });
        u32::try_from(given).unwrap_or(u32::MAX)
    }

    /// Notes one more slot, if spreading and the queue allow it. `shape` is from before the first of a run.
    fn charge(
        &mut self,
        member: &Placement,
        labels: &Labels,
        shape: &EquivalenceClass,
        is_first: bool,
    ) -> bool {
        if !self.filter.spread_allows(labels) {
            return false;
        }
        if is_first || self.filter.part.charging.of_worker(shape).is_none() {
            let profile = self.filter.part.profile_on(shape).expect("a candidate takes the slot");
            let Ok(charged) = self.charged_with(shape, &profile) else { return false };
            self.charged = charged;
        }
        self.filter.count(labels);
        self.placed.push(member.clone());
        true
    }

    /// Places one slot on each candidate in the class of `first`, in order. All reach the same new class, so
    /// those that got slots earlier move as one group.
    fn go_round(&mut self, first: &Place, slots: u32) -> u32 {
        let shape = &first.shape;
        let mut row = self.row(shape, slots);
        row.retain(|found| self.charge(&found.member, &found.labels, shape, true));
        let given = u32::try_from(row.len()).unwrap_or(u32::MAX);
        if given == slots {
            // No further choice follows, so the candidates need no update.
            return given;
        }
        let next = Shared::new(self.with_slots(shape, 1));
        let takes_more = self.is_candidate_group(&next);
        self.move_row(&row, shape, takes_more.then_some(&next));
        if let Some(settled) = row.iter().rfind(|found| !found.has_moved) {
            self.passed.insert(shape.clone(), (settled.labels.clone(), settled.member.clone()));
        }
        let last = row.last().filter(|last| takes_more && self.is_candidate(&last.labels));
        self.last =
            last.map(|last| Place { member: last.member.clone(), shape: next, labels: last.labels.clone() });
        given
    }

    /// Takes the members of a row, which are in order, out of the groups of `shape` and puts them into those
    /// of `next`.
    fn move_row(
        &mut self,
        row: &[InRow],
        shape: &Shared<EquivalenceClass>,
        next: Option<&Shared<EquivalenceClass>>,
    ) {
        let moved = row.iter().filter(|found| found.has_moved);
        let group_len = self.moved.get(shape).map_or(0, Group::len);
        let is_whole_group = usize::try_from(group_len) == Ok(moved.clone().count());
        match next {
            Some(next) if is_whole_group => self.moved.move_group(shape, next),
            _ => moved.for_each(|found| self.moved.remove(&found.member, shape, &found.labels)),
        }
        let first_time = row.iter().filter(|found| !found.has_moved);
        add_all(&mut self.touched, first_time.map(|found| found.member.clone()).collect());
        for run in row.chunk_by(|left, right| left.labels == right.labels) {
            let arriving = run.iter().filter(|found| !found.has_moved || !is_whole_group);
            let arriving: Vec<_> = arriving.map(|found| found.member.clone()).collect();
            if let (Some(next), Some(first)) = (next.filter(|_| !arriving.is_empty()), run.first()) {
                self.moved.add_all(arriving, next, &first.labels);
            }
        }
    }

    /// The first `count` candidates of this shape by labels and name.
    fn row(&self, shape: &Shared<EquivalenceClass>, count: u32) -> Vec<InRow> {
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        let in_row = |has_moved| {
            move |(labels, member): (&Shared<Labels>, &Placement)| InRow {
                labels: labels.clone(),
                member: member.clone(),
                has_moved,
            }
        };
        let settled = self.capacity.open().get(shape).into_iter();
        let settled = settled.flat_map(|group| self.settled_members(shape, group));
        let mut row: Vec<InRow> = settled.take(count).map(in_row(false)).collect();
        let moved = self.moved.get(shape).into_iter().flat_map(|group| self.moved_members(shape, group));
        row.extend(moved.take(count).map(in_row(true)));
        // Two runs in order, which this sort merges.
        row.sort();
        row.truncate(count);
        row
    }

    /// `shape` after so many more slots of this request, for which it has room.
    pub(crate) fn with_slots(&self, shape: &EquivalenceClass, slots: usize) -> EquivalenceClass {
        let slots = u32::try_from(slots).unwrap_or(u32::MAX);
        self.filter.part.placed_on(shape, slots).expect("what got slots had room for them")
    }
}
