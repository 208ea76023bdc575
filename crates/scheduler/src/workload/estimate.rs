//! Estimates how much of a TaskManager's free resources demand like the recent one cannot use.
//!
//! The idea is fragmentation gradient descent (Weng et al., USENIX ATC 2023). The sum over all shapes is
//! replaced by tables, so that the cost of a score does not depend on the number of shapes.
//! `docs/operating/queues.md` describes the terms.

#![allow(clippy::cast_precision_loss, reason = "estimates only rank")]

use std::collections::{BTreeMap, VecDeque};

use super::Arrival;
use slotkeeper_state::capacity::{Capacity, Shared};
use slotkeeper_state::devices::WHOLE_DEVICE;
use slotkeeper_state::{Constraint, DeviceDemand, DeviceRoom, Labels, Name, ResourceProfile};

/// A remainder that fewer arrivals than this share can use is more likely to stay unused than to be filled.
const PATIENCE: f64 = 0.01;
/// The weight of devices that lack CPU or memory. Below 1, because lighter work may still use them.
const HOST_WEIGHT: f64 = 0.5;
/// The weight of whole devices that are too few for a slot with several. Below 1, because smaller slots can
/// use them.
const GROUP_WEIGHT: f64 = 0.25;
/// The weight of what is free, so that the fuller of two otherwise equal TaskManagers wins.
const PACKING_WEIGHT: f64 = 0.01;
/// The highest price of a device that constrained demand competes for.
const PRICE_MAX: f64 = 4.0;
/// Demand for devices is summarized in this many bands of CPU per device. Narrow bands overrate extreme
/// shapes, which mix with others.
const BANDS: usize = 2;
/// The most frequent shapes, kinds and sets of constraints that count.
const FREQUENT_MAX: usize = 16;

/// CPU in millicores, and all memory in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Host {
    pub(crate) cpu: f64,
    pub(crate) memory: f64,
}

impl Host {
    pub(crate) fn of(profile: &ResourceProfile) -> Self {
        let [cpu, memory @ ..] = profile.plain();
        Self { cpu: cpu as f64, memory: memory.into_iter().fold(0, u64::saturating_add) as f64 }
    }

    fn without(self, taken: Self) -> Self {
        Self { cpu: self.cpu - taken.cpu, memory: self.memory - taken.memory }
    }

    /// The number of units for which this suffices, given the units for each millicore and byte. NaN stands
    /// for no limit, and `min` ignores it.
    fn suffices_for(self, rate: Self) -> f64 {
        (self.cpu * rate.cpu).min(self.memory * rate.memory)
    }

