//! Capacity index: the schedulable TaskManagers ordered by load, and cluster totals.
//!
//! - An update costs O(log n), and the result always equals a rebuild.
//! - Iteration order depends only on the TaskManagers, never on the order of updates.
//! - The index is derived and never serialized.
//!
//! TaskManagers are grouped into equivalence classes (same offer and usage), and within a class by labels.
//! The cost of a decision thus depends on the number of groups, not on the number of TaskManagers.

mod groups;
mod reseating;
mod shape;
mod shared;

use std::collections::BTreeMap;

use crate::collections::cow_map::CowMap;
use crate::command::Placement;
use crate::constraint::Labels;
use crate::ids::{Epoch, TaskManagerId};
use crate::resources::ResourceProfile;
use crate::task_manager::{Condition, Offer, TaskManager};
use crate::{DeviceRoom, Health, ResourceSum};

pub use groups::{Group, Groups, add_all};
pub use shape::{EquivalenceClass, Load};
use shared::Interned;
pub use shared::Shared;

/// A condition without its times.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Availability {
    /// Takes new slots.
    Active,
    /// Cordoned by an operator.
    Cordoned,
    /// Draining.
    Draining,
    /// Drained.
    Drained,
    /// Lost.
    Lost,
    /// Active, but suspect or flapping.
    Unhealthy,
}

impl Availability {
    pub(crate) fn for_task_manager(task_manager: &TaskManager) -> Self {
        match Self::from(&task_manager.condition) {
            Self::Active if task_manager.status.health != Health::Healthy => Self::Unhealthy,
            availability => availability,
        }
    }
}

impl From<&Condition> for Availability {
    fn from(condition: &Condition) -> Self {
        match condition {
            Condition::Active => Self::Active,
            Condition::Cordoned => Self::Cordoned,
            Condition::Draining { .. } => Self::Draining,
            Condition::Drained => Self::Drained,
            Condition::Lost { .. } => Self::Lost,
        }
    }
}

/// Sums over TaskManagers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Totals {
    /// How many TaskManagers.
    pub task_managers: u32,
    /// Slots that are taken or free. A dynamic offer counts what is free in default slots.
    pub slots_total: u64,
    /// Empty slots that a request of any job can get.
    pub slots_free: u64,
    /// Empty slots of TaskManagers that take no new work, or that one job has to itself.
    pub slots_unavailable: u64,
}

impl Totals {
    /// Counts what so many TaskManagers of one shape have.
    pub(crate) fn add(&mut self, standing: Availability, shape: &EquivalenceClass, count: u64) {
        let empty = u64::from(shape.slots_free());
        self.slots_total += (u64::from(shape.slots_used()) + empty) * count;
        if let Some(counter) = self.counter_for_empty_slots(standing, shape) {
            *counter += empty * count;
        }
    }

    /// Undoes [`Self::add`].
    fn remove(&mut self, standing: Availability, shape: &EquivalenceClass, count: u64) {
        let empty = u64::from(shape.slots_free());
        self.slots_total -= (u64::from(shape.slots_used()) + empty) * count;
        if let Some(counter) = self.counter_for_empty_slots(standing, shape) {
            *counter -= empty * count;
        }
    }

    fn counter_for_empty_slots(
        &mut self,
        standing: Availability,
        shape: &EquivalenceClass,
    ) -> Option<&mut u64> {
        match standing {
            Availability::Lost => None,
            Availability::Active if shape.owner().is_none() => Some(&mut self.slots_free),
            _ => Some(&mut self.slots_unavailable),
        }
    }
}

/// Where one TaskManager stands in the index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IndexEntry {
    /// Its registration.
    pub epoch: Epoch,
    /// Its condition.
    pub standing: Availability,
    /// What it offers and how much of it is taken.
    pub shape: Shared<EquivalenceClass>,
    /// The TaskManager's labels.
    pub labels: Shared<Labels>,
}

/// The index.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Capacity {
    seats: CowMap<TaskManagerId, IndexEntry>,
    open: Groups,
    full: Groups,
    offers: Interned<Offer>,
    labels: Interned<Labels>,
    device_sets: Interned<DeviceRoom>,
    totals: BTreeMap<Availability, Totals>,
    offered: ResourceSum,
    free: ResourceSum,
}

impl Capacity {
    /// Adds a TaskManager to the index, or updates its entry.
    pub fn insert(&mut self, id: &TaskManagerId, task_manager: &TaskManager) {
        self.remove(id);

        // TaskManagers with equal offers, labels or devices share one copy of them.
        let offer = self.offers.take(&task_manager.offer);
        let labels = self.labels.take(&task_manager.labels);
        self.device_sets.take(&task_manager.status.device_room.emptied());

        // Only an active TaskManager joins a group, because the planner searches the groups.
        let shape = EquivalenceClass::for_task_manager(task_manager, offer);
        let standing = Availability::for_task_manager(task_manager);
        let shape = Shared::new(shape);
        let shape = match standing {
            Availability::Active => {
                let member = Placement { task_manager: id.clone(), epoch: task_manager.epoch };
                self.open_or_full(&shape).add(member, shape.clone(), &labels)
            }
            _ => shape,
        };

        let totals = self.totals.entry(standing).or_default();
        totals.task_managers += 1;
        totals.add(standing, &shape, 1);
        if standing != Availability::Lost {
            self.offered.add(shape.offer().slots_max().into(), &shape.offer().total().unwrap_or_default(), 1);
            self.offered.add(0, &shape.devices().total(), 1);
        }
        if standing == Availability::Active && !shape.is_charged_whole() {
            self.free.add(shape.slots_free().into(), &shape.free(), 1);
            self.free.add(0, &shape.devices().free(), 1);
        }

        self.seats.insert(id.clone(), IndexEntry { epoch: task_manager.epoch, standing, shape, labels });
    }

