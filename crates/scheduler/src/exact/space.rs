//! The TaskManagers that an exact search tries, and the bounds that cut it short.
//!
//! Demand of n slots uses at most n TaskManagers. So for each part, n of those that are alike in spread
//! values and cost are enough: a slot on any other could move to one of them that is unused.

use std::collections::{BTreeMap, BTreeSet};

use crate::blocklist::spare_of;
use crate::context::PlacementContext;
use slotkeeper_state::capacity::EquivalenceClass;
use slotkeeper_state::{Labels, Placement, Resource, ResourceProfile, check};

/// A TaskManager that can take a slot of some part.
pub(super) struct Bin<'t> {
    pub(super) member: &'t Placement,
    pub(super) shape: &'t EquivalenceClass,
    /// What its reservation leaves, if it has one.
    pub(super) spare: Option<&'t EquivalenceClass>,
    /// One for each part.
    pub(super) cells: Vec<Cell>,
}

/// What one TaskManager offers to one part.
#[derive(Default)]
pub(super) struct Cell {
    /// The slots that fit if no other part goes there.
    pub(super) room: u32,
    pub(super) counters: Vec<usize>,
}

/// One value of the label of one `SpreadBy` of one part.
pub(super) struct Counter {
    /// The slots that it still allows.
    pub(super) room: u32,
    pub(super) last_bin: usize,
    /// The part, and the number of the constraint within it.
    rule: (usize, usize),
    /// The room of its TaskManagers.
    offered: u32,
}

#[derive(Default)]
pub(super) struct Space<'t> {
    pub(super) bins: Vec<Bin<'t>>,
    pub(super) counters: Vec<Counter>,
    /// Whether the last part loses nothing by taking all that it can on each TaskManager.
    pub(super) last_part_fills: bool,
    counter_of: BTreeMap<((usize, usize), &'t str), usize>,
    /// How many TaskManagers are kept for each part, spread counters and cost.
    kept: BTreeMap<(usize, Vec<usize>, Option<Cost>), u32>,
    /// Sums that the slots left must not exceed.
    bounds: Vec<Bound>,
}

/// Slots and resources.
type Cost = (u64, ResourceProfile);

struct Bound {
    /// What a slot of each part takes at least.
    takes: Vec<u64>,
    /// What the TaskManagers from each one on have.
    from: Vec<u128>,
}

