//! The room that is offered to a group of blocked classes, and a quick test of which class can use it.
//!
//! A class that has failed for lack of room can only succeed with a slot on a TaskManager that has changed.
//! The test may accept a class that then fails. It never rejects a class that would get a grant.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use super::Inputs;
use super::affinity::Host;
use super::backlog::Backlog;
use super::classes::{Class, Group};
use super::job_order::{JobKey, Rank};
use super::reservation::Reservation;
use slotkeeper_state::capacity::{Availability, EquivalenceClass, IndexEntry};
use slotkeeper_state::{State, TaskManagerId};

/// With more freed TaskManagers, trying a class costs less than comparing it with each.
const COMPARED_MAX: usize = 32;

/// The TaskManagers on which a group may find room that it did not have at its last tries.
#[derive(Debug, Clone, Default)]
pub(super) struct Offer {
    freed: BTreeSet<TaskManagerId>,
    /// Their room is not new, but a reservation may no longer keep it from the group.
    reserved: BTreeSet<TaskManagerId>,
}

fn has_room(group: &Group, entry: &IndexEntry) -> bool {
    entry.standing == Availability::Active && group.may_fit(&entry.shape)
}

impl Offer {
    pub(super) fn is_empty(&self) -> bool {
        self.freed.is_empty() && self.reserved.is_empty()
    }

    /// Whether so much was freed that any class may fit.
    pub(super) fn is_large(&self) -> bool {
        self.freed.len() > COMPARED_MAX
    }

    pub(super) fn add_freed(&mut self, group: &Group, hosts: &[&Host<'_>]) {
        let usable = hosts.iter().filter(|host| has_room(group, host.entry));
        self.freed.extend(usable.take(COMPARED_MAX + 1).map(|host| host.id.clone()));
    }

    pub(super) fn add_reserved(&mut self, group: &Group, hosts: &[&Host<'_>]) {
        let usable = hosts.iter().filter(|host| has_room(group, host.entry));
        self.reserved.extend(usable.map(|host| host.id.clone()));
    }

    pub(super) fn merge(&mut self, other: Self) {
        if !self.is_large() {
            self.freed.extend(other.freed);
            self.reserved.extend(other.reserved);
        }
    }

    /// Drops the TaskManagers that are full by now. A large offer does not name all of its TaskManagers.
    pub(super) fn drop_full(&mut self, state: &State, group: &Group) {
        let is_usable = |id: &TaskManagerId| {
            state.indexes().capacity().seat(id).is_some_and(|entry| has_room(group, entry))
        };
        if !self.is_large() {
            self.freed.retain(is_usable);
            self.reserved.retain(is_usable);
        }
    }

    pub(super) fn gain<'a>(&self, state: &'a State) -> Gain<'a> {
        let entries = self.freed.iter().filter_map(|id| state.indexes().capacity().seat(id));
        Gain((!self.is_large()).then(|| entries.map(|entry| &*entry.shape).collect()))
    }
}

/// The freed TaskManagers as they are now; `None` if they are too many.
pub(super) struct Gain<'a>(Option<Vec<&'a EquivalenceClass>>);

impl Gain<'_> {
    /// At least as many slots of the class as the fleet has room for.
    pub(super) fn room_for(&self, class: &Class) -> u32 {
        let Some(shapes) = &self.0 else { return u32::MAX };
        shapes.iter().map(|shape| class.key.fits(shape)).fold(class.obstacle.room, u32::saturating_add)
    }
}

/// Where the holder of a reservation is in the order, as seen from one leaf.
enum Holder {
    /// In that leaf, with this share.
    Beside(u64),
    /// In another leaf, with the order of the two leaves.
    Apart(Ordering),
}

/// A reservation of an offered TaskManager.
struct Barrier<'a> {
    reservation: &'a Reservation,
    place: JobKey,
    holder: Holder,
}

