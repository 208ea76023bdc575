//! The rows that `optimal` and `defrag` share: slots arrive on TaskManagers and leave them, within capacity
//! and constraints.
//!
//! Slots that differ only in their job form one class, which keeps the programme small and free of symmetry.
//! The rows count amounts; [`Packing::misfits`] checks a solution with the scheduler's own rules.

mod shares;

use std::collections::{BTreeMap, BTreeSet};

use crate::blocklist::Blocklist;
use crate::filter::{Filter, Part};
use crate::programme::{Programme, Solution, Solver};
use slotkeeper_state::capacity::{EquivalenceClass, IndexEntry};
use slotkeeper_state::{
    Allocation, AllocationId, Constraint, JobId, Labels, Offer, Resource, ResourceProfile, State,
    TaskManagerId, check,
};

/// The most TaskManagers and classes of one programme.
pub(crate) const BINS_MAX: usize = 128;
pub(crate) const CLASSES_MAX: usize = 24;
/// How often a programme is solved again without a solution that the rows allow and the scheduler does not.
const REPAIRS_MAX: usize = 4;

/// One TaskManager.
pub(crate) struct Bin<'a> {
    pub(crate) id: &'a TaskManagerId,
    pub(crate) shape: EquivalenceClass,
    labels: &'a Labels,
    /// A variable that is 1 only if the TaskManager ends up empty.
    pub(crate) empty: Option<usize>,
    pub(crate) arrivals: Vec<Arrival>,
    pub(crate) departures: Vec<Departure<'a>>,
}

/// The slots of one class that go to a TaskManager.
#[derive(Clone, Copy)]
pub(crate) struct Arrival {
    pub(crate) class: usize,
    pub(crate) variable: usize,
}

/// Allocations of one class that hold the same of a TaskManager. The first ones leave, as many as the
/// variable says.
pub(crate) struct Departure<'a> {
    pub(crate) class: usize,
    pub(crate) variable: usize,
    pub(crate) allocations: Vec<(AllocationId, &'a Allocation)>,
}

pub(crate) struct Packing<'a> {
    state: &'a State,
    blocklist: &'a Blocklist,
    pub(crate) programme: Programme,
    pub(crate) bins: Vec<Bin<'a>>,
    /// One part of each class, with the slots of all.
    pub(crate) classes: Vec<Part<'a>>,
}

impl<'a> Bin<'a> {
    pub(crate) fn new(id: &'a TaskManagerId, entry: &'a IndexEntry) -> Self {
        let shape = (*entry.shape).clone();
        Self { id, shape, labels: &entry.labels, empty: None, arrivals: Vec::new(), departures: Vec::new() }
    }

    /// The fewest departures after which `slots` slots of `each` can fit, if `fitting` fit now.
    pub(crate) fn departures_needed(&self, each: &ResourceProfile, slots: i128, fitting: u32) -> i128 {
        let needed = |(resource, amount): (Resource, u64)| {
            let leaving = self.departures.iter().flat_map(|departure| &departure.allocations);
            let mut sizes: Vec<_> =
                leaving.map(|(_, allocation)| allocation.profile.amount(&resource)).collect();
            sizes.sort_unstable();
            let (mut lacking, mut count) =
                (slots * i128::from(amount) - i128::from(self.shape.free_amount(&resource)), 0);
            while lacking > 0
                && let Some(largest) = sizes.pop()
            {
                (lacking, count) = (lacking - i128::from(largest), count + 1);
            }
            count
        };
        each.amounts().map(needed).fold(i128::from(slots > fitting.into()), i128::max)
    }

    /// The TaskManager without the first `count(departure)` allocations of each departure.
    fn after_departures(&self, count: impl Fn(&Departure<'a>) -> usize) -> EquivalenceClass {
        let leaving = self.departures.iter().flat_map(|departure| &departure.allocations[..count(departure)]);
        leaving.fold(self.shape.clone(), |shape, (_, allocation)| shape.without(allocation))
    }
}

/// All that a slot of `part` takes on a TaskManager of this class.
pub(crate) fn charge(part: &Part<'_>, shape: &EquivalenceClass) -> Option<ResourceProfile> {
    let wanted = part.charging.completed(shape.offer(), part.profile);
    Some(part.charge(check::effective_profile(shape.offer(), wanted.as_deref()).ok()?)?.into_owned())
}

impl<'a> Packing<'a> {
    /// No bin may belong to one job alone.
    pub(crate) fn new(state: &'a State, blocklist: &'a Blocklist, bins: Vec<Bin<'a>>) -> Self {
        Self { state, blocklist, programme: Programme::default(), bins, classes: Vec::new() }
    }

