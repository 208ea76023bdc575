//! Blocked demand in scheduling classes, so that a change retries only the demand that it can help.
//!
//! A class has the demand of one leaf for equal slots, in its order. If one does not fit, no later one of as
//! many slots does, unless it can backfill. So a change wakes only the first of a class, and each result
//! wakes the next that may fare better.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use super::affinity::Affinity;
use super::demand::Ticket;
use super::job_order::JobKey;
use slotkeeper_state::capacity::EquivalenceClass;
use slotkeeper_state::{DeviceDemand, Name, ResourceProfile, StrategyName};

/// What the demands of a class have in common beside their affinity.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ClassKey {
    pub(super) leaf: usize,
    /// The slots of each part.
    pub(super) sizes: Vec<(Option<ResourceProfile>, DeviceDemand)>,
    pub(super) image: Option<String>,
    pub(super) lacks_person: bool,
    pub(super) strategy: Option<StrategyName>,
    /// Whether the jobs hold slots, so that `running_jobs_max` does not apply.
    pub(super) is_running: bool,
    /// Set if an `owner_maximum` applies, or the leaf is `fair`.
    pub(super) owner: Option<Name>,
    /// Set if the result of this demand says nothing of any other.
    pub(super) only: Option<Ticket>,
}

impl ClassKey {
    /// At least as many slots as fit on `shape`.
    pub(super) fn fits(&self, shape: &EquivalenceClass) -> u32 {
        let each = self.sizes.iter().map(|(profile, devices)| {
            shape.slots_possible(profile.as_ref()).min(shape.devices().slots_possible(devices))
        });
        each.max().unwrap_or(0)
    }
}

pub(super) type ClassId = (Arc<Affinity>, Arc<ClassKey>);

/// What the last try in a class has shown.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Obstacle {
    /// At least as many slots as the fleet has room for, reserved or not.
    pub(super) room: u32,
    /// Whether a limit of its queues may stand in the way.
    pub(super) is_limited: bool,
    /// Whether its demand would reserve TaskManagers if it came first.
    pub(super) may_reserve: bool,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Class {
    /// Each demand with the fewest slots that are of use to it.
    demands: BTreeMap<JobKey, u32>,
    by_slots: BTreeSet<(u32, Ticket)>,
    pub(super) obstacle: Obstacle,
}

impl Class {
    pub(super) fn first(&self) -> Option<&JobKey> {
        self.demands.keys().next()
    }

    /// Whether a demand needs at most `slots`.
    pub(super) fn has_up_to(&self, slots: u32) -> bool {
        self.by_slots.first().is_some_and(|(least, _)| *least <= slots)
    }

    pub(super) fn most_slots(&self) -> u32 {
        self.by_slots.last().map_or(0, |(most, _)| *most)
    }

    /// The demands behind `key` that need at most `slots`.
    pub(super) fn behind(&self, key: &JobKey, slots: u32) -> impl Iterator<Item = &JobKey> {
        let later =
            self.has_up_to(slots).then(|| self.demands.range((Bound::Excluded(key), Bound::Unbounded)));
        later.into_iter().flatten().filter(move |(_, needed)| **needed <= slots).map(|(key, _)| key)
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct Classes {
    pub(super) by_affinity: BTreeMap<Arc<Affinity>, BTreeMap<Arc<ClassKey>, Class>>,
    pub(super) members: BTreeMap<Ticket, (ClassId, JobKey)>,
    /// The number of members in each leaf.
    pub(super) by_leaf: BTreeMap<usize, usize>,
}

impl Classes {
    pub(super) fn get(&self, (affinity, key): &ClassId) -> Option<&Class> {
        self.by_affinity.get(affinity)?.get(key)
    }

    pub(super) fn insert(&mut self, id: ClassId, place: JobKey, slots: u32, obstacle: Obstacle) {
        let class = self.by_affinity.entry(id.0.clone()).or_default().entry(id.1.clone()).or_default();
        class.demands.insert(place.clone(), slots);
        class.by_slots.insert((slots, place.arrival.1));
        // A later demand can meet another obstacle than those before it.
        let known = if class.first() == Some(&place) { Obstacle::default() } else { class.obstacle };
        class.obstacle = Obstacle {
            room: obstacle.room,
            is_limited: obstacle.is_limited || known.is_limited,
            may_reserve: obstacle.may_reserve || known.may_reserve,
        };
        count(&mut self.by_leaf, &id.1.leaf, true);
        self.members.insert(place.arrival.1, (id, place));
    }

    pub(super) fn remove(&mut self, ticket: Ticket) -> Option<()> {
        let ((affinity, key), place) = self.members.remove(&ticket)?;
        count(&mut self.by_leaf, &key.leaf, false);
        let classes = self.by_affinity.get_mut(&affinity)?;
        let class = classes.get_mut(&key)?;
        class.by_slots.remove(&(class.demands.remove(&place)?, ticket));
        if class.demands.is_empty() {
            classes.remove(&key);
        }
        if classes.is_empty() {
            self.by_affinity.remove(&affinity);
        }
        Some(())
    }
}

/// Counts `key` in or out of a multiset.
pub(super) fn count<K: Ord + Clone>(counts: &mut BTreeMap<K, usize>, key: &K, is_present: bool) {
    let count = counts.entry(key.clone()).or_default();
    *count = if is_present { *count + 1 } else { *count - 1 };
    if *count == 0 {
        counts.remove(key);
    }
}
