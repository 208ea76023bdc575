//! Places several parts together, on the real capacity or on an assumed one.
//!
//! The result does not depend on the names or the order of the parts. The part with the least room goes
//! first. If a part then finds no place, it is moved to the front, and at last all parts are packed. If that
//! fails too, `exact` searches.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::blocklist::{Blocklist, Reserved};
use crate::context::PlacementContext;
use crate::exact::{self, Found, Placed};
use crate::filter::{Filter, Part, Waiting};
use crate::planner::{Explains, plan};
use crate::registry::Registry;
use crate::request::Plan;
use crate::strategies::{Auto, FewestMachines, MostUtilization};
use crate::strategy::{Order, Strategy, View};
use crate::topology;
use slotkeeper_state::capacity::Capacity;
use slotkeeper_state::{AllocationMode, Constraint, Job, Placement, Queue, State, TaskManagerId};

/// Orders of the parts that are tried with their own strategies, and again with packing.
const ORDERS_MAX: usize = 3;
/// Candidates that a dry run shows.
const SCORES_MAX: usize = 10;

/// Everything that a placement depends on beside its parts.
#[derive(Clone, Copy)]
pub(crate) struct Placer<'a> {
    pub(crate) state: &'a State,
    pub(crate) registry: &'a Registry,
    pub(crate) blocklist: &'a Blocklist,
    pub(crate) waiting: Option<&'a dyn Waiting>,
    pub(crate) capacity: &'a Capacity,
    /// The limits, as `State::quota_of` gives them.
    pub(crate) quota: &'a Queue,
    pub(crate) reserved: &'a [&'a Reserved],
    /// The budget of an exact search. Callers that try many capacities set it to 0.
    pub(crate) search_steps: u32,
    /// Whether it fills the fullest TaskManagers first, whatever the strategy is.
    pub(crate) packs: bool,
}

