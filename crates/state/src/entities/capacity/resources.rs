//! Resource amounts as integers with checked arithmetic.
//!
//! CPU is in millicores and memory in bytes. A zero amount of an extended resource is never stored, so equal
//! profiles have equal bytes. The `api` module parses and prints units.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::entities::ids::Name;

/// What a slot or a TaskManager has (Flink's ResourceProfile). Missing amounts are zero.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ResourceProfile {
    /// CPU in thousandths of a core.
    pub cpu_millis: u64,
    /// Heap for tasks, in bytes.
    pub task_heap_bytes: u64,
    /// Off-heap memory for tasks, in bytes.
    pub task_off_heap_bytes: u64,
    /// Managed memory, in bytes.
    pub managed_bytes: u64,
    /// Network memory, in bytes.
    pub network_bytes: u64,
    /// Named amounts, for example `gpu`. Private, so that no zero is ever stored.
    extended: Extended,
}

/// Named amounts, none of which is zero. Most profiles have none, and cost no more than their five numbers to
/// copy, compare and add then.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Extended(Option<Arc<BTreeMap<Name, u64>>>);

impl Extended {
    fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    fn amounts(&self) -> &BTreeMap<Name, u64> {
        static NONE: BTreeMap<Name, u64> = BTreeMap::new();
        self.0.as_deref().unwrap_or(&NONE)
    }

    fn amount(&self, name: &Name) -> u64 {
        self.amounts().get(name).copied().unwrap_or(0)
    }

    fn fits_within(&self, capacity: &Self) -> bool {
        self.amounts().iter().all(|(name, wanted)| *wanted <= capacity.amount(name))
    }

    #[inline(never)]
    fn combine(&self, other: &Self, operation: impl Fn(u64, u64) -> Option<u64>) -> Option<Self> {
        let mut amounts = self.amounts().clone();
        for (name, right) in other.amounts() {
            amounts.insert(name.clone(), operation(self.amount(name), *right)?);
        }
        Some(amounts.into())
    }

    #[inline(never)]
    fn map(&self, operation: impl Fn(u64) -> Option<u64>) -> Option<Self> {
        let mut amounts = self.amounts().clone();
        for amount in amounts.values_mut() {
            *amount = operation(*amount)?;
        }
        Some(amounts.into())
    }
}

/// Drops zero amounts, also those in a decoded record. With them, a TaskManager's free resources would not
/// equal its total minus its allocations.
impl From<BTreeMap<Name, u64>> for Extended {
    fn from(mut amounts: BTreeMap<Name, u64>) -> Self {
        amounts.retain(|_, amount| *amount != 0);
        Self((!amounts.is_empty()).then(|| Arc::new(amounts)))
    }
}

impl fmt::Debug for Extended {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.amounts().fmt(f)
    }
}

impl Serialize for Extended {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.amounts().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Extended {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        BTreeMap::deserialize(deserializer).map(Self::from)
    }
}

impl ResourceProfile {
    /// Sets a named amount; zero removes it.
    #[must_use]
    pub fn with_extended(mut self, name: Name, amount: u64) -> Self {
        let mut amounts = self.extended.0.map(Arc::unwrap_or_clone).unwrap_or_default();
        if amount == 0 {
            amounts.remove(&name);
        } else {
            amounts.insert(name, amount);
        }
        self.extended = Extended((!amounts.is_empty()).then(|| Arc::new(amounts)));
        self
    }

    /// The named amounts, in the order of their names.
    pub fn extended(&self) -> &BTreeMap<Name, u64> {
        self.extended.amounts()
    }

    /// Whether every amount is zero.
    pub fn is_zero(&self) -> bool {
        self.extended.is_empty() && self.plain() == [0; 5]
    }

    /// Whether every amount is at most that of `capacity`.
    pub fn fits_within(&self, capacity: &Self) -> bool {
        self.plain().into_iter().zip(capacity.plain()).all(|(wanted, has)| wanted <= has)
            && (self.extended.is_empty() || self.extended.fits_within(&capacity.extended))
    }

    /// The smaller amount of each resource.
    pub fn minimum(&self, other: &Self) -> Self {
        let plain = std::array::from_fn(|index| self.plain()[index].min(other.plain()[index]));
        self.extended().iter().fold(Self::from_plain(plain), |both, (name, amount)| {
            both.with_extended(name.clone(), other.extended.amount(name).min(*amount))
        })
    }

