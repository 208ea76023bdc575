//! Equivalence class of a TaskManager: its offer and its usage, without id, labels or condition.
//!
//! Members of a class fit exactly the same slots. Classes sort by load first, from least to most loaded.

use std::sync::Arc;

use super::shared::Shared;
use crate::check::Room;
use crate::devices::WHOLE_DEVICE;
use crate::ids::Name;
use crate::outcome::RefusalReason;
use crate::resources::ResourceProfile;
use crate::task_manager::{Offer, TaskManager};
use crate::{
    Allocation, Capabilities, DeviceDemand, DeviceRoom, JobId, Lineage, Usage, WorkSpec, WorkerStatus,
};

/// How much of a TaskManager is taken, in parts per million of its dominant dimension, rounded down: the
/// share of the slots of a static offer, the largest share over CPU, memory and extended resources of a
/// dynamic one. Each kind of device is a dimension of both.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Load(pub u32);

/// Parts of a whole.
const WHOLE: u32 = 1_000_000;

/// What decides which slots fit, and how loaded the TaskManager is.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct EquivalenceClass {
    load: Load,
    offer: Shared<Offer>,
    slots_used: u32,
    /// What is left of a dynamic offer; zero for a static one, where `slots_used` says it all.
    free: ResourceProfile,
    capabilities: Option<Arc<Capabilities>>,
    owner: Option<JobId>,
    /// Whether its owner took it before feature level 3, and so is charged slot by slot.
    is_charged_by_slot: bool,
    devices: DeviceRoom,
}

impl EquivalenceClass {
    /// The shape of `task_manager`, whose offer is `offer`.
    pub(super) fn for_task_manager(task_manager: &TaskManager, offer: Shared<Offer>) -> Self {
        let capabilities = task_manager.status.capabilities.clone();
        Self { capabilities, ..Self::new(offer, task_manager.slots_used(), task_manager.free.clone()) }
            .with_owner_of(&task_manager.status)
            .with_devices(task_manager.status.device_room.clone())
    }

    /// The class of a TaskManager that is in no index.
    pub fn alone(task_manager: &TaskManager) -> Self {
        Self::for_task_manager(task_manager, Shared::new(task_manager.offer.clone()))
    }

    pub(crate) fn with_owner_of(self, status: &WorkerStatus) -> Self {
        let is_charged_by_slot = status.owner.is_some() && status.whole_charge.is_none();
        Self { owner: status.owner.clone(), is_charged_by_slot, ..self }
    }

    /// The job that has it to itself.
    pub fn owner(&self) -> Option<&JobId> {
        self.owner.as_ref()
    }

    pub(crate) fn is_charged_whole(&self) -> bool {
        self.owner.is_some() && !self.is_charged_by_slot
    }

    /// Its default slots, resources and devices.
    pub fn whole_charge(&self) -> Usage {
        let total = self.offer.total().unwrap_or_default();
        let profile = total.checked_add(&self.devices.total()).unwrap_or(total);
        Usage { slots: self.emptied().slots_free().max(1).into(), profile }
    }

    /// This class, which has no devices, with these.
    fn with_devices(mut self, devices: DeviceRoom) -> Self {
        for (_, free) in devices.kinds() {
            let total: u64 = free.iter().map(|_| u64::from(WHOLE_DEVICE)).sum();
            let free: u64 = free.iter().copied().map(u64::from).sum();
            self.load = self.load.max(share(total.saturating_sub(free), total));
        }
        self.devices = devices;
        self
    }

    /// This class with another use.
    fn with_use(&self, slots_used: u32, free: ResourceProfile, devices: DeviceRoom) -> Self {
        let owner = self.owner.clone().filter(|_| slots_used > 0);
        Self {
            capabilities: self.capabilities.clone(),
            is_charged_by_slot: self.is_charged_by_slot && owner.is_some(),
            owner,
            ..Self::new(self.offer.clone(), slots_used, free)
        }
        .with_devices(devices)
    }

    /// This class with no slot taken.
    #[must_use]
    pub fn emptied(&self) -> Self {
        self.with_use(0, self.offer.total().unwrap_or_default(), self.devices.emptied())
    }

    /// What is free in both of two classes of the same TaskManager. `None` if one belongs to a single job.
    pub fn minimum(&self, other: &Self) -> Option<Self> {
        let (free, devices) = (self.free.minimum(&other.free), self.devices.minimum(&other.devices));
        let is_shared = self.owner.is_none() && other.owner.is_none();
        is_shared.then(|| self.with_use(self.slots_used.max(other.slots_used), free, devices))
    }

