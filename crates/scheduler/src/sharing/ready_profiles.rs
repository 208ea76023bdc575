//! The profiles of the ready demand. If none has room, a pass can end without trying any demand.

use std::collections::BTreeMap;

use super::demand::Status;
use super::reservation::{Reservation, Scope};
use super::{Inputs, Scheduler};
use crate::blocklist::Reserved;
use slotkeeper_state::ResourceProfile;
use slotkeeper_state::capacity::{Availability, Capacity};

/// Above this many profiles, checking each for room costs more than it saves. Their lower bound is checked.
const CHECKED_MAX: usize = 64;
/// The lower bound is computed again when one in so many profiles has gone.
const STALE_SHARE: usize = 16;

#[derive(Debug, Clone, Default)]
struct Entry {
    demands: usize,
    /// The count of growths at which no slot of it fitted anywhere.
    no_room_at: Option<u64>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct ReadyProfiles {
    /// `None` is the default slot.
    entries: BTreeMap<Option<ResourceProfile>, Entry>,
    /// It fits within each of the profiles.
    lower_bound: Option<ResourceProfile>,
    /// The profiles that have gone since the lower bound was exact.
    removals: usize,
    growths: u64,
}

impl ReadyProfiles {
    /// Counts a ready demand in or out.
    pub(super) fn count(&mut self, profile: &Option<ResourceProfile>, is_present: bool) {
        let entry = self.entries.entry(profile.clone()).or_default();
        entry.demands = if is_present { entry.demands + 1 } else { entry.demands - 1 };
        if entry.demands == 0 {
            self.entries.remove(profile);
            self.removals += 1;
        } else if is_present && let Some((bound, profile)) = self.lower_bound.as_mut().zip(profile.as_ref()) {
            *bound = bound.minimum(profile);
        }
    }

    /// Capacity has grown, so every profile may have room.
    pub(super) fn note_growth(&mut self) {
        self.growths += 1;
    }

    fn are_many(&self) -> bool {
        self.entries.len() > CHECKED_MAX
    }

    fn any_has_room(&mut self, capacity: &Capacity) -> bool {
        self.entries.iter_mut().any(|(profile, entry)| {
            let has_room =
                entry.no_room_at != Some(self.growths) && capacity.slots_possible(profile.as_ref(), 1) > 0;
            entry.no_room_at = (!has_room).then_some(self.growths);
            has_room
        })
    }

    fn bound_has_room(&mut self, capacity: &Capacity, reserved: &[&Reserved]) -> bool {
        if self.lower_bound.is_none() || self.removals * STALE_SHARE > self.entries.len() {
            let profiles = self.entries.keys().flatten().cloned();
            self.lower_bound = profiles.reduce(|bound, profile| bound.minimum(&profile));
            self.removals = 0;
        }
        has_room(capacity, self.lower_bound.as_ref(), reserved)
            || (self.entries.contains_key(&None) && has_room(capacity, None, reserved))
    }
}

/// Whether a slot fits beside the reservations. Of two on one TaskManager, the later one counts.
fn has_room(capacity: &Capacity, profile: Option<&ResourceProfile>, reserved: &[&Reserved]) -> bool {
    let spares: BTreeMap<_, _> = reserved.iter().copied().flatten().collect();
    let withheld = spares.into_iter().filter_map(|(id, spare)| {
        let entry = capacity.seat(id).filter(|entry| entry.standing == Availability::Active)?;
        let allowed = spare.as_ref().map_or(0, |spare| spare.slots_possible(profile));
        Some(entry.shape.slots_possible(profile).saturating_sub(allowed))
    });
    let withheld = withheld.fold(0, u32::saturating_add);
    withheld == u32::MAX || capacity.slots_possible(profile, withheld + 1) > withheld
}

impl Scheduler {
    /// Whether a slot of some ready demand may fit somewhere.
    pub(super) fn may_fit(&mut self, inputs: Inputs<'_>) -> bool {
        let capacity = inputs.state.indexes().capacity();
        if capacity.open().is_empty() {
            return false;
        }
        if !self.backlog.profiles.are_many() {
            return self.backlog.profiles.any_has_room(capacity);
        }
        if !self.backlog.profiles.bound_has_room(capacity, &[]) {
            return false;
        }
        let binding = self.reservations_that_bind_all(inputs);
        let reserved: Vec<_> =
            binding.into_iter().map(|index| &self.reservations[index].plan.reserved).collect();
        reserved.is_empty() || self.backlog.profiles.bound_has_room(capacity, &reserved)
    }

    /// The reservations that bind the first ready demand, and that no demand behind it can pass: not as a
    /// claim, not with what its queue keeps from lending, and not by backfilling.
    fn reservations_that_bind_all(&mut self, inputs: Inputs<'_>) -> Vec<usize> {
        let Inputs { state, now, .. } = inputs;
        let lifetimes = &self.backlog.ready_lifetimes;
        let is_plain = |known: &Reservation| {
            !matches!(known.scope, Scope::Slots(_))
                && !lifetimes.keys().any(|lifetime| known.has_time_for(*lifetime, now))
        };
        if state.has_lenders() || !self.claims.is_empty() || !self.reservations.iter().all(is_plain) {
            return Vec::new();
        }
        let first = self.backlog.tree.first(state).map(|(first, _)| first);
        let Some(first) = first.and_then(|ticket| self.backlog.get(ticket)).cloned() else {
            return Vec::new();
        };
        let Some(job) = state.jobs().get(&first.job) else { return Vec::new() };
        let delay_ms = state.settings().scheduling.reservation_delay_ms;
        let mut binding = self.binding(inputs, &first, job).fleet;
        // Before its delay is over, a reservation binds only lower priorities.
        binding.retain(|index| {
            let holder = self.backlog.get(self.reservations[*index].holder);
            holder
                .is_some_and(|holder| holder.status == Status::Blocked && now >= holder.since.after(delay_ms))
        });
        binding
    }
}
