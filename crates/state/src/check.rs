//! Feasibility checks for a grant, shared by the planner and `apply`.
//!
//! They are pure, so a decision that passed in the planner passes in `apply` against an equal state. The same
//! input always fails with the same reason. Labels and constraints bind only the planner and are not checked
//! here.

use crate::ids::JobId;
use crate::outcome::{RefusalReason, StaleDecision};
use crate::queue::{Queue, QueuePhase};
use crate::resources::{ResourceProfile, Usage};
use crate::task_manager::{Condition, Offer, TaskManager};
use crate::{Capabilities, DeviceDemand, DeviceRoom, Lineage, Resource, WorkSpec};

/// What decides whether a TaskManager has a place for one more slot.
#[derive(Debug, Clone, Copy)]
pub struct Room<'a> {
    /// What it offers.
    pub offer: &'a Offer,
    /// Slots that are taken.
    pub slots_used: u32,
    /// What is free; only a dynamic offer looks at it.
    pub free: &'a ResourceProfile,
    /// What it can do beside its offer.
    pub capabilities: Option<&'a Capabilities>,
}

impl<'a> Room<'a> {
    /// The room on a TaskManager, whatever its condition.
    pub fn for_task_manager(task_manager: &'a TaskManager) -> Self {
        let TaskManager { offer, free, status, .. } = task_manager;
        Self {
            offer,
            slots_used: task_manager.slots_used(),
            free,
            capabilities: status.capabilities.as_deref(),
        }
    }

    /// Whether there is a place for a slot of some profile. A dynamic TaskManager has none when all it offers
    /// is given away, also for a slot that would cost nothing.
    pub fn has_free_slot(&self) -> bool {
        let is_spent = match self.offer {
            Offer::Static { .. } => false,
            Offer::Dynamic { total, .. } => self.free.is_zero() && !total.is_zero(),
        };
        self.slots_used < self.offer.slots_max() && !is_spent
    }

    /// The profile that a slot for `wanted` gets here now.
    ///
    /// # Errors
    /// `TooSmall`, `NoFreeSlot` or `NotEnoughFree`, the first that holds in this order.
    pub fn takes(&self, wanted: Option<&'a ResourceProfile>) -> Result<&'a ResourceProfile, RefusalReason> {
        let profile = effective_profile(self.offer, wanted)?;
        if !self.has_free_slot() {
            return Err(RefusalReason::NoFreeSlot);
        }
        match self.offer {
            Offer::Dynamic { .. } if !profile.fits_within(self.free) => Err(RefusalReason::NotEnoughFree),
            _ if wanted.is_none() && self.default_slots_left() == 0 => Err(RefusalReason::NoFreeSlot),
            _ => Ok(profile),
        }
    }

    /// How many slots for `wanted` fit one after the other.
    pub fn slots_possible(&self, wanted: Option<&ResourceProfile>) -> u32 {
        let Ok(profile) = Room::takes(self, wanted) else { return 0 };
        let places = self.offer.slots_max().saturating_sub(self.slots_used);
        match self.offer {
            Offer::Static { .. } => places,
            Offer::Dynamic { .. } if wanted.is_none() => {
                places.min(self.free.times(profile)).min(self.default_slots_left())
            }
            Offer::Dynamic { .. } => places.min(self.free.times(profile)),
        }
    }

    /// The cap on further default slots. Rounding down can leave room for more default slots than were
    /// offered; that remainder serves only requests with a profile.
    fn default_slots_left(&self) -> u32 {
        let offered = self.capabilities.and_then(|capabilities| capabilities.default_slots);
        let (Some(offered), Offer::Dynamic { total, slot_profile }) = (offered, self.offer) else {
            return u32::MAX;
        };
        let remainder = total.times(slot_profile).saturating_sub(offered);
        self.free.times(slot_profile).saturating_sub(remainder).max(offered.saturating_sub(self.slots_used))
    }

    /// Whether a job in `queue` may use this TaskManager, and the launcher of `work`.
    pub(crate) fn serves(&self, queue: Lineage<'_>, work: Option<&WorkSpec>) -> Result<(), RefusalReason> {
        let launcher = work.and_then(|work| work.launch.as_ref()).map(|launch| &launch.launcher);
        let is_admitted = self.capabilities.is_none_or(|own| own.kept_for.admits(queue, launcher));
        if is_admitted { Ok(()) } else { Err(RefusalReason::KeptForQueues) }
    }

    /// Whether `job` may run `work` here, while `owner` has the TaskManager to itself.
    ///
    /// # Errors
    /// `NoLauncher` or `Exclusive`.
    pub fn allows(
        &self,
        owner: Option<&JobId>,
        job: &JobId,
        work: Option<&WorkSpec>,
    ) -> Result<(), RefusalReason> {
        if let Some(launch) = work.and_then(|work| work.launch.as_ref())
            && !self.capabilities.is_some_and(|capabilities| {
                capabilities.launchers.contains(&launch.launcher)
                    && capabilities.kept_for.admits_image(launch)
            })
        {
            return Err(RefusalReason::NoLauncher);
        }

        let is_shared = match owner {
            Some(owner) => owner != job,
            None => self.slots_used > 0 && work.is_some_and(|work| work.exclusive),
        };
        if is_shared { Err(RefusalReason::Exclusive) } else { Ok(()) }
    }
}

/// The profile that a slot for `wanted` gets on an empty TaskManager with this offer: a whole slot of a
/// static one, and what is asked for, or else the default slot, of a dynamic one.
///
/// # Errors
/// `TooSmall` if even the empty TaskManager could not give it.
pub fn effective_profile<'a>(
    offer: &'a Offer,
    wanted: Option<&'a ResourceProfile>,
) -> Result<&'a ResourceProfile, RefusalReason> {
    let (profile, fits) = match offer {
        Offer::Static { slot_profile, .. } => {
            (slot_profile, wanted.is_none_or(|wanted| wanted.fits_within(slot_profile)))
        }
        Offer::Dynamic { total, slot_profile } => {
            let profile = wanted.unwrap_or(slot_profile);
            (profile, profile.fits_within(total))
        }
    };
    if fits { Ok(profile) } else { Err(RefusalReason::TooSmall) }
}

