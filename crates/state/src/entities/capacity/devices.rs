//! Devices with identity, such as GPUs, granted whole or in shares.
//!
//! - Amounts are in thousandths of a device. A share lies on one device.
//! - A decision names only the TaskManager. The devices follow from one fixed rule, which the planner and
//!   `apply` share: the fullest device that has room, and the first among equals. The members of a gang
//!   take different devices while there are any; the number of shares that fit is the same either way.
//! - Queues and jobs are charged the amounts as the named resource `<kind>.millidevices`.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::resources::ResourceProfile;
use crate::entities::ids::Name;

/// One device, in thousandths.
pub const WHOLE_DEVICE: u16 = 1000;

/// The end of the name under which a kind of device is charged.
const RESOURCE_SUFFIX: &str = ".millidevices";

/// One device of a TaskManager.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Device {
    /// Its kind, for example `gpu`.
    pub kind: Name,
    /// Its id, unique within its kind on the TaskManager.
    pub id: Name,
}

impl Device {
    /// The named resource that counts thousandths of devices of `kind`; `None` if the kind is too long for
    /// that.
    pub fn resource(kind: &Name) -> Option<Name> {
        Name::new(&format!("{kind}{RESOURCE_SUFFIX}")).ok()
    }

    /// The kind that a named resource counts, if it counts devices.
    pub fn kind_of(resource: &Name) -> Option<&str> {
        resource.as_str().strip_suffix(RESOURCE_SUFFIX)
    }
}

/// What one slot holds of one device.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceShare {
    /// The device.
    pub device: Device,
    /// Its position among the TaskManager's devices of its kind.
    pub position: u16,
    /// Thousandths of it.
    pub millis: u16,
}

/// What one slot wants, in thousandths by kind: a share of one device, or whole devices.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DeviceDemand(pub BTreeMap<Name, u32>);

impl DeviceDemand {
    /// Whether it wants no device.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The number of devices for an amount, and the thousandths of each.
    pub fn split(millis: u32) -> (u32, u16) {
        match u16::try_from(millis) {
            Ok(share) if share < WHOLE_DEVICE => (1, share),
            _ => (millis / u32::from(WHOLE_DEVICE), WHOLE_DEVICE),
        }
    }

    /// What queues and jobs are charged for it.
    pub fn charge(&self) -> ResourceProfile {
        amounts(self.0.iter().map(|(kind, millis)| (kind, u64::from(*millis))))
    }
}

fn amounts<'a>(by_kind: impl Iterator<Item = (&'a Name, u64)>) -> ResourceProfile {
    let named = by_kind.filter_map(|(kind, millis)| Some((Device::resource(kind)?, millis)));
    named.fold(ResourceProfile::default(), |sum, (name, millis)| sum.with_extended(name, millis))
}

/// What is free on each device of one kind.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct KindRoom {
    free: Vec<u16>,
    kind: Name,
}

/// What is free on each device of a TaskManager. It has no ids, so that equal TaskManagers share a class.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DeviceRoom(Option<Arc<[KindRoom]>>);

impl DeviceRoom {
    /// The room on unused `devices`.
    pub fn of(devices: &[Device]) -> Self {
        let mut by_kind = BTreeMap::<&Name, Vec<u16>>::new();
        devices.iter().for_each(|device| by_kind.entry(&device.kind).or_default().push(WHOLE_DEVICE));
        let kinds = by_kind.into_iter().map(|(kind, free)| KindRoom { free, kind: kind.clone() });
        Self((!devices.is_empty()).then(|| kinds.collect()))
    }

    /// Whether there is no device at all.
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// The free thousandths of each device, by kind.
    pub fn kinds(&self) -> impl Iterator<Item = (&Name, &[u16])> {
        self.0.as_deref().unwrap_or_default().iter().map(|room| (&room.kind, room.free.as_slice()))
    }

    /// The free thousandths of each device of `kind`.
    pub fn free_of(&self, kind: &Name) -> &[u16] {
        self.kinds().find(|(own, _)| *own == kind).map_or(&[], |(_, free)| free)
    }

    /// The sum of what is free, as named resources.
    pub fn free(&self) -> ResourceProfile {
        amounts(self.kinds().map(|(kind, free)| (kind, free.iter().copied().map(u64::from).sum())))
    }

    /// The sum of all devices, as named resources.
    pub fn total(&self) -> ResourceProfile {
        amounts(self.kinds().map(|(kind, free)| (kind, free.iter().map(|_| u64::from(WHOLE_DEVICE)).sum())))
    }

    /// What is free in both of two rooms of the same devices.
    pub(crate) fn minimum(&self, other: &Self) -> Self {
        let mut both = self.clone();
        for (room, (_, other)) in both.kinds_mut().iter_mut().zip(other.kinds()) {
            room.free.iter_mut().zip(other).for_each(|(free, other)| *free = (*free).min(*other));
        }
        both
    }

    /// This room with nothing taken.
    #[must_use]
    pub fn emptied(&self) -> Self {
        let mut emptied = self.clone();
        emptied.kinds_mut().iter_mut().for_each(|room| room.free.fill(WHOLE_DEVICE));
        emptied
    }

    /// Whether there are enough devices for one slot, were they unused.
    pub fn is_large_enough(&self, demand: &DeviceDemand) -> bool {
        demand.0.iter().all(|(kind, millis)| {
            usize::try_from(DeviceDemand::split(*millis).0)
                .is_ok_and(|count| count <= self.free_of(kind).len())
        })
    }