    /// This class after `allocation` has ended.
    #[must_use]
    pub fn without(&self, allocation: &Allocation) -> Self {
        let free = self.free.checked_add(&allocation.profile_without_devices()).unwrap_or_default();
        self.with_use(self.slots_used.saturating_sub(1), free, self.devices.without(allocation.devices()))
    }

    /// Undoes [`Self::without`], apart from the owner; `None` if the allocation's room is taken.
    #[must_use]
    pub fn with(&self, allocation: &Allocation) -> Option<Self> {
        self.with_more(&allocation.profile_without_devices(), 1, self.devices.with(allocation.devices())?)
    }

    /// What is free on its devices.
    pub fn devices(&self) -> &DeviceRoom {
        &self.devices
    }

    /// This class with `job` as its only user.
    #[must_use]
    pub fn owned_by(self, job: &JobId) -> Self {
        Self { owner: Some(job.clone()), ..self }
    }

    /// Whether a job in `queue` may use a TaskManager of this shape, and the launcher of `work`.
    pub fn serves(&self, queue: Lineage<'_>, work: Option<&WorkSpec>) -> Result<(), RefusalReason> {
        self.room().serves(queue, work)
    }

    /// As [`Room::allows`].
    ///
    /// # Errors
    /// `NoLauncher` or `Exclusive`.
    pub fn allows(&self, job: &JobId, work: Option<&WorkSpec>) -> Result<(), RefusalReason> {
        self.room().allows(self.owner.as_ref(), job, work)
    }

    fn new(offer: Shared<Offer>, slots_used: u32, free: ResourceProfile) -> Self {
        let (load, free) = match &*offer {
            Offer::Static { slots, .. } => {
                (share(u64::from(slots_used), u64::from(*slots)), ResourceProfile::default())
            }
            Offer::Dynamic { total, .. } => (dominant_share(total, &free), free),
        };
        Self {
            load,
            offer,
            slots_used,
            free,
            capabilities: None,
            owner: None,
            is_charged_by_slot: false,
            devices: DeviceRoom::default(),
        }
    }

    /// How loaded.
    pub fn load(&self) -> Load {
        self.load
    }

    /// What is offered.
    pub fn offer(&self) -> &Shared<Offer> {
        &self.offer
    }

    /// Slots that are taken.
    pub fn slots_used(&self) -> u32 {
        self.slots_used
    }

    /// What is free beside the devices: of a static offer the profiles of the free slots.
    pub fn free(&self) -> ResourceProfile {
        match &*self.offer {
            Offer::Static { slot_profile, .. } => {
                slot_profile.checked_mul(u64::from(self.slots_free())).unwrap_or_default()
            }
            Offer::Dynamic { .. } => self.free.clone(),
        }
    }

    /// What is free of one resource. Slots count up to the most that the offer can hold.
    pub fn free_amount(&self, resource: &crate::Resource) -> u64 {
        match resource {
            crate::Resource::Slots => self.offer.slots_max().saturating_sub(self.slots_used).into(),
            other => self.free().amount(other).saturating_add(self.devices.free().amount(other)),
        }
    }

    /// Slots that requests without a profile could still get.
    pub fn slots_free(&self) -> u32 {
        self.slots_possible(None)
    }

    /// Whether there is a place for a slot of some profile.
    pub fn has_free_slot(&self) -> bool {
        self.room().has_free_slot()
    }