impl<'a> Placer<'a> {
    pub(crate) fn context(&self, part: Part<'a>) -> PlacementContext<'a> {
        let mut avoided = self.blocklist.of(part.job);
        avoided.reserved = self.reserved;
        let mut filter = Filter::new(part, self.state);
        filter.waiting = self.waiting;
        filter.search_steps = self.search_steps;
        PlacementContext::new(self.capacity, filter, self.quota, avoided)
    }

    fn is_gang_batch(&self, part: &Part<'_>) -> bool {
        let has_minimum = |job: &Arc<Job>| job.requirements.values().any(|line| line.requirement.min > 0);
        part.slots > 1 && part.is_batch && self.state.jobs().get(part.job).is_some_and(has_minimum)
    }

    fn strategy(&self, part: &Part<'_>) -> &'a dyn Strategy {
        let named = self.registry.of_queue(part.rules.strategy.as_ref(), self.quota, self.state.settings());
        let is_auto = named.name() == Auto.name();
        let is_unnamed = part.rules.strategy.is_none() && self.quota.policy.strategy.is_none();

        if (is_unnamed || is_auto) && self.is_gang_batch(part) {
            if part.has_device_share() {
                &FewestMachines { has_shares: true }
            } else {
                &FewestMachines { has_shares: false }
            }
        } else if is_auto {
            Auto::for_part(part, self.capacity)
        } else {
            named
        }
    }

    /// Plans one part.
    pub(crate) fn plan(&self, part: Part<'a>, mode: AllocationMode, explains: Explains) -> Plan {
        let strategy = if self.packs { &MostUtilization } else { self.strategy(&part) };
        let rules = self.is_gang_batch(&part).then(|| topology::preferring_one_rack(self, part)).flatten();
        let part = Part { rules: rules.as_ref().unwrap_or(part.rules), ..part };
        plan(self.context(part), strategy, (part.slots, mode), explains)
    }

    /// The best candidates for the first slot of `part` with their scores, the strategy's choice first.
    pub(crate) fn scores(&self, part: Part<'a>) -> Vec<(TaskManagerId, i64)> {
        let strategy = self.strategy(&part);
        let mut context = self.context(part);
        for rank in
            context.filter.ranks(self.capacity).into_iter().filter(|_| {
                part.rules.constraints.iter().all(|rule| !matches!(rule, Constraint::TaskManager(_)))
            })
        {
            context.set_rank(rank);
            let view = View::new(&context, part.slots);
            let Some(choice) = strategy.choose(&view) else { continue };
            let others = view.candidates(Order::LeastLoaded).filter(|other| other.id() != choice.id());
            let scored = [choice]
                .into_iter()
                .chain(others)
                .filter_map(|candidate| Some((candidate.id(), strategy.score(&view, candidate)?)));
            let mut scores: Vec<_> = scored.collect();
            scores.sort_by_key(|(id, score)| (*id != choice.id(), *score));
            return scores.into_iter().take(SCORES_MAX).map(|(id, score)| (id.clone(), score)).collect();
        }
        Vec::new()
    }

    /// Whether all parts are known to fit together.
    pub(crate) fn fits(&self, parts: &[Part<'a>]) -> bool {
        self.verdict(parts) == Some(true)
    }

    /// Whether all parts fit together; `None` if the budget ran out. For most demand, counting tells.
    pub(crate) fn verdict(&self, parts: &[Part<'a>]) -> Option<bool> {
        if let [part] = parts
            && self.quota.maximum.is_empty()
            && !part.rules.constraints.iter().any(|rule| matches!(rule, Constraint::SpreadBy { .. }))
        {
            let mut context = self.context(*part);
            return Some(
                context.queue_admits_all(part.slots) && context.slots_possible(part.slots) >= part.slots,
            );
        }
        match self.attempt(parts) {
            Found::Placed(_) => Some(true),
            Found::Nothing => Some(false),
            Found::OutOfBudget => None,
        }
    }

    /// The placements of each part, or `None` unless all fit together.
    pub(crate) fn place_all(&self, parts: &[Part<'a>]) -> Option<Placed> {
        let Found::Placed(mut placed) = self.attempt(parts) else { return None };
        // Only devices and exclusive slots make the order matter to `apply`.
        if !parts.iter().any(|part| part.devices().is_some() || part.is_exclusive()) {
            placed.sort_by_key(|(index, _)| *index);
        }
        Some(placed)
    }

    /// Like [`Self::place_all`]. With `is_elastic`, any number of slots of the one part will do.
    pub(crate) fn place(&self, parts: &[Part<'a>], is_elastic: bool) -> Option<Placed> {
        if !is_elastic {
            return self.place_all(parts);
        }
        let placements = self.plan(*parts.first()?, AllocationMode::BestEffort, Explains::Nothing).placements;
        (!placements.is_empty()).then(|| vec![(0, placements)])
    }

    fn attempt(&self, parts: &[Part<'a>]) -> Found {
        if let [part] = parts {
            return match self.plan(*part, AllocationMode::AllOrNothing, Explains::Nothing) {
                plan if plan.missing == 0 => Found::Placed(vec![(0, plan.placements)]),
                plan if plan.is_out_of_budget => Found::OutOfBudget,
                _ => Found::Nothing,
            };
        }
        let mut order = Vec::with_capacity(parts.len());
        for (index, part) in parts.iter().enumerate() {
            let Some(slack) = self.context(*part).slots_possible(u32::MAX).checked_sub(part.slots) else {
                return Found::Nothing;
            };
            order.push((
                (slack, Reverse((part.devices(), part.profile)), part.slots, format!("{:?}", part.rules)),
                index,
            ));
        }
        order.sort();
        let mut order: Vec<usize> = order.into_iter().map(|(_, index)| index).collect();
        for attempt in 0..2 * ORDERS_MAX {
            match self.place_in_order(parts, &order, attempt >= ORDERS_MAX) {
                Ok(placed) => return Found::Placed(placed),
                Err(0) => break,
                Err(failed) => order[..=failed].rotate_right(1),
            }
        }
        self.search(parts, order)
    }

    /// A fixed rule gives each share its device, so the order of the parts matters. It tries the largest
    /// shares first, then last.
    fn search(&self, parts: &[Part<'a>], mut order: Vec<usize>) -> Found {
        order.sort_by_key(|index| Reverse(parts[*index].devices()));
        let mut result = Found::Nothing;
        for _ in 0..parts.iter().filter(|part| part.has_device_share()).count().clamp(1, 2) {
            // An exclusive slot needs an empty TaskManager, which the job's other slots may then share.
            order.sort_by_key(|index| !parts[*index].is_exclusive());
            match exact::search(&order.iter().map(|index| self.context(parts[*index])).collect::<Vec<_>>()) {
                Found::Placed(placed) => {
                    return Found::Placed(
                        placed.into_iter().map(|(at, placements)| (order[at], placements)).collect(),
                    );
                }
                Found::OutOfBudget => result = Found::OutOfBudget,
                Found::Nothing => {}
            }
            order.reverse();
        }
        result
    }

    /// Fails with the position in `order` of the first part that does not fit.
    fn place_in_order(&self, parts: &[Part<'a>], order: &[usize], packs: bool) -> Result<Placed, usize> {
        let (mut capacity, mut quota) = (Cow::Borrowed(self.capacity), self.quota.clone());
        let mut reserved: Vec<Reserved> = self.reserved.iter().map(|reserved| (*reserved).clone()).collect();
        let mut placed = Vec::with_capacity(parts.len());
        for (position, index) in order.iter().enumerate() {
            let part = parts[*index];
            let binding: Vec<&Reserved> = reserved.iter().collect();
            let placer = Placer { capacity: &capacity, quota: &quota, reserved: &binding, ..*self };
            let plan = Placer { packs: packs || self.packs, ..placer }.plan(
                part,
                AllocationMode::AllOrNothing,
                Explains::Nothing,
            );
            if plan.missing > 0 {
                return Err(position);
            }
            for (id, slots) in by_task_manager(&plan.placements) {
                let cost = capacity.seat(id).and_then(|entry| part.cost_on(&entry.shape, slots));
                quota.used = cost.and_then(|cost| quota.used.checked_add(&cost)).ok_or(position)?;
                for spare in reserved.iter_mut().filter_map(|reserved| reserved.get_mut(id)) {
                    *spare = spare.as_ref().and_then(|spare| part.placed_on(spare, slots));
                }
            }
            assume_placed(capacity.to_mut(), &part, &plan.placements);
            placed.push((*index, plan.placements));
        }
        Ok(placed)
    }
}

/// The TaskManager of each slot.
pub(crate) fn hosts(placed: &Placed) -> impl Iterator<Item = &TaskManagerId> {
    placed.iter().flat_map(|(_, placements)| placements).map(|placement| &placement.task_manager)
}

pub(crate) fn slot_count(placed: &Placed) -> u32 {
    u32::try_from(hosts(placed).count()).unwrap_or(u32::MAX)
}

/// The number of slots on each TaskManager.
pub(crate) fn by_task_manager(placements: &[Placement]) -> BTreeMap<&TaskManagerId, u32> {
    let mut counts = BTreeMap::new();
    placements.iter().for_each(|placement| *counts.entry(&placement.task_manager).or_default() += 1);
    counts
}

/// Takes planned slots from a copy of the capacity.
pub(crate) fn assume_placed(capacity: &mut Capacity, part: &Part<'_>, placements: &[Placement]) {
    for (id, slots) in by_task_manager(placements) {
        capacity.assume(id, |shape| part.placed_on(shape, slots).expect("planned slots fit"));
    }
}