    /// Whether one slot of `demand` fits.
    pub fn has_room(&self, demand: &DeviceDemand) -> bool {
        demand.0.iter().all(|(kind, millis)| {
            let (count, each) = DeviceDemand::split(*millis);
            self.free_of(kind).iter().map(|free| u32::from(*free >= each)).sum::<u32>() >= count
        })
    }

    /// How many slots of `demand` fit one after the other.
    pub fn slots_possible(&self, demand: &DeviceDemand) -> u32 {
        let fitting = |(kind, millis): (&Name, &u32)| {
            let (count, each) = DeviceDemand::split(*millis);
            let shares = self.free_of(kind).iter().filter(|free| **free >= each);
            shares.map(|free| u32::from(free / each.max(1))).sum::<u32>() / count
        };
        demand.0.iter().map(fitting).min().unwrap_or(u32::MAX)
    }

    /// How many slots of `demand` fit if no two share a device.
    pub fn slots_apart(&self, demand: &DeviceDemand) -> u32 {
        let fitting = |(kind, millis): (&Name, &u32)| {
            let (count, each) = DeviceDemand::split(*millis);
            self.free_of(kind).iter().map(|free| u32::from(*free >= each)).sum::<u32>() / count
        };
        demand.0.iter().map(fitting).min().unwrap_or(u32::MAX)
    }

    /// The position of the device on which `millis` go.
    pub fn choose(free: &[u16], millis: u16) -> Option<usize> {
        let fitting = free.iter().enumerate().filter(|(_, free)| **free >= millis);
        fitting.min_by_key(|(_, free)| **free).map(|(position, _)| position)
    }

    /// This room after `slots` slots of `demand`; `None` if they do not fit.
    #[must_use]
    pub fn after(&self, demand: &DeviceDemand, slots: u32) -> Option<Self> {
        let mut after = self.clone();
        (0..slots).try_for_each(|_| after.take_with(demand, None, |_, _, _| Some(())))?;
        Some(after)
    }

    /// Takes one slot of `demand` from `devices`, whose room this is. After `None` the room is of no use.
    pub fn take(&mut self, demand: &DeviceDemand, devices: &[Device]) -> Option<Vec<DeviceShare>> {
        self.take_apart(demand, devices, None)
    }

    /// Like [`Self::take`]. It prefers the devices of which nothing was taken since the room was `earlier`.
    pub(crate) fn take_apart(
        &mut self,
        demand: &DeviceDemand,
        devices: &[Device],
        earlier: Option<&Self>,
    ) -> Option<Vec<DeviceShare>> {
        let mut shares = Vec::new();
        self.take_with(demand, earlier, |kind, position, millis| {
            let device = devices.iter().filter(|device| device.kind == *kind).nth(position)?.clone();
            shares.push(DeviceShare { device, position: u16::try_from(position).ok()?, millis });
            Some(())
        })?;
        Some(shares)
    }

    fn take_with(
        &mut self,
        demand: &DeviceDemand,
        earlier: Option<&Self>,
        mut note: impl FnMut(&Name, usize, u16) -> Option<()>,
    ) -> Option<()> {
        for (kind, millis) in &demand.0 {
            let room = self.kinds_mut().iter_mut().find(|room| room.kind == *kind)?;
            let (count, each) = DeviceDemand::split(*millis);
            for _ in 0..count {
                let apart = earlier.and_then(|earlier| {
                    let pairs = room.free.iter().zip(earlier.free_of(kind));
                    let untouched = pairs.map(|(now, before)| if now == before { *now } else { 0 });
                    Self::choose(&untouched.collect::<Vec<_>>(), each)
                });
                let position = apart.or_else(|| Self::choose(&room.free, each))?;
                room.free[position] -= each;
                note(kind, position, each)?;
            }
        }
        Some(())
    }

    /// What is free on the device of `share`; 0 if there is no such device.
    pub fn free_at(&self, share: &DeviceShare) -> u16 {
        self.free_of(&share.device.kind).get(usize::from(share.position)).copied().unwrap_or(0)
    }

    /// This room with exactly these shares taken; `None` if one does not fit.
    #[must_use]
    pub fn with(&self, shares: &[DeviceShare]) -> Option<Self> {
        let mut after = self.clone();
        for share in shares {
            let free = after.free_mut(share)?;
            *free = free.checked_sub(share.millis)?;
        }
        Some(after)
    }

    /// This room after these shares have ended.
    #[must_use]
    pub fn without(&self, shares: &[DeviceShare]) -> Self {
        let mut after = self.clone();
        for share in shares {
            if let Some(free) = after.free_mut(share) {
                *free = free.saturating_add(share.millis).min(WHOLE_DEVICE);
            }
        }
        after
    }

    fn free_mut(&mut self, share: &DeviceShare) -> Option<&mut u16> {
        let room = self.kinds_mut().iter_mut().find(|room| room.kind == share.device.kind)?;
        room.free.get_mut(usize::from(share.position))
    }

    fn kinds_mut(&mut self) -> &mut [KindRoom] {
        self.0.as_mut().map_or(&mut [], Arc::make_mut)
    }
}

/// The position of `device` among those of its kind.
pub fn position_of(devices: &[Device], device: &Device) -> Option<u16> {
    let position = devices.iter().filter(|own| own.kind == device.kind).position(|own| own == device)?;
    u16::try_from(position).ok()
}
