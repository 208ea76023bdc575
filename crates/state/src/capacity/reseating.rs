//! Batched re-indexing of TaskManagers after slots were taken or released.
//!
//! A request usually takes one slot from each of several neighbours in a group, which then move to the same
//! new group. Such a run is looked up and counted once. The result equals moving them one by one, and the
//! intermediate index is never visible.

use smallvec::SmallVec;

use super::{Availability, Capacity, EquivalenceClass, IndexEntry, Shared};
use crate::command::Placement;
use crate::constraint::Labels;
use crate::ids::TaskManagerId;
use crate::task_manager::TaskManager;

/// The index while TaskManagers move in it.
#[must_use = "the last row moves with `finish`"]
pub(crate) struct Reindexing<'a> {
    capacity: &'a mut Capacity,
    row: Option<Row>,
}

/// TaskManagers that move together between two groups. Their entries are updated; the groups and totals are
/// not yet.
struct Row {
    standing: Availability,
    labels: Shared<Labels>,
    before: Shared<EquivalenceClass>,
    after: Shared<EquivalenceClass>,
    members: SmallVec<Placement, 1>,
}

impl Row {
    fn takes(&self, seat: &IndexEntry, task_manager: &TaskManager) -> bool {
        (self.standing, &self.labels, &self.before) == (seat.standing, &seat.labels, &seat.shape)
            && self.after.has_as_much_taken_as(task_manager)
    }
}

impl Reindexing<'_> {
    /// As [`Capacity::update_slots`].
    pub(crate) fn update(&mut self, id: &TaskManagerId, task_manager: &TaskManager) {
        let Capacity { seats, open, full, .. } = self.capacity;
        let seat = seats.get_mut(id).expect("a TaskManager that has slots is known");
        let member = Placement { task_manager: id.clone(), epoch: seat.epoch };
        if let Some(row) = self.row.as_mut().filter(|row| row.takes(seat, task_manager)) {
            seat.shape = row.after.clone();
            row.members.push(member);
            return;
        }
        let after = EquivalenceClass::for_task_manager(task_manager, seat.shape.offer().clone());
        let after = if after.has_free_slot() { open } else { full }.shared(after);
        let before = std::mem::replace(&mut seat.shape, after.clone());
        let (standing, labels, members) = (seat.standing, seat.labels.clone(), [member].into());
        if let Some(row) = self.row.replace(Row { standing, labels, before, after, members }) {
            self.capacity.move_row(row);
        }
    }

    /// Completes the pending moves, so that the index is consistent again.
    pub(crate) fn finish(self) {
        if let Some(row) = self.row {
            self.capacity.move_row(row);
        }
    }
}

impl Capacity {
    /// For [`Capacity::update_slots`] on many TaskManagers.
    pub(crate) fn reseating(&mut self) -> Reindexing<'_> {
        Reindexing { capacity: self, row: None }
    }

    /// Moves a TaskManager to another class of the same offer. For planning on a copy of the index.
    pub fn assume(&mut self, id: &TaskManagerId, change: impl FnOnce(&EquivalenceClass) -> EquivalenceClass) {
        let Some(seat) = self.seats.get_mut(id) else { return };
        let after = change(&seat.shape);
        let after = if after.has_free_slot() { &self.open } else { &self.full }.shared(after);
        let before = std::mem::replace(&mut seat.shape, after.clone());
        let members = [Placement { task_manager: id.clone(), epoch: seat.epoch }].into();
        let row = Row { standing: seat.standing, labels: seat.labels.clone(), before, after, members };
        self.move_row(row);
    }

    fn move_row(&mut self, Row { standing, labels, before, after, members }: Row) {
        let count = u64::try_from(members.len()).expect("a length in memory fits 64 bits");
        let totals = self.totals.entry(standing).or_default();
        totals.remove(standing, &before, count);
        totals.add(standing, &after, count);
        if standing == Availability::Active {
            let (was_shared, is_shared) =
                (u64::from(!before.is_charged_whole()), u64::from(!after.is_charged_whole()));
            self.free.remove(before.slots_free().into(), &before.free(), count * was_shared);
            self.free.add(after.slots_free().into(), &after.free(), count * is_shared);
            if before.devices() != after.devices() || was_shared != is_shared {
                self.free.remove(0, &before.devices().free(), count * was_shared);
                self.free.add(0, &after.devices().free(), count * is_shared);
            }
            self.open_or_full(&before).remove_all(&members, &before, &labels);
            self.open_or_full(&after).add_all(members, &after, &labels);
        }
    }
}
