//! Blocked demand in scheduling classes, so that a change retries only the demand that it can help.
//!
//! A class has the demand of one leaf for equal slots, in its order. If one does not fit, no later one of as
//! many slots does, unless it can backfill. So only the first of a class is woken, and each result wakes
//! the next that may fare better. The classes of one affinity and leaf form a group, which `pull` searches.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use super::affinity::Affinity;
use super::demand::Ticket;
use super::estimates::Lifetime;
use super::job_order::{JobKey, JobOrder};
use slotkeeper_state::capacity::EquivalenceClass;
use slotkeeper_state::{DeviceDemand, Name, QueueName, ResourceProfile, State, StrategyName};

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

    /// A profile that fits within each of its slots. The size of a default slot is not known.
    fn lower_bound(&self) -> ResourceProfile {
        let profiles = self.sizes.iter().map(|(profile, _)| profile.clone().unwrap_or_default());
        profiles.reduce(|bound, profile| bound.minimum(&profile)).unwrap_or_default()
    }
}

pub(super) type ClassId = (Arc<Affinity>, Arc<ClassKey>);
/// An affinity and a leaf.
pub(super) type GroupId = (Arc<Affinity>, usize);

/// What the last try in a class has shown.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Obstacle {
    /// At least as many slots as the fleet has room for, reserved or not, before the gain of an open pull.
    pub(super) room: u32,
    /// Whether a lower use of its queues can help it, wherever the room is.
    pub(super) is_limited: bool,
    /// Whether its demand would reserve TaskManagers if it came first.
    pub(super) may_reserve: bool,
}

#[derive(Debug, Clone)]
pub(super) struct Class {
    pub(super) key: Arc<ClassKey>,
    /// Each demand with the fewest slots that are of use to it.
    demands: BTreeMap<JobKey, u32>,
    by_slots: BTreeSet<(u32, Ticket)>,
    pub(super) obstacle: Obstacle,
    /// The value of [`Classes::changes`] when its first demand was last woken.
    pub(super) tried_after: u64,
}

impl Class {
    pub(super) fn first(&self) -> Option<&JobKey> {
        self.demands.keys().next()
    }