    /// The profile that a slot for `wanted` gets here now.
    ///
    /// # Errors
    /// As [`Room::takes`].
    pub fn takes<'a>(
        &'a self,
        wanted: Option<&'a ResourceProfile>,
    ) -> Result<&'a ResourceProfile, RefusalReason> {
        self.room().takes(wanted)
    }

    /// How many slots for `wanted` fit one after the other.
    pub fn slots_possible(&self, wanted: Option<&ResourceProfile>) -> u32 {
        self.room().slots_possible(wanted)
    }

    /// The shape after `count` more slots of `profile`; `None` if it has no place for them.
    #[must_use]
    pub fn with_slots(&self, profile: &ResourceProfile, count: u32) -> Option<Self> {
        self.with_more(profile, count, self.devices.clone())
    }

    /// Like [`Self::with_slots`], for slots that each also have `devices`.
    #[must_use]
    pub fn with_device_slots(
        &self,
        profile: &ResourceProfile,
        devices: &DeviceDemand,
        count: u32,
    ) -> Option<Self> {
        self.with_more(profile, count, self.devices.after(devices, count)?)
    }

    fn with_more(&self, profile: &ResourceProfile, count: u32, devices: DeviceRoom) -> Option<Self> {
        let slots_used = self.slots_used.checked_add(count)?;
        let free = match &*self.offer {
            Offer::Static { .. } => ResourceProfile::default(),
            Offer::Dynamic { .. } => self.free.checked_sub(&profile.checked_mul(u64::from(count))?)?,
        };
        (slots_used <= self.offer.slots_max()).then(|| self.with_use(slots_used, free, devices))
    }

    /// Whether this is the shape of `task_manager`, given that their offers are the same.
    pub(super) fn has_as_much_taken_as(&self, task_manager: &TaskManager) -> bool {
        let is_static = matches!(*self.offer, Offer::Static { .. });
        self.slots_used == task_manager.slots_used()
            && self.owner == task_manager.status.owner
            && self.devices == task_manager.status.device_room
            && (is_static || self.free == task_manager.free)
    }

    fn room(&self) -> Room<'_> {
        Room {
            offer: &self.offer,
            slots_used: self.slots_used,
            free: &self.free,
            capabilities: self.capabilities.as_deref(),
        }
    }
}

/// The largest share that is taken over all dimensions that `total` has.
fn dominant_share(total: &ResourceProfile, free: &ResourceProfile) -> Load {
    let plain = total.plain().into_iter().zip(free.plain());
    let extended = total.extended().iter().map(|(name, total)| (*total, amount(free, name)));
    plain
        .chain(extended)
        .map(|(total, free)| share(total.saturating_sub(free), total))
        .max()
        .unwrap_or_default()
}

/// `used` of `total` in parts per million; zero if `total` is zero.
fn share(used: u64, total: u64) -> Load {
    let parts = (u128::from(used) * u128::from(WHOLE)).checked_div(u128::from(total)).unwrap_or(0);
    Load(u32::try_from(parts).unwrap_or(WHOLE).min(WHOLE))
}

fn amount(profile: &ResourceProfile, name: &Name) -> u64 {
    profile.extended().get(name).copied().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn profile(cpu_millis: u64, gpus: u64) -> ResourceProfile {
        let mut profile = ResourceProfile::default();
        profile.cpu_millis = cpu_millis;
        profile.with_extended(Name::new("gpu").unwrap(), gpus)
    }

    fn dynamic(total: ResourceProfile, free: ResourceProfile) -> EquivalenceClass {
        EquivalenceClass::new(Shared::new(Offer::Dynamic { total, slot_profile: profile(1000, 0) }), 0, free)
    }

    #[test]
    fn the_load_is_the_share_of_the_dimension_that_is_used_most() {
        assert_eq!(dynamic(profile(4000, 2), profile(3000, 2)).load(), Load(250_000));
        assert_eq!(dynamic(profile(4000, 2), profile(3000, 1)).load(), Load(500_000));
        let offer = Shared::new(Offer::Static { slots: 3, slot_profile: profile(0, 0) });
        assert_eq!(EquivalenceClass::new(offer, 1, profile(0, 0)).load(), Load(333_333));
    }

    #[test]
    fn nothing_offered_is_not_loaded() {
        assert_eq!(dynamic(profile(0, 0), profile(0, 0)).load(), Load(0));
        assert_eq!(dynamic(profile(0, 0), profile(0, 0)).slots_free(), 0);
    }

    #[test]
    fn the_slots_that_are_possible_are_those_that_can_be_cut_one_after_the_other() {
        let mut shape = dynamic(profile(4000, 3), profile(4000, 3));
        let wanted = profile(1100, 1);
        let possible = shape.slots_possible(Some(&wanted));
        for _ in 0..possible {
            assert_eq!(shape.takes(Some(&wanted)), Ok(&wanted));
            shape = shape.with_slots(&wanted, 1).unwrap();
        }
        assert_eq!((possible, shape.slots_used()), (3, 3));
        assert_eq!(shape.takes(Some(&wanted)), Err(RefusalReason::NotEnoughFree));
        assert_eq!(shape.slots_possible(Some(&wanted)), 0);
    }
}
