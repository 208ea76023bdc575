//! The profiles of the ready demand. If none has room, a pass can end without trying any demand.

use std::collections::BTreeMap;

use slotkeeper_state::ResourceProfile;
use slotkeeper_state::capacity::Capacity;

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

    fn any_has_room(&mut self, capacity: &Capacity) -> bool {
        self.entries.iter_mut().any(|(profile, entry)| {
            let has_room =
                entry.no_room_at != Some(self.growths) && capacity.slots_possible(profile.as_ref(), 1) > 0;
            entry.no_room_at = (!has_room).then_some(self.growths);
            has_room
        })
    }

    fn bound_has_room(&mut self, capacity: &Capacity) -> bool {
        if self.lower_bound.is_none() || self.removals * STALE_SHARE > self.entries.len() {
            let profiles = self.entries.keys().flatten().cloned();
            self.lower_bound = profiles.reduce(|bound, profile| bound.minimum(&profile));
            self.removals = 0;
        }

        let has_room = |profile| capacity.slots_possible(profile, 1) > 0;
        has_room(self.lower_bound.as_ref()) || (self.entries.contains_key(&None) && has_room(None))
    }

    /// Whether a slot of some ready demand may fit somewhere.
    pub(super) fn may_fit(&mut self, capacity: &Capacity) -> bool {
        if capacity.open().is_empty() {
            false
        } else if self.entries.len() > CHECKED_MAX {
            self.bound_has_room(capacity)
        } else {
            self.any_has_room(capacity)
        }
    }
}
