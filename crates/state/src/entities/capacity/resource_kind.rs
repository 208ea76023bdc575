//! One resource by name, and sums over the fleet, for rules that treat all resources alike.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::resources::{PLAIN_NAMES, ResourceLimit, ResourceProfile, Usage};
use crate::entities::ids::Name;

/// One dimension of a usage or a limit.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resource {
    /// The number of slots.
    Slots,
    /// CPU or a kind of memory, by its index in [`PLAIN_NAMES`].
    Plain(usize),
    /// A named resource.
    Extended(Name),
}

impl Resource {
    /// `amount` of this resource with its unit, for messages.
    pub fn format(&self, amount: u64) -> String {
        let decimal = |unit: u64| {
            let thousandths = u128::from(amount % unit) * 1000 / u128::from(unit);
            let text = format!("{}.{thousandths:03}", amount / unit);
            text.trim_end_matches('0').trim_end_matches('.').to_owned()
        };
        match self {
            Self::Plain(0) => decimal(1000),
            Self::Plain(_) => {
                let units = [(1 << 40, "TiB"), (1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
                let (unit, name) = units.into_iter().find(|(unit, _)| amount >= *unit).unwrap_or((1, "B"));
                format!("{}{name}", decimal(unit))
            }
            Self::Slots | Self::Extended(_) => amount.to_string(),
        }
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Slots => f.write_str("slots"),
            Self::Plain(index) => f.write_str(PLAIN_NAMES[*index]),
            Self::Extended(name) => name.fmt(f),
        }
    }
}

impl ResourceProfile {
    /// The amount of `resource`. A profile is one slot.
    pub fn amount(&self, resource: &Resource) -> u64 {
        match resource {
            Resource::Slots => 1,
            Resource::Plain(index) => self.plain()[*index],
            Resource::Extended(name) => self.extended().get(name).copied().unwrap_or(0),
        }
    }

    /// The amounts that are not zero.
    pub fn amounts(&self) -> impl Iterator<Item = (Resource, u64)> {
        let plain =
            self.plain().into_iter().enumerate().map(|(index, amount)| (Resource::Plain(index), amount));
        let extended =
            self.extended().iter().map(|(name, amount)| (Resource::Extended(name.clone()), *amount));
        plain.filter(|(_, amount)| *amount > 0).chain(extended)
    }

    /// The smaller amount of each resource.
    #[must_use]
    pub fn capped_at(&self, other: &Self) -> Self {
        let (own, cap) = (self.plain(), other.plain());
        let plain = Self::from_plain(std::array::from_fn(|index| own[index].min(cap[index])));
        self.extended().iter().fold(plain, |capped, (name, amount)| {
            capped.with_extended(name.clone(), other.extended().get(name).map_or(0, |cap| *amount.min(cap)))
        })
    }
}

impl Usage {
    /// The amount of `resource`.
    pub fn amount(&self, resource: &Resource) -> u64 {
        if *resource == Resource::Slots { self.slots } else { self.profile.amount(resource) }
    }
}

impl ResourceLimit {
    /// The limit on `resource`, if there is one.
    pub fn get(&self, resource: &Resource) -> Option<u64> {
        match resource {
            Resource::Slots => self.slots,
            Resource::Plain(index) => self.plain[*index],
            Resource::Extended(name) => self.extended.get(name).copied(),
        }
    }

    /// Sets the limit on `resource`.
    pub fn set(&mut self, resource: &Resource, amount: u64) {
        match resource {
            Resource::Slots => self.slots = Some(amount),
            Resource::Plain(index) => self.plain[*index] = Some(amount),
            Resource::Extended(name) => {
                self.extended.insert(name.clone(), amount);
            }
        }
    }

    /// The resources that are limited, with their limits.
    pub fn iter(&self) -> impl Iterator<Item = (Resource, u64)> {
        let plain = self.plain.iter().enumerate();
        let plain = plain.filter_map(|(index, limit)| Some((Resource::Plain(index), (*limit)?)));
        let extended = self.extended.iter().map(|(name, limit)| (Resource::Extended(name.clone()), *limit));
        self.slots.map(|limit| (Resource::Slots, limit)).into_iter().chain(plain).chain(extended)
    }

    /// Whether nothing is limited.
    pub fn is_empty(&self) -> bool {
        self.slots.is_none() && self.plain == [None; 5] && self.extended.is_empty()
    }
}

/// A sum of many usages. 128 bits hold any fleet, and any usage over time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceSum {
    slots: u128,
    plain: [u128; 5],
    extended: BTreeMap<Name, u128>,
}

impl ResourceSum {
    /// Adds `slots` slots that have `profile` together, `times` times.
    pub fn add(&mut self, slots: u64, profile: &ResourceProfile, times: u64) {
        self.change(slots, profile, times, u128::saturating_add);
    }

    /// Undoes [`Self::add`].
    pub fn remove(&mut self, slots: u64, profile: &ResourceProfile, times: u64) {
        self.change(slots, profile, times, u128::saturating_sub);
    }

    fn change(&mut self, slots: u64, profile: &ResourceProfile, times: u64, by: impl Fn(u128, u128) -> u128) {
        let changed = |sum: u128, amount: u64| by(sum, u128::from(amount) * u128::from(times));
        self.slots = changed(self.slots, slots);
        for (sum, amount) in self.plain.iter_mut().zip(profile.plain()) {
            *sum = changed(*sum, amount);
        }
        for (name, amount) in profile.extended() {
            match changed(self.extended.get(name).copied().unwrap_or(0), *amount) {
                0 => self.extended.remove(name),
                sum => self.extended.insert(name.clone(), sum),
            };
        }
    }

    /// The sum of `resource`.
    pub fn get(&self, resource: &Resource) -> u128 {
        match resource {
            Resource::Slots => self.slots,
            Resource::Plain(index) => self.plain[*index],
            Resource::Extended(name) => self.extended.get(name).copied().unwrap_or(0),
        }
    }

    /// The sums that are not zero.
    pub fn iter(&self) -> impl Iterator<Item = (Resource, u128)> {
        let plain = self.plain.iter().enumerate().map(|(index, sum)| (Resource::Plain(index), *sum));
        let extended = self.extended.iter().map(|(name, sum)| (Resource::Extended(name.clone()), *sum));
        [(Resource::Slots, self.slots)].into_iter().chain(plain).chain(extended).filter(|(_, sum)| *sum > 0)
    }
}