impl Barrier<'_> {
    /// False only if `Scheduler::binding` binds each demand of the class, whose first has this rank.
    fn may_pass(&self, Inputs { state, now, .. }: Inputs<'_>, rank: Rank<'_>, class: &Class) -> bool {
        // A claim, or what a queue keeps from lending, passes by rules of its own.
        if class.key.only.is_some() || state.has_lenders() {
            return true;
        }
        if self.reservation.is_claim {
            return false;
        }

        let (priority, _, first) = rank;
        let is_ahead = match self.holder {
            Holder::Beside(share) => rank < (self.place.priority, share, &self.place),
            Holder::Apart(order) => order.then(first.arrival.cmp(&self.place.arrival)).is_lt(),
        };
        let backfills =
            |place: &JobKey| self.reservation.lets_backfill(state, &place.job, place.lifetime, now);
        is_ahead
            || first.ticket() == self.reservation.holder
            || !self.reservation.is_due(state, now, priority > self.place.priority)
            || class.places().any(backfills)
    }
}

/// An offered TaskManager.
struct Opening<'a> {
    shape: &'a EquivalenceClass,
    /// The position of each of its barriers, with what that leaves spare. The newest is last.
    spares: Vec<(usize, Option<&'a EquivalenceClass>)>,
}

/// An offer at one moment, with the reservations of its TaskManagers.
pub(super) struct Openings<'a> {
    inputs: Inputs<'a>,
    gain: Gain<'a>,
    openings: Vec<Opening<'a>>,
    barriers: Vec<Barrier<'a>>,
}

impl<'a> Openings<'a> {
    pub(super) fn new(
        inputs: Inputs<'a>,
        (offer, leaf): (&Offer, usize),
        reservations: &'a [Reservation],
        backlog: &mut Backlog,
    ) -> Self {
        let state = inputs.state;
        let mut openings = BTreeMap::new();
        for id in offer.freed.union(&offer.reserved) {
            if let Some(entry) = state.indexes().capacity().seat(id) {
                openings.insert(id, Opening { shape: &entry.shape, spares: Vec::new() });
            }
        }

        let mut barriers = Vec::new();
        for reservation in reservations {
            if !reservation.plan.reserved.keys().any(|id| openings.contains_key(id)) {
                continue;
            }
            let holder = backlog.get(reservation.holder).and_then(|holder| backlog.place(state, holder));
            let Some((holders_leaf, place)) = holder else { continue };

            for (id, spare) in &reservation.plan.reserved {
                if let Some(opening) = openings.get_mut(id) {
                    opening.spares.push((barriers.len(), spare.as_ref()));
                }
            }
            let holder = if holders_leaf == leaf {
                Holder::Beside(place.rank(state, &reservation.queue).1)
            } else {
                Holder::Apart(backlog.tree.compare_leaves(state, leaf, holders_leaf))
            };
            barriers.push(Barrier { reservation, place, holder });
        }
        Self { inputs, gain: offer.gain(state), openings: openings.into_values().collect(), barriers }
    }

    /// Whether a demand of the class, whose first has this rank, may get a grant.
    pub(super) fn admit(&self, rank: Rank<'_>, class: &Class) -> bool {
        let is_usable = |opening: &Opening<'_>| self.has_slot(opening, rank, class);
        (self.gain.0.is_none() || self.openings.iter().any(is_usable))
            && class.has_up_to(self.gain.room_for(class))
    }

    fn has_slot(&self, opening: &Opening<'_>, rank: Rank<'_>, class: &Class) -> bool {
        if class.key.fits(opening.shape) == 0 {
            return false;
        }

        // The newest reservation that binds the class decides.
        for (position, spare) in opening.spares.iter().rev() {
            if spare.is_some_and(|spare| class.key.fits(spare) > 0) {
                return true;
            }
            if !self.barriers[*position].may_pass(self.inputs, rank, class) {
                return false;
            }
        }
        true
    }
}