impl<'t> Space<'t> {
    /// `None` if counting shows that there is no placement.
    pub(super) fn of(contexts: &'t [PlacementContext<'_>]) -> Option<Self> {
        let (first, last) = (contexts.first()?, contexts.last()?);
        if !queue_may_admit(contexts) {
            return None;
        }
        let last_part_fills = last.filter.spread_rules() <= 1 && !costs_vary(last);
        let mut space = Self { last_part_fills, ..Self::default() };
        let names_one = contexts.iter().any(|context| context.filter.only().is_some());
        for (shape, group) in first.capacity.open().iter() {
            for (labels, members) in group.by_labels() {
                for member in members.keys() {
                    let is_kept = space.consider(contexts, member, shape, labels);
                    if !is_kept && !names_one && !first.avoided.contains(&member.task_manager) {
                        break;
                    }
                }
            }
        }
        space.add_bounds(contexts);
        space.spreads_allow(contexts).then_some(space)
    }

    /// Whether the TaskManagers from `bin` on pass the bounds for these slots of each part.
    pub(super) fn may_hold(&self, bin: usize, left: &[u32]) -> bool {
        self.bounds.iter().all(|bound| {
            let needed =
                bound.takes.iter().zip(left).map(|(each, slots)| u128::from(*each) * u128::from(*slots));
            needed.sum::<u128>() <= bound.from[bin]
        })
    }

    /// Keeps a TaskManager if some part needs it; says whether it did.
    fn consider(
        &mut self,
        contexts: &'t [PlacementContext<'_>],
        member: &'t Placement,
        shape: &'t EquivalenceClass,
        labels: &'t Labels,
    ) -> bool {
        let id = &member.task_manager;
        let slots: u32 = contexts.iter().map(|context| context.filter.part.slots).sum();
        let (mut cells, mut is_needed) = (Vec::with_capacity(contexts.len()), false);
        for (part, context) in contexts.iter().enumerate() {
            let filter = &context.filter;
            let admits = filter.holds(id, labels) && filter.spread_allows(labels);
            let room = if admits {
                filter.part.fits(shape).min(context.avoided.allowance(id, &filter.part))
            } else {
                0
            };
            if room == 0 {
                cells.push(Cell::default());
                continue;
            }
            let spreads = filter.spread_room(labels).enumerate();
            let counters: Vec<_> =
                spreads.map(|(rule, (value, room))| self.counter((part, rule), value, room)).collect();
            let cost = filter.part.cost_on(shape, 1).filter(|_| !context.queue.maximum.is_empty());
            let cost = cost.map(|cost| (cost.slots, cost.profile));
            let kept = self.kept.entry((part, counters.clone(), cost)).or_default();
            is_needed |= *kept < slots;
            *kept += 1;
            cells.push(Cell { room, counters });
        }
        if is_needed {
            for cell in &cells {
                for counter in &cell.counters {
                    let counter = &mut self.counters[*counter];
                    (counter.last_bin, counter.offered) =
                        (self.bins.len(), counter.offered.saturating_add(cell.room));
                }
            }
            let spare = spare_of(contexts[0].avoided.reserved, id).and_then(Option::as_ref);
            self.bins.push(Bin { member, shape, spare, cells });
        }
        is_needed
    }

    fn counter(&mut self, rule: (usize, usize), value: &'t str, room: u32) -> usize {
        *self.counter_of.entry((rule, value)).or_insert_with(|| {
            self.counters.push(Counter { room, last_bin: 0, rule, offered: 0 });
            self.counters.len() - 1
        })
    }

    fn spreads_allow(&self, contexts: &[PlacementContext<'_>]) -> bool {
        let mut allowed: BTreeMap<(usize, usize), u64> = BTreeMap::new();
        for counter in &self.counters {
            *allowed.entry(counter.rule).or_default() += u64::from(counter.room.min(counter.offered));
        }
        allowed.iter().all(|((part, _), allowed)| *allowed >= u64::from(contexts[*part].filter.part.slots))
    }

    /// One bound for the room of each part, and one for each resource.
    fn add_bounds(&mut self, contexts: &[PlacementContext<'_>]) {
        let bound = |takes: Vec<u64>, has: &dyn Fn(&Bin<'_>) -> u64| {
            let mut from = vec![0; self.bins.len() + 1];
            for (index, bin) in self.bins.iter().enumerate().rev() {
                from[index] = from[index + 1] + u128::from(has(bin));
            }
            Bound { takes, from }
        };
        for part in 0..contexts.len() {
            let takes = (0..contexts.len()).map(|other| u64::from(other == part)).collect();
            self.bounds.push(bound(takes, &|bin| bin.cells[part].room.into()));
        }
        let wanted =
            contexts.iter().filter_map(|context| context.filter.wanted).flat_map(ResourceProfile::amounts);
        let devices = contexts.iter().flat_map(|context| context.filter.device_charge.amounts());
        let resources: BTreeSet<_> =
            wanted.chain(devices).map(|(resource, _)| resource).chain([Resource::Slots]).collect();
        for resource in resources {
            let takes = contexts.iter().map(|context| context.filter.part.least_amount(&resource)).collect();
            self.bounds.push(bound(takes, &|bin| bin.shape.free_amount(&resource)));
        }
    }
}

/// What a slot costs on each kind of TaskManager that can give one.
fn costs(context: &PlacementContext<'_>) -> impl Iterator<Item = ResourceProfile> {
    context.capacity.offers().filter_map(|offer| {
        let wanted = context.filter.part.charging.completed(offer, context.filter.wanted);
        check::effective_profile(offer, wanted.as_deref()).ok().cloned()
    })
}

/// Whether the choice of a TaskManager matters to a limit of the queue.
fn costs_vary(context: &PlacementContext<'_>) -> bool {
    context.queue.maximum.iter().any(|(resource, _)| {
        let mut amounts = costs(context).map(|cost| cost.amount(&resource));
        amounts.next().is_some_and(|first| amounts.any(|other| other != first))
            || context.may_use_whole_workers()
    })
}

/// Whether the queue admits all parts at their lowest costs.
fn queue_may_admit(contexts: &[PlacementContext<'_>]) -> bool {
    let queue = contexts[0].queue;
    let is_within = |(resource, limit): (Resource, u64)| {
        let least = contexts.iter().map(|context| {
            let each = costs(context).map(|cost| cost.amount(&resource)).min().unwrap_or(0);
            each.max(context.filter.part.least_amount(&resource))
                .saturating_mul(context.filter.part.slots.into())
        });
        least.fold(queue.used.amount(&resource), u64::saturating_add) <= limit
    };
    queue.phase == slotkeeper_state::QueuePhase::Running
        && (queue.maximum.iter().all(is_within)
            || contexts.iter().any(PlacementContext::may_use_whole_workers))
}

impl PlacementContext<'_> {
    /// Whether an early choice can cost this one part a later slot. If not, the greedy pass is exact.
    pub(crate) fn choices_interact(&self) -> bool {
        self.filter.part.slots > 1
            && self.filter.only().is_none()
            && (self.filter.spread_rules() > 1 || costs_vary(self))
    }
}