    /// How many times `part` fits into this profile; unlimited if `part` is zero.
    pub fn times(&self, part: &Self) -> u32 {
        let plain = self.plain().into_iter().zip(part.plain());
        let extended = part.extended().iter().map(|(name, wanted)| (self.extended.amount(name), *wanted));
        let fits = plain.chain(extended).filter_map(|(has, wanted)| has.checked_div(wanted)).min();
        fits.map_or(u32::MAX, |fits| u32::try_from(fits).unwrap_or(u32::MAX))
    }

    /// The first dimension, by its name in the API, in which `self` exceeds `capacity`.
    pub fn first_exceeding(&self, capacity: &Self) -> Option<String> {
        let plain = self.plain();
        let limit = capacity.plain();
        let exceeded = PLAIN_NAMES.iter().zip(plain).zip(limit).find(|((_, wanted), has)| wanted > has);
        if let Some(((name, _), _)) = exceeded {
            return Some((*name).to_owned());
        }
        self.extended()
            .iter()
            .find(|(name, amount)| **amount > capacity.extended.amount(name))
            .map(|(name, _)| name.to_string())
    }

    /// The sum, or `None` if an amount would exceed 64 bits.
    #[must_use]
    #[inline]
    pub fn checked_add(&self, other: &Self) -> Option<Self> {
        self.combine(other, u64::checked_add)
    }

    /// The difference, or `None` if an amount would fall below zero.
    #[must_use]
    #[inline]
    pub fn checked_sub(&self, other: &Self) -> Option<Self> {
        self.combine(other, u64::checked_sub)
    }

    /// This profile `count` times, or `None` beyond 64 bits.
    #[must_use]
    #[inline]
    pub fn checked_mul(&self, count: u64) -> Option<Self> {
        self.map(|amount| amount.checked_mul(count))
    }

    /// An equal share of `parts`, each amount rounded down (Flink's default slot profile). `parts` of zero
    /// count as one.
    #[must_use]
    pub fn divided_by(&self, parts: u64) -> Self {
        let parts = parts.max(1);
        self.map(|amount| amount.checked_div(parts)).expect("a division by at least one has a result")
    }

    /// The five unnamed amounts in their fixed order.
    pub fn plain(&self) -> [u64; 5] {
        [
            self.cpu_millis,
            self.task_heap_bytes,
            self.task_off_heap_bytes,
            self.managed_bytes,
            self.network_bytes,
        ]
    }

    /// A profile of the five unnamed amounts in the order of [`PLAIN_NAMES`].
    pub fn from_plain(
        [cpu_millis, task_heap_bytes, task_off_heap_bytes, managed_bytes, network_bytes]: [u64; 5],
    ) -> Self {
        Self {
            cpu_millis,
            task_heap_bytes,
            task_off_heap_bytes,
            managed_bytes,
            network_bytes,
            extended: Extended::default(),
        }
    }

    #[inline]
    fn combine(&self, other: &Self, operation: impl Fn(u64, u64) -> Option<u64>) -> Option<Self> {
        let mut plain = [0; 5];
        for ((sum, left), right) in plain.iter_mut().zip(self.plain()).zip(other.plain()) {
            *sum = operation(left, right)?;
        }
        let mut result = Self::from_plain(plain);
        if !(other.extended.is_empty() && self.extended.is_empty()) {
            result.extended = self.extended.combine(&other.extended, operation)?;
        }
        Some(result)
    }

    #[inline]
    fn map(&self, operation: impl Fn(u64) -> Option<u64>) -> Option<Self> {
        let mut plain = self.plain();
        for amount in &mut plain {
            *amount = operation(*amount)?;
        }
        let mut result = Self::from_plain(plain);
        if !self.extended.is_empty() {
            result.extended = self.extended.map(operation)?;
        }
        Some(result)
    }
}

/// The names of [`ResourceProfile::plain`] in the API, in the same order.
pub const PLAIN_NAMES: [&str; 5] =
    ["cpu_cores", "task_heap_memory", "task_off_heap_memory", "managed_memory", "network_memory"];

/// A ceiling: only what is named is limited.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceLimit {
    /// Slots at once.
    pub slots: Option<u64>,
    /// The five unnamed amounts in the order of [`PLAIN_NAMES`]; `None` is unlimited.
    pub plain: [Option<u64>; 5],
    /// Named amounts; a name that is missing is unlimited.
    pub extended: BTreeMap<Name, u64>,
}

/// What is charged to a queue, or held by a job.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// Slots held.
    pub slots: u64,
    /// The sum of their profiles.
    pub profile: ResourceProfile,
}