    /// Like [`Capacity::insert`], but cheaper if only the usage changed, as after a grant or a release.
    pub fn update(&mut self, id: &TaskManagerId, task_manager: &TaskManager) {
        let standing = Availability::for_task_manager(task_manager);
        let is_as_before = |seat: &IndexEntry| {
            seat.epoch == task_manager.epoch
                && seat.standing == standing
                && **seat.shape.offer() == task_manager.offer
                && *seat.labels == task_manager.labels
        };
        if self.seats.get(id).is_some_and(is_as_before) {
            self.update_slots(id, task_manager);
        } else {
            self.insert(id, task_manager);
        }
    }

    /// Re-indexes a known TaskManager after slots were taken or released. Nothing else may have changed.
    pub fn update_slots(&mut self, id: &TaskManagerId, task_manager: &TaskManager) {
        let mut reseating = self.reseating();
        reseating.update(id, task_manager);
        reseating.finish();
    }

    /// The groups to which an active TaskManager of this shape belongs.
    fn open_or_full(&mut self, shape: &EquivalenceClass) -> &mut Groups {
        if shape.has_free_slot() { &mut self.open } else { &mut self.full }
    }

    /// Removes a TaskManager, if it is known.
    pub fn remove(&mut self, id: &TaskManagerId) {
        let Some(seat) = self.seats.remove(id) else { return };

        if seat.standing == Availability::Active {
            let member = Placement { task_manager: id.clone(), epoch: seat.epoch };
            self.open_or_full(&seat.shape).remove(&member, &seat.shape, &seat.labels);
        }

        let shape = &seat.shape;
        if seat.standing != Availability::Lost {
            self.offered.remove(
                shape.offer().slots_max().into(),
                &shape.offer().total().unwrap_or_default(),
                1,
            );
            self.offered.remove(0, &shape.devices().total(), 1);
        }
        if seat.standing == Availability::Active && !shape.is_charged_whole() {
            self.free.remove(shape.slots_free().into(), &shape.free(), 1);
            self.free.remove(0, &shape.devices().free(), 1);
        }

        self.offers.release(seat.shape.offer());
        self.labels.release(&seat.labels);
        self.device_sets.release(&Shared::new(seat.shape.devices().emptied()));

        if let Some(totals) = self.totals.get_mut(&seat.standing) {
            totals.task_managers -= 1;
            totals.remove(seat.standing, &seat.shape, 1);
            if totals.task_managers == 0 {
                self.totals.remove(&seat.standing);
            }
        }
    }

    /// What the TaskManagers that are not lost offer. Slots count up to the most that each can hold.
    pub fn offered(&self) -> &ResourceSum {
        &self.offered
    }

    /// What is free on the TaskManagers that take new slots, and are not charged whole. Slots count as
    /// default slots.
    pub fn free(&self) -> &ResourceSum {
        &self.free
    }

    /// Where a TaskManager stands.
    pub fn seat(&self, id: &TaskManagerId) -> Option<&IndexEntry> {
        self.seats.get(id)
    }

    /// TaskManagers that take new slots and have a free one.
    pub fn open(&self) -> &Groups {
        &self.open
    }

    /// TaskManagers that would take new slots but have none free.
    pub fn full(&self) -> &Groups {
        &self.full
    }

    /// How many slots for `wanted` there is room for at most, counted up to `enough`.
    pub fn slots_possible(&self, wanted: Option<&ResourceProfile>, enough: u32) -> u32 {
        let mut possible = 0_u32;
        for (shape, group) in self.open.iter() {
            possible = possible.saturating_add(shape.slots_possible(wanted).saturating_mul(group.len()));
            if possible >= enough {
                break;
            }
        }
        possible
    }

    /// All sets of labels that some TaskManager has, in order.
    pub fn label_sets(&self) -> impl Iterator<Item = &Shared<Labels>> {
        self.labels.iter()
    }

    /// All offers that some TaskManager makes, in order.
    pub fn offers(&self) -> impl Iterator<Item = &Shared<Offer>> {
        self.offers.iter()
    }

    /// All sets of devices that some TaskManager has, unused and in order; the empty set if one has none.
    pub fn device_sets(&self) -> impl Iterator<Item = &Shared<DeviceRoom>> {
        self.device_sets.iter()
    }

    /// How many TaskManagers there are, lost ones included.
    pub fn task_managers(&self) -> u32 {
        self.totals.values().map(|totals| totals.task_managers).sum()
    }

    /// Sums over the TaskManagers of one condition.
    pub fn totals(&self, standing: Availability) -> Totals {
        self.totals.get(&standing).copied().unwrap_or_default()
    }

    pub(crate) fn totals_without_lost(&self) -> Totals {
        let living = self.totals.iter().filter(|(standing, _)| **standing != Availability::Lost);
        living.fold(Totals::default(), |sum, (_, totals)| Totals {
            task_managers: sum.task_managers + totals.task_managers,
            slots_total: sum.slots_total + totals.slots_total,
            slots_free: sum.slots_free + totals.slots_free,
            slots_unavailable: sum.slots_unavailable + totals.slots_unavailable,
        })
    }
}

#[cfg(test)]
mod tests;