/// The profile that a slot for `wanted` gets in this room, if a TaskManager of this condition takes new
/// slots.
///
/// # Errors
/// `Lost`, `NotAccepting`, or what [`Room::takes`] refuses with.
pub fn accepts<'a>(
    condition: Condition,
    room: Room<'a>,
    wanted: Option<&'a ResourceProfile>,
) -> Result<&'a ResourceProfile, RefusalReason> {
    match condition {
        Condition::Active => room.takes(wanted),
        Condition::Lost { .. } => Err(RefusalReason::Lost),
        Condition::Cordoned | Condition::Draining { .. } | Condition::Drained => {
            Err(RefusalReason::NotAccepting)
        }
    }
}

/// What a queue is charged with after one more slot of `profile` on top of `used`.
///
/// # Errors
/// `QueueStopped`, or `QueueMaximum` if the ceiling would be exceeded.
#[inline]
pub fn queue_admits(queue: &Queue, used: &Usage, profile: &ResourceProfile) -> Result<Usage, RefusalReason> {
    if queue.phase == QueuePhase::Stopped {
        return Err(RefusalReason::QueueStopped);
    }
    let charged = used.checked_with(profile).ok_or(RefusalReason::QueueMaximum)?;
    if queue.maximum.admits(&charged) { Ok(charged) } else { Err(RefusalReason::QueueMaximum) }
}

/// Like [`queue_admits`], for any `cost`.
pub fn queue_admits_cost(queue: &Queue, used: &Usage, cost: &Usage) -> Result<Usage, RefusalReason> {
    if queue.phase == QueuePhase::Stopped {
        return Err(RefusalReason::QueueStopped);
    }
    used.checked_add(cost).filter(|charged| queue.maximum.admits(charged)).ok_or(RefusalReason::QueueMaximum)
}

/// Whether [`queue_admits`] would admit `profile` and `devices` together. It builds no sum, so that it can be
/// asked for many classes.
pub fn queue_has_room(
    queue: &Queue,
    used: &Usage,
    profile: &ResourceProfile,
    devices: &ResourceProfile,
) -> bool {
    // A sum that overflows counts as above the limit.
    let within =
        |sum: Option<u64>, limit: Option<u64>| sum.is_some_and(|sum| limit.is_none_or(|limit| sum <= limit));
    let mut plain = used.profile.plain().into_iter().zip(profile.plain()).zip(queue.maximum.plain);
    let named_fits = |name: &crate::Name| {
        let resource = Resource::Extended(name.clone());
        let sum = [profile, devices]
            .iter()
            .try_fold(used.amount(&resource), |sum, more| sum.checked_add(more.amount(&resource)));
        within(sum, queue.maximum.get(&resource))
    };

    queue.phase == QueuePhase::Running
        && within(used.slots.checked_add(1), queue.maximum.slots)
        && plain.all(|((used, more), limit)| within(used.checked_add(more), limit))
        && queue.maximum.extended.keys().chain(profile.extended().keys()).all(named_fits)
}