impl Usage {
    /// Both together, or `None` beyond 64 bits.
    #[must_use]
    pub fn checked_add(&self, other: &Self) -> Option<Self> {
        let slots = self.slots.checked_add(other.slots)?;
        Some(Self { slots, profile: self.profile.checked_add(&other.profile)? })
    }

    /// This usage without `other`, or `None` below zero.
    #[must_use]
    pub fn checked_sub(&self, other: &Self) -> Option<Self> {
        let slots = self.slots.checked_sub(other.slots)?;
        Some(Self { slots, profile: self.profile.checked_sub(&other.profile)? })
    }

    /// This usage and one more slot of `profile`, or `None` beyond 64 bits.
    #[must_use]
    #[inline]
    pub fn checked_with(&self, profile: &ResourceProfile) -> Option<Self> {
        Some(Self { slots: self.slots.checked_add(1)?, profile: self.profile.checked_add(profile)? })
    }

    /// This usage less one slot of `profile`, or `None` below zero.
    #[must_use]
    pub fn checked_without(&self, profile: &ResourceProfile) -> Option<Self> {
        Some(Self { slots: self.slots.checked_sub(1)?, profile: self.profile.checked_sub(profile)? })
    }
}

impl ResourceLimit {
    /// The limit on GPU devices that its amount `gpu` stands for.
    pub fn implied_gpu_devices(&self) -> Option<(Name, u64)> {
        let (kind, count) = self.extended.iter().find(|(name, _)| name.as_str() == "gpu")?;
        Some((
            super::devices::Device::resource(kind)?,
            count.saturating_mul(super::devices::WHOLE_DEVICE.into()),
        ))
    }

    /// Makes `gpu` limit GPU devices too, unless they have a limit of their own.
    pub(crate) fn extend_to_gpu_devices(&mut self) {
        if let Some((devices, millis)) = self.implied_gpu_devices() {
            self.extended.entry(devices).or_insert(millis);
        }
    }

    /// Whether `usage` stays within this ceiling in every named dimension.
    #[inline]
    pub fn admits(&self, usage: &Usage) -> bool {
        let within = |limit: &Option<u64>, amount: u64| limit.is_none_or(|limit| amount <= limit);
        within(&self.slots, usage.slots)
            && self.plain.iter().zip(usage.profile.plain()).all(|(limit, amount)| within(limit, amount))
            && self.extended.iter().all(|(name, limit)| usage.profile.extended.amount(name) <= *limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;

    fn profile(cpu_millis: u64, gpus: u64) -> ResourceProfile {
        let gpu = Name::new("gpu").unwrap();
        ResourceProfile { cpu_millis, ..Default::default() }.with_extended(gpu, gpus)
    }

    #[test]
    fn what_is_taken_and_given_back_leaves_equal_bytes() {
        let total = profile(4000, 1);
        let left = total.checked_sub(&profile(1000, 1)).unwrap();
        assert_eq!(left, profile(3000, 0));
        assert_eq!(left.checked_add(&profile(1000, 1)).unwrap(), total);
    }

    #[test]
    fn a_zero_that_somebody_has_written_is_left_out() {
        let [gpu, disk] = ["gpu", "disk"].map(|name| Name::new(name).unwrap());
        let written = ([1_u64, 0, 0, 0, 0], BTreeMap::from([(gpu, 2_u64), (disk, 0)]));
        let encoded = codec::encode(&written).unwrap();
        let read: ResourceProfile = codec::decode(&encoded, encoded.len()).unwrap();
        assert_eq!(read, profile(1, 2));
    }

    #[test]
    fn nothing_falls_below_zero_or_wraps() {
        assert_eq!(profile(1, 0).checked_sub(&profile(2, 0)), None);
        assert_eq!(profile(1, 0).checked_sub(&profile(0, 1)), None);
        assert_eq!(profile(u64::MAX, 0).checked_add(&profile(1, 0)), None);
    }

    #[test]
    fn the_first_dimension_that_does_not_fit_is_named_as_the_api_names_it() {
        assert_eq!(profile(2, 0).first_exceeding(&profile(1, 9)), Some("cpu_cores".to_owned()));
        assert_eq!(profile(1, 2).first_exceeding(&profile(1, 1)), Some("gpu".to_owned()));
        assert_eq!(profile(1, 1).first_exceeding(&profile(1, 1)), None);
    }

    #[test]
    fn a_limit_binds_only_what_it_names() {
        let limit = ResourceLimit { slots: Some(2), ..Default::default() };
        assert!(limit.admits(&Usage { slots: 2, profile: profile(u64::MAX, 99) }));
        assert!(!limit.admits(&Usage { slots: 3, profile: profile(0, 0) }));
    }
}