    /// The rate of `units` that need this much together.
    fn rate(self, units: f64) -> Self {
        let each = |amount: f64| if amount > 0.0 { units / amount } else { f64::NAN };
        Self { cpu: each(self.cpu), memory: each(self.memory) }
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Estimate {
    kinds: Vec<(Name, Kind)>,
    /// Of demand without devices: each shape's share of the CPU, its CPU, and its rate.
    shapes: Vec<(f64, f64, Host)>,
}

/// The demand for one kind of device. Amounts are thousandths of a device.
#[derive(Debug, Clone)]
struct Kind {
    /// By what is free on a device: the part that is expected to stay unused.
    unusable: Vec<f64>,
    /// Each band's share of the demand, and its rate.
    bands: Vec<(f64, Host)>,
    /// For slots with several devices: their share of the demand, and the number of devices.
    groups: Vec<(f64, u32)>,
    /// Sets of constraints, each with its share of the demand over its share of the devices.
    pressures: Vec<(f64, Vec<Constraint>)>,
    /// The sum of the pressures for the known sets of labels, by address. The entry keeps the address in use.
    prices: BTreeMap<usize, (f64, Shared<Labels>)>,
}

/// The sums over the devices of one kind on one TaskManager.
#[derive(Clone, Copy, Default)]
struct Free {
    all: f64,
    unusable: f64,
    whole: u32,
}

/// The keys with the largest sums of weights.
fn most_frequent<K: PartialEq>(weighted: impl Iterator<Item = (K, f64)>) -> Vec<(K, f64)> {
    let mut sums: Vec<(K, f64)> = Vec::new();
    for (key, weight) in weighted {
        if let Some((_, sum)) = sums.iter_mut().find(|(known, _)| *known == key) {
            *sum += weight;
        } else if sums.len() < 8 * FREQUENT_MAX {
            sums.push((key, weight));
        }
    }
    sums.sort_by(|(_, left), (_, right)| right.total_cmp(left));
    sums.truncate(FREQUENT_MAX);
    sums
}

fn address(labels: &Labels) -> usize {
    std::ptr::from_ref(labels).addr()
}

impl Estimate {
    pub(super) fn of(arrivals: &VecDeque<Arrival>, capacity: &Capacity) -> Self {
        let newest = || arrivals.iter().rev();
        let kinds = most_frequent(
            newest().flat_map(|arrival| arrival.devices.0.keys().map(|kind| (kind, arrival.weight))),
        );
        let learned = |(kind, _): (&Name, f64)| {
            let demand = newest().filter_map(|arrival| Some((arrival, *arrival.devices.0.get(kind)?)));
            (kind.clone(), Kind::of(kind, demand.filter(|(_, millis)| *millis > 0).collect(), capacity))
        };
        let plain = newest().filter(|arrival| arrival.devices.is_empty() && arrival.host.cpu > 0.0);
        let shapes = most_frequent(plain.map(|arrival| (arrival.host, arrival.weight * arrival.host.cpu)));
        let total: f64 = shapes.iter().map(|(_, sum)| sum).sum();
        Self {
            kinds: kinds.into_iter().map(learned).collect(),
            shapes: shapes.into_iter().map(|(host, sum)| (sum / total, host.cpu, host.rate(1.0))).collect(),
        }
    }

    fn kind(&self, name: &Name) -> Option<&Kind> {
        self.kinds.iter().find(|(known, _)| known == name).map(|(_, kind)| kind)
    }

    /// By how much the waste on a TaskManager grows with one slot, in thousandths of a device; without
    /// devices, of a core.
    pub(crate) fn growth(
        &self,
        (host, room): (Host, &DeviceRoom),
        (taken, demand): (Host, Option<&DeviceDemand>),
    ) -> f64 {
        let left = host.without(taken);
        if room.is_empty() {
            return self.cpu_waste(left) - self.cpu_waste(host) + PACKING_WEIGHT * host.cpu;
        }
        let growth = |(name, free): (&Name, &[u16])| {
            let millis = demand.and_then(|demand| demand.0.get(name)).copied().unwrap_or(0);
            match self.kind(name) {
                Some(kind) => kind.growth(free, millis, (host, left)),
                None => PACKING_WEIGHT * free.iter().copied().map(f64::from).sum::<f64>(),
            }
        };
        room.kinds().map(growth).sum()
    }

    /// The CPU that is left if one shape fills `host`, as a mean over the shapes.
    fn cpu_waste(&self, host: Host) -> f64 {
        // Rounding must not cost a slot that fits exactly.
        let left = |(share, cpu, rate): &(f64, f64, Host)| {
            share * (host.cpu - (host.suffices_for(*rate) + 1e-9).floor() * cpu)
        };
        self.shapes.iter().map(left).sum()
    }

    /// Whether the labels of a TaskManager matter to [`Self::price`].
    pub(crate) fn has_prices(&self, demand: &DeviceDemand) -> bool {
        demand.0.keys().filter_map(|name| self.kind(name)).any(|kind| !kind.pressures.is_empty())
    }

    /// What `demand` takes from constrained demand on a TaskManager with these labels; never negative.
    pub(crate) fn price(&self, demand: &DeviceDemand, labels: &Labels) -> f64 {
        let price = |(name, millis): (&Name, &u32)| {
            let kind = self.kind(name)?;
            let known = kind.prices.get(&address(labels)).map(|(price, _)| *price);
            Some(known.unwrap_or_else(|| kind.price(labels)) * f64::from(*millis))
        };
        demand.0.iter().filter_map(price).sum()
    }
}

impl Kind {
    fn of(name: &Name, mut demand: Vec<(&Arrival, u32)>, capacity: &Capacity) -> Self {
        let amount = |(arrival, millis): &(&Arrival, u32)| arrival.weight * f64::from(*millis);
        let total: f64 = demand.iter().map(amount).sum();
        let mut sizes = BTreeMap::<u32, f64>::new();
        demand.iter().for_each(|(arrival, millis)| *sizes.entry(*millis).or_default() += arrival.weight);
        let several = sizes.range(2 * u32::from(WHOLE_DEVICE)..);
        let groups = several
            .map(|(millis, slots)| (slots * f64::from(*millis) / total, DeviceDemand::split(*millis).0));
        let constrained = demand.iter().filter(|(arrival, _)| !arrival.constraints.is_empty());
        let constrained =
            most_frequent(constrained.map(|entry| (&entry.0.constraints, amount(entry) / total)));
        let pressures = pressures(name, constrained, capacity);

        let cpu_per_device = |(arrival, millis): &(&Arrival, u32)| arrival.host.cpu / f64::from(*millis);
        demand.sort_by(|left, right| cpu_per_device(left).total_cmp(&cpu_per_device(right)));
        let (mut bands, mut band, mut before) = ([(0.0, Host::default()); BANDS], 0, 0.0);
        for entry @ (arrival, _) in &demand {
            while band + 1 < BANDS && before >= total * (band + 1) as f64 / BANDS as f64 {
                band += 1;
            }
            let (sum, host) = &mut bands[band];
            *sum += amount(entry);
            host.cpu += arrival.weight * arrival.host.cpu;
            host.memory += arrival.weight * arrival.host.memory;
            before += amount(entry);
        }
        let bands =
            bands.into_iter().filter(|(sum, _)| *sum > 0.0).map(|(sum, host)| (sum / total, host.rate(sum)));
        let mut kind = Self {
            unusable: unusable(&sizes),
            bands: bands.collect(),
            groups: groups.collect(),
            pressures,
            prices: BTreeMap::new(),
        };
        if !kind.pressures.is_empty() {
            kind.prices = capacity
                .label_sets()
                .map(|labels| (address(labels), (kind.price(labels), labels.clone())))
                .collect();
        }
        kind
    }

    fn price(&self, labels: &Labels) -> f64 {
        let admitting = self.pressures.iter().filter(|(_, constraints)| admit(constraints, labels));
        admitting.map(|(pressure, _)| pressure).sum::<f64>().min(PRICE_MAX)
    }

    fn unusable(&self, free: u16) -> f64 {
        self.unusable.get(usize::from(free)).copied().unwrap_or(0.0)
    }

    /// `hosts` are the free CPU and memory before and after the slot.
    fn growth(&self, devices: &[u16], millis: u32, hosts: (Host, Host)) -> f64 {
        let mut before = Free::default();
        for free in devices {
            before.all += f64::from(*free);
            before.unusable += self.unusable(*free);
            before.whole += u32::from(*free == WHOLE_DEVICE);
        }
        let mut after = Free { all: before.all - f64::from(millis), ..before };
        let (count, each) = DeviceDemand::split(millis);
        if let Some(free) =
            DeviceRoom::choose(devices, each).filter(|_| millis > 0).map(|position| devices[position])
        {
            after.unusable += self.unusable(free - each) - self.unusable(free);
            after.whole = before.whole.saturating_sub(if free == WHOLE_DEVICE { count } else { 0 });
        }
        self.waste(after, hosts.1) - self.waste(before, hosts.0)
            + PACKING_WEIGHT * (before.all - before.unusable)
    }

    fn waste(&self, free: Free, host: Host) -> f64 {
        let usable = free.all - free.unusable;
        let stranded =
            self.bands.iter().map(|(share, rate)| share * (usable - host.suffices_for(*rate)).max(0.0));
        let too_few = self.groups.iter().map(|(share, count)| share * f64::from(free.whole % count));
        free.unusable
            + HOST_WEIGHT * stranded.sum::<f64>()
            + GROUP_WEIGHT * f64::from(WHOLE_DEVICE) * too_few.sum::<f64>()
    }
}

fn admit(constraints: &[Constraint], labels: &Labels) -> bool {
    constraints.iter().all(|constraint| constraint.admits_labels(labels))
}

/// Fills a remainder with random arrivals that fit, until the patience ends, and returns what is expected to
/// stay.
fn unusable(sizes: &BTreeMap<u32, f64>) -> Vec<f64> {
    let (whole, slots) = (usize::from(WHOLE_DEVICE), sizes.values().sum::<f64>());
    let shares: Vec<_> = sizes.iter().map(|(millis, count)| (*millis as usize, count / slots)).collect();
    let mut used = vec![0.0; whole];
    for free in 1..whole {
        let fitting = shares.iter().take_while(|(size, _)| *size <= free);
        let (sum, chance) = fitting.fold((0.0, 0.0), |(sum, chance), (size, share)| {
            (sum + share * (*size as f64 + used[free - size]), chance + share)
        });
        used[free] = sum / (chance + PATIENCE);
    }
    used.iter().enumerate().map(|(free, used)| free as f64 - used).collect()
}

/// Divides each share of the demand by the share of the devices that its constraints admit.
fn pressures(
    kind: &Name,
    demand: Vec<(&Vec<Constraint>, f64)>,
    capacity: &Capacity,
) -> Vec<(f64, Vec<Constraint>)> {
    let mut supply = BTreeMap::<usize, (&Labels, usize)>::new();
    for (shape, group) in
        capacity.open().iter().chain(capacity.full().iter()).take_while(|_| !demand.is_empty())
    {
        let each = shape.devices().free_of(kind).len();
        for (labels, members) in group.by_labels() {
            supply.entry(address(labels)).or_insert((labels, 0)).1 += each * members.len();
        }
    }
    let devices = |constraints: &[Constraint]| -> usize {
        supply.values().filter(|(labels, _)| admit(constraints, labels)).map(|(_, count)| count).sum()
    };
    let all = devices(&[]) as f64;
    let pressure = |(constraints, share): (&Vec<Constraint>, f64)| {
        (share * all / devices(constraints).max(1) as f64, constraints.clone())
    };
    demand.into_iter().map(pressure).collect()
}