    pub(super) fn places(&self) -> impl Iterator<Item = &JobKey> {
        self.demands.keys()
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

/// The classes of one affinity in one leaf.
#[derive(Debug, Clone)]
pub(super) struct Group {
    pub(super) queue: QueueName,
    /// A search looks up many classes, and numbers are quicker to compare than keys.
    numbers: BTreeMap<Arc<ClassKey>, u64>,
    pub(super) classes: BTreeMap<u64, Class>,
    /// The first demand of each class, with the number of the class.
    pub(super) firsts: JobOrder<u64>,
    /// The classes whose obstacle [is limited](Obstacle::is_limited).
    limited: BTreeSet<u64>,
    /// It fits within each slot of each class.
    lower_bound: ResourceProfile,
    /// Whether a class has gone since `lower_bound` was computed.
    has_lost_class: bool,
}

impl Group {
    /// False only if no slot of any class fits on `shape`.
    pub(super) fn may_fit(&self, shape: &EquivalenceClass) -> bool {
        shape.takes(Some(&self.lower_bound)).is_ok()
    }

    /// The bound is too low once the smallest classes have gone.
    pub(super) fn renew_lower_bound(&mut self) {
        if !std::mem::take(&mut self.has_lost_class) {
            return;
        }

        let bounds = self.classes.values().map(|class| class.key.lower_bound());
        self.lower_bound = bounds.reduce(|bound, other| bound.minimum(&other)).unwrap_or_default();
    }

    pub(super) fn limited(&self) -> impl Iterator<Item = &Class> {
        self.limited.iter().map(|number| &self.classes[number])
    }
}

/// A demand that enters a class.
pub(super) struct Entrant<'a> {
    pub(super) queue: &'a QueueName,
    pub(super) place: JobKey,
    pub(super) slots: u32,
    pub(super) obstacle: Obstacle,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Classes {
    /// The groups, by affinity and leaf.
    pub(super) by_affinity: BTreeMap<Arc<Affinity>, BTreeMap<usize, Group>>,
    pub(super) members: BTreeMap<Ticket, (ClassId, JobKey)>,
    /// The number of members in each leaf.
    pub(super) by_leaf: BTreeMap<usize, usize>,
    /// How often the pass has taken changes in.
    pub(super) changes: u64,
    last_number: u64,
}

impl Classes {
    pub(super) fn group(&self, (affinity, leaf): &GroupId) -> Option<&Group> {
        self.by_affinity.get(affinity)?.get(leaf)
    }

    pub(super) fn group_mut(&mut self, (affinity, leaf): &GroupId) -> Option<&mut Group> {
        self.by_affinity.get_mut(affinity)?.get_mut(leaf)
    }

    pub(super) fn get(&self, (affinity, key): &ClassId) -> Option<&Class> {
        let group = self.by_affinity.get(affinity)?.get(&key.leaf)?;
        group.classes.get(group.numbers.get(key)?)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Class> {
        self.by_affinity.values().flat_map(BTreeMap::values).flat_map(|group| group.classes.values())
    }

    pub(super) fn insert(&mut self, state: &State, id: ClassId, entrant: Entrant<'_>) {
        let Entrant { queue, place, slots, obstacle } = entrant;
        let (affinity, key) = &id;
        let group =
            self.by_affinity.entry(affinity.clone()).or_default().entry(key.leaf).or_insert_with(|| Group {
                queue: queue.clone(),
                numbers: BTreeMap::new(),
                classes: BTreeMap::new(),
                firsts: JobOrder::default(),
                limited: BTreeSet::new(),
                lower_bound: key.lower_bound(),
                has_lost_class: false,
            });
        let number = *group.numbers.entry(key.clone()).or_insert_with(|| {
            self.last_number += 1;
            self.last_number
        });
        let class = group.classes.entry(number).or_insert_with(|| Class {
            key: key.clone(),
            demands: BTreeMap::new(),
            by_slots: BTreeSet::new(),
            obstacle,
            tried_after: self.changes,
        });

        match class.first() {
            None => {
                group.lower_bound = group.lower_bound.minimum(&key.lower_bound());
                group.firsts.insert(state, queue, place.clone(), number);
            }
            Some(first) if place < *first => group.firsts.replace(first, place.clone(), number),
            Some(_) => {}
        }
        class.demands.insert(place.clone(), slots);
        class.by_slots.insert((slots, place.ticket()));

        // A later demand can meet another obstacle than those before it.
        let known = if class.first() == Some(&place) { Obstacle::default() } else { class.obstacle };
        class.obstacle = Obstacle {
            room: obstacle.room,
            is_limited: obstacle.is_limited || known.is_limited,
            may_reserve: obstacle.may_reserve || known.may_reserve,
        };
        if class.obstacle.is_limited {
            group.limited.insert(number);
        } else {
            group.limited.remove(&number);
        }

        count(&mut self.by_leaf, &key.leaf, true);
        self.members.insert(place.ticket(), (id, place));
    }

    pub(super) fn remove(&mut self, ticket: Ticket) -> Option<()> {
        let ((affinity, key), place) = self.members.remove(&ticket)?;
        count(&mut self.by_leaf, &key.leaf, false);
        let groups = self.by_affinity.get_mut(&affinity)?;
        let group = groups.get_mut(&key.leaf)?;
        let number = *group.numbers.get(&key)?;
        let class = group.classes.get_mut(&number)?;
        class.by_slots.remove(&(class.demands.remove(&place)?, ticket));

        match class.first() {
            Some(next) if place < *next => group.firsts.replace(&place, next.clone(), number),
            Some(_) => {}
            None => {
                group.firsts.remove(&place);
                group.classes.remove(&number);
                group.numbers.remove(&key);
                group.has_lost_class = true;
                group.limited.remove(&number);
            }
        }
        if group.classes.is_empty() {
            groups.remove(&key.leaf);
        }
        if groups.is_empty() {
            self.by_affinity.remove(&affinity);
        }
        Some(())
    }

    /// A demand is about to be tried for its class. Returns that class.
    pub(super) fn note_try(&mut self, ticket: Ticket) -> Option<ClassId> {
        let (id, place) = self.members.get(&ticket)?;
        let group = self.by_affinity.get_mut(&id.0)?.get_mut(&id.1.leaf)?;
        let class = group.classes.get_mut(group.numbers.get(&id.1)?)?;
        if class.first() == Some(place) {
            class.tried_after = self.changes;
        }
        Some(id.clone())
    }

    /// Changes the lifetime of the first demand of a class.
    pub(super) fn set_lifetime(&mut self, ticket: Ticket, lifetime: Lifetime) -> Option<()> {
        let ((affinity, key), place) = self.members.get_mut(&ticket)?;
        let group = self.by_affinity.get_mut(&*affinity)?.get_mut(&key.leaf)?;
        let number = *group.numbers.get(&*key)?;
        let demands = &mut group.classes.get_mut(&number)?.demands;

        let slots = demands.remove(&*place)?;
        let before = place.clone();
        place.lifetime = lifetime;
        demands.insert(place.clone(), slots);
        group.firsts.replace(&before, place.clone(), number);
        Some(())
    }

    /// See [`JobOrder::follow_use`]. Without `only`, it moves all owners of all leaves.
    pub(super) fn follow_owners(&mut self, state: &State, only: Option<(usize, &Name)>) {
        let leaves = only.map_or(0..=usize::MAX, |(leaf, _)| leaf..=leaf);
        for (_, group) in self.by_affinity.values_mut().flat_map(|groups| groups.range_mut(leaves.clone())) {
            group.firsts.follow_use(state, &group.queue, only.map(|(_, owner)| owner));
        }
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