/// Whether the devices of a TaskManager have room for one slot of `demand`.
///
/// # Errors
/// `TooSmall` if it has too few devices, or else `NotEnoughFree`.
pub fn devices_take(room: &DeviceRoom, demand: &DeviceDemand) -> Result<(), RefusalReason> {
    match room.has_room(demand) {
        true => Ok(()),
        false if room.is_large_enough(demand) => Err(RefusalReason::NotEnoughFree),
        false => Err(RefusalReason::TooSmall),
    }
}

/// How `apply` names a refusal that the planner had not seen.
pub fn stale_decision(reason: RefusalReason) -> StaleDecision {
    match reason {
        RefusalReason::NoFreeSlot => StaleDecision::Slot,
        RefusalReason::NotEnoughFree | RefusalReason::TooSmall => StaleDecision::Resources,
        RefusalReason::QueueMaximum => StaleDecision::QueueMaximum,
        RefusalReason::QueueStopped => StaleDecision::QueueStopped,
        RefusalReason::NotAccepting
        | RefusalReason::Lost
        | RefusalReason::Constraint
        | RefusalReason::Spread
        | RefusalReason::NotEnoughInAll
        | RefusalReason::Unhealthy
        | RefusalReason::NoLauncher
        | RefusalReason::Exclusive
        | RefusalReason::Reserved
        | RefusalReason::KeptForQueues
        | RefusalReason::StartFailures => StaleDecision::TaskManager,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resources::ResourceLimit;

    fn cpu(cpu_millis: u64) -> ResourceProfile {
        let mut profile = ResourceProfile::default();
        profile.cpu_millis = cpu_millis;
        profile
    }

    fn room<'a>(offer: &'a Offer, slots_used: u32, free: &'a ResourceProfile) -> Room<'a> {
        Room { offer, slots_used, free, capabilities: Default::default() }
    }

    #[test]
    fn a_static_offer_gives_a_whole_slot_to_whatever_fits_into_one() {
        let offer = Offer::Static { slots: 2, slot_profile: cpu(1000) };
        let (none, small, large) = (cpu(0), cpu(300), cpu(1001));
        assert_eq!(room(&offer, 1, &none).takes(None), Ok(&cpu(1000)));
        assert_eq!(room(&offer, 1, &none).takes(Some(&small)), Ok(&cpu(1000)));
        assert_eq!(room(&offer, 2, &none).takes(Some(&small)), Err(RefusalReason::NoFreeSlot));
        assert_eq!(room(&offer, 2, &none).takes(Some(&large)), Err(RefusalReason::TooSmall));
    }

    #[test]
    fn a_dynamic_offer_cuts_what_is_asked_for_until_it_is_spent() {
        let offer = Offer::Dynamic { total: cpu(4000), slot_profile: cpu(1000) };
        let (wanted, too_much) = (cpu(2500), cpu(4001));
        assert_eq!(room(&offer, 0, &cpu(4000)).takes(Some(&wanted)), Ok(&wanted));
        assert_eq!(room(&offer, 3, &cpu(2000)).takes(None), Ok(&cpu(1000)));
        assert_eq!(room(&offer, 3, &cpu(2000)).takes(Some(&wanted)), Err(RefusalReason::NotEnoughFree));
        assert_eq!(room(&offer, 3, &cpu(0)).takes(Some(&cpu(0))), Err(RefusalReason::NoFreeSlot));
        assert_eq!(room(&offer, 1024, &cpu(2000)).takes(None), Err(RefusalReason::NoFreeSlot));
        assert_eq!(room(&offer, 0, &cpu(4000)).takes(Some(&too_much)), Err(RefusalReason::TooSmall));
    }

    #[test]
    fn a_queue_admits_up_to_its_ceiling_and_nothing_while_stopped() {
        let maximum = ResourceLimit { slots: Some(2), ..Default::default() };
        let mut queue = Queue { maximum, ..Default::default() };
        let one = queue_admits(&queue, &Usage::default(), &cpu(100)).unwrap();
        let two = queue_admits(&queue, &one, &cpu(100)).unwrap();
        assert_eq!(two, Usage { slots: 2, profile: cpu(200) });
        assert_eq!(queue_admits(&queue, &two, &cpu(0)), Err(RefusalReason::QueueMaximum));
        queue.phase = QueuePhase::Stopped;
        assert_eq!(queue_admits(&queue, &Usage::default(), &cpu(0)), Err(RefusalReason::QueueStopped));
    }

    #[test]
    fn usage_beyond_64_bits_counts_as_above_the_maximum() {
        let used = Usage { slots: 1, profile: cpu(u64::MAX) };
        assert_eq!(queue_admits(&Queue::default(), &used, &cpu(1)), Err(RefusalReason::QueueMaximum));
    }
}