    /// Adds the slots of `part` to its class; `None` if that would be one class too many.
    pub(crate) fn class_of(&mut self, part: Part<'a>) -> Option<usize> {
        let is_common = |part: &Part<'_>| {
            let spreads =
                part.rules.constraints.iter().any(|rule| matches!(rule, Constraint::SpreadBy { .. }));
            !spreads && !part.is_exclusive() && self.blocklist.by(part.job).is_none()
        };
        let launcher = |part: &Part<'a>| Some(&part.work?.launch.as_ref()?.launcher);
        let is_alike = |other: &Part<'a>| {
            is_common(&part)
                && is_common(other)
                && (part.profile, part.devices(), &part.rules.constraints, launcher(&part))
                    == (other.profile, other.devices(), &other.rules.constraints, launcher(other))
                && (part.queue.leaf == other.queue.leaf
                    || self.bins.iter().all(|bin| part.may_use(&bin.shape) == other.may_use(&bin.shape)))
        };
        if let Some(class) = self.classes.iter().position(is_alike) {
            self.classes[class].slots = self.classes[class].slots.saturating_add(part.slots);
            return Some(class);
        }
        (self.classes.len() < CLASSES_MAX).then(|| {
            self.classes.push(part);
            self.classes.len() - 1
        })
    }

    /// Adds the arrivals and all rows. The classes and departures are complete by now.
    pub(crate) fn close(&mut self) {
        for class in 0..self.classes.len() {
            self.add_arrivals(class);
        }
        for bin in 0..self.bins.len() {
            self.add_capacity_rows(bin);
            self.add_exclusive_rows(bin);
        }
    }

    /// The arrivals of a class less its departures.
    pub(crate) fn net_arrivals(&self, class: usize) -> Vec<(usize, i128)> {
        self.bins.iter().flat_map(|bin| net_arrivals(bin, class)).collect()
    }

    /// Keeps `class` from growing on TaskManagers with a device or an extended resource that it does not use.
    pub(crate) fn spare_scarce_resources(&mut self, class: usize) {
        let part = self.classes[class];
        let wastes = |bin: &&Bin<'a>| {
            let (Offer::Static { slot_profile: offered, .. } | Offer::Dynamic { total: offered, .. }) =
                &**bin.shape.offer();
            let uses = |name| part.profile.is_some_and(|wanted| wanted.extended().contains_key(name));
            let uses_device = |kind| part.devices().is_some_and(|wanted| wanted.0.contains_key(kind));
            !offered.extended().keys().all(uses)
                || !bin.shape.devices().kinds().map(|(kind, _)| kind).all(uses_device)
        };
        let terms: Vec<_> =
            self.bins.iter().filter(wastes).flat_map(|bin| net_arrivals(bin, class)).collect();
        if !terms.is_empty() {
            self.programme.at_most(terms, 0);
        }
    }

    fn add_arrivals(&mut self, class: usize) {
        let part = self.classes[class];
        let filter = Filter::new(part, self.state);
        let mut spreads: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for bin in &mut self.bins {
            let room =
                part.fits(&bin.after_departures(|departure| departure.allocations.len())).min(part.slots);
            if room > 0 && filter.holds(bin.id, bin.labels) && !self.blocklist.blocks(part.job, bin.id) {
                bin.arrivals.push(Arrival { class, variable: self.programme.variable(0.0, room) });
            }
            for (rule, (value, room)) in filter.spread_room(bin.labels).enumerate() {
                spreads.entry((rule, value, room)).or_default().extend(net_arrivals(bin, class));
            }
        }
        for ((.., room), terms) in spreads {
            self.programme.at_most(terms, room.into());
        }
    }

    fn add_capacity_rows(&mut self, bin: usize) {
        let bin = &self.bins[bin];
        let arriving = bin.arrivals.iter().filter_map(|arrival| {
            Some((arrival.variable, charge(&self.classes[arrival.class], &bin.shape)?, 1))
        });
        let leaving = bin
            .departures
            .iter()
            .map(|departure| (departure.variable, (*departure.allocations[0].1.profile).clone(), -1));
        let changes: Vec<_> = arriving.chain(leaving).collect();
        let named =
            changes.iter().flat_map(|(_, profile, _)| profile.amounts()).map(|(resource, _)| resource);
        let emptied = bin.shape.emptied();
        for resource in named.chain([Resource::Slots]).collect::<BTreeSet<_>>() {
            let terms = changes
                .iter()
                .map(|(variable, profile, sign)| (*variable, sign * i128::from(profile.amount(&resource))));
            let all = bin.empty.map(|empty| (empty, emptied.free_amount(&resource).into()));
            self.programme.at_most(terms.chain(all), bin.shape.free_amount(&resource).into());
        }
    }

    /// Adds rows that every whole solution satisfies anyway: each slot of `class` that does not fit now needs
    /// so many departures. Without them the relaxation puts fractions of a large slot into all gaps, and its
    /// bound is 0 moves.
    pub(crate) fn add_clearing_rows(&mut self, class: usize) {
        let part = self.classes[class];
        for bin in &self.bins {
            let Some(arrival) = bin.arrivals.iter().find(|arrival| arrival.class == class) else { continue };
            let Some(each) = charge(&part, &bin.shape) else { continue };
            let most = i128::from(self.programme.variables[arrival.variable].max);
            let needed: Vec<_> = (1..=most)
                .map(|slots| (slots, bin.departures_needed(&each, slots, part.fits(&bin.shape))))
                .collect();
            let free = needed.iter().take_while(|(_, departures)| *departures == 0).count();
            let steps = needed[free..].iter().map(|(slots, departures)| (slots - free as i128, *departures));
            // The lowest rate of departures to slots holds for any number of slots.
            let Some((slots, departures)) =
                steps.min_by(|left, right| (left.1 * right.0).cmp(&(right.1 * left.0)))
            else {
                continue;
            };
            let leaving = bin.departures.iter().map(|departure| (departure.variable, -slots));
            self.programme
                .at_most(leaving.chain([(arrival.variable, departures)]), departures * free as i128);
        }
    }

    /// A job that gets an exclusive slot is alone there, and everything that was there has left.
    fn add_exclusive_rows(&mut self, bin: usize) {
        let bin = &self.bins[bin];
        let exclusive = |arrival: &&Arrival| self.classes[arrival.class].is_exclusive();
        let jobs: BTreeSet<&JobId> =
            bin.arrivals.iter().filter(exclusive).map(|arrival| self.classes[arrival.class].job).collect();
        for job in jobs {
            let owns = self.programme.variable(0.0, 1);
            for arrival in &bin.arrivals {
                let most = i128::from(self.programme.variables[arrival.variable].max);
                if exclusive(&arrival) && self.classes[arrival.class].job == job {
                    self.programme.at_most([(arrival.variable, 1), (owns, -most)], 0);
                } else {
                    self.programme.at_most([(arrival.variable, 1), (owns, most)], most);
                }
            }
            let leaving = bin.departures.iter().map(|departure| (departure.variable, -1));
            self.programme.at_most(leaving.chain([(owns, bin.shape.slots_used().into())]), 0);
        }
    }

    /// Whether the scheduler would refuse what `values` put on a TaskManager.
    pub(crate) fn misfits(&self, bin: &Bin<'a>, values: &[u32]) -> bool {
        let shape = bin.after_departures(|departure| values[departure.variable] as usize);
        let arrive = |shape: EquivalenceClass, arrival: &Arrival| {
            let (part, slots) = (&self.classes[arrival.class], values[arrival.variable]);
            (part.fits(&shape) >= slots).then(|| part.placed_on(&shape, slots))?
        };
        bin.arrivals.iter().filter(|arrival| values[arrival.variable] > 0).try_fold(shape, arrive).is_none()
    }

    /// A checked solution. A TaskManager that misfits gets one slot less or loses another in the next
    /// attempt, which voids the proof.
    pub(crate) fn solve(&self, solver: &dyn Solver, start: Option<&[u32]>) -> Option<Solution> {
        let mut programme = self.programme.clone();
        shares::add_rows(self, &mut programme);
        for attempt in 0..=REPAIRS_MAX {
            let start = start.filter(|start| programme.holds(start));
            let mut found = solver.solve(&programme, start).filter(|found| programme.holds(&found.values))?;
            let misfits: Vec<_> = self.bins.iter().filter(|bin| self.misfits(bin, &found.values)).collect();
            if misfits.is_empty() {
                found.values.truncate(self.programme.variables.len());
                return Some(Solution { is_optimal: found.is_optimal && attempt == 0, ..found });
            }
            for bin in misfits {
                let used = || {
                    bin.arrivals
                        .iter()
                        .map(|arrival| arrival.variable)
                        .filter(|index| found.values[*index] > 0)
                };
                let slots: i128 = used().map(|index| i128::from(found.values[index])).sum();
                let staying = bin
                    .departures
                    .iter()
                    .map(|departure| departure.variable)
                    .filter(|index| found.values[*index] == 0);
                programme.at_most(
                    used().map(|index| (index, 1)).chain(staying.map(|index| (index, -1))),
                    slots - 1,
                );
            }
        }
        None
    }

    /// The TaskManager of each arriving slot of a class.
    pub(crate) fn targets(&self, class: usize, values: &[u32]) -> Vec<&'a TaskManagerId> {
        let of_bin = |bin: &Bin<'a>| {
            let arrival = bin.arrivals.iter().find(|arrival| arrival.class == class);
            std::iter::repeat_n(bin.id, arrival.map_or(0, |arrival| values[arrival.variable] as usize))
        };
        self.bins.iter().flat_map(of_bin).collect()
    }
}

fn net_arrivals(bin: &Bin<'_>, class: usize) -> Vec<(usize, i128)> {
    let arrivals = bin.arrivals.iter().filter(|arrival| arrival.class == class);
    let departures = bin.departures.iter().filter(|departure| departure.class == class);
    let departures = departures.map(|departure| (departure.variable, -1));
    arrivals.map(|arrival| (arrival.variable, 1)).chain(departures).collect()
}

/// Whether a TaskManager may be a bin: it takes new slots, and from any job.
pub(crate) fn is_shared(state: &State, id: &TaskManagerId) -> bool {
    state.task_managers().get(id).is_some_and(|known| known.is_accepting() && known.status.owner.is_none())
}
