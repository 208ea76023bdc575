//! Tells whether new work fits beside work that is still stopping.
//!
//! The cluster frees resources when an allocation ends, but the work uses them until its stop has succeeded.

use std::collections::BTreeMap;

use slotkeeper_api::capacity::devices::{Device, DeviceAmount};
use slotkeeper_api::capacity::resources::Profile;
use slotkeeper_api::capacity::task_managers::RegisterTaskManager;
use slotkeeper_api::ids::Name;

use crate::work::{GPU, Work};

/// Amounts by resource name. Zero amounts are left out.
#[derive(Debug, Clone, Default)]
pub(crate) struct Amounts(BTreeMap<Resource, u64>);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Resource {
    Standard(&'static str),
    Extended(String),
    /// One device, by kind and id.
    Device(Name, Name),
}

impl Amounts {
    /// All resources of a TaskManager.
    pub(crate) fn total_of(registration: &RegisterTaskManager) -> Self {
        match (&registration.total_profile, &registration.slot_profile) {
            (Some(total), _) => Self(members(total).collect()),
            (None, Some(slot)) => {
                let slots = u64::from(registration.slots.unwrap_or(1));
                Self(members(slot).map(|(name, amount)| (name, amount.saturating_mul(slots))).collect())
            }
            (None, None) => Self::default(),
        }
    }

    /// These resources and `devices`.
    pub(crate) fn with_devices(mut self, devices: &[Device]) -> Self {
        let whole = |device: &Device| {
            (Resource::Device(device.kind.clone(), device.id.clone()), DeviceAmount::WHOLE.millis)
        };
        self.0.extend(devices.iter().map(whole));
        self
    }

    pub(crate) fn has_gpus(&self) -> bool {
        self.0.keys().any(|resource| matches!(resource, Resource::Device(kind, _) if kind.as_str() == GPU))
    }

    pub(crate) fn add(&mut self, work: &Work) {
        for (name, amount) in used_by(work) {
            let sum = self.0.entry(name).or_default();
            *sum = sum.saturating_add(amount);
        }
    }

    /// A resource of this total that `wanted` lacks because `stopping` still has it.
    pub(crate) fn lacking(&self, wanted: &Work, running: &Self, stopping: &Self) -> Option<String> {
        let (resource, _) = used_by(wanted).find(|(name, amount)| {
            let (Some(total), Some(stopping)) = (self.0.get(name), stopping.0.get(name)) else {
                return false;
            };
            let running = running.0.get(name).copied().unwrap_or(0);
            running.saturating_add(*stopping).saturating_add(*amount) > *total
        })?;
        Some(match resource {
            Resource::Standard(name) => name.to_owned(),
            Resource::Extended(name) => name,
            Resource::Device(kind, id) => format!("{kind} {id}"),
        })
    }
}

fn used_by(work: &Work) -> impl Iterator<Item = (Resource, u64)> {
    let devices =
        work.devices().into_iter().map(|share| (Resource::Device(share.kind, share.id), share.share.millis));
    members(&work.profile).chain(devices)
}

fn members(profile: &Profile) -> impl Iterator<Item = (Resource, u64)> {
    let standard = [
        ("cpu_cores", profile.cpu_cores.millis),
        ("task_heap_memory", profile.task_heap_memory.bytes),
        ("task_off_heap_memory", profile.task_off_heap_memory.bytes),
        ("managed_memory", profile.managed_memory.bytes),
        ("network_memory", profile.network_memory.bytes),
    ];
    let extended = profile.extended_resources.iter();
    standard
        .into_iter()
        .map(|(name, amount)| (Resource::Standard(name), amount))
        .chain(extended.map(|(name, amount)| (Resource::Extended(name.to_string()), *amount)))
        .filter(|(_, amount)| *amount > 0)
}
