//! The cheapest set of workers for given slots: bin packing with several bin sizes and prices.
//!
//! A greedy pass takes the most cost-efficient filling again and again. Its waste is in its last workers, so
//! branch and bound searches those again. The result is exact for a small demand, and the work is bounded for
//! a large one.

use std::collections::BTreeMap;

use crate::{Part, Supply};
use slotkeeper_state::capacity::EquivalenceClass;

/// Kinds of slots. With more, the first-fit result stands.
const GROUPS_MAX: usize = 32;
/// Fillings of one kind of worker that are tried at each step.
const FILLINGS_MAX: usize = 32;
/// The last workers of the greedy pass that are searched again.
const SEARCHED_WORKERS: usize = 12;
/// Fillings that one search may try.
const BUDGET: usize = 32_000;

/// Slots that are equal in size and in the workers that may take them.
#[derive(Debug)]
pub(super) struct Group<'a> {
    /// The first part with slots of this size.
    pub(super) part: Part<'a>,
    /// By supply.
    pub(super) eligible: Vec<bool>,
    pub(super) slots: u32,
}

impl Group<'_> {
    pub(super) fn add(groups: &mut Vec<Self>, new: Self) {
        match groups
            .iter_mut()
            .find(|group| group.part.has_size_of(&new.part) && group.eligible == new.eligible)
        {
            Some(group) => group.slots += new.slots,
            None => groups.push(new),
        }
    }
}

/// A starting or new worker that the demand needs.
#[derive(Debug)]
pub(super) struct PlannedWorker {
    /// The index of its supply.
    pub(super) supply: usize,
    pub(super) slots: u32,
}

/// One worker: its supply, and its slots by group.
type Filling = (usize, Vec<u32>);

struct Search<'a> {
    /// With the least cost of one slot, the highest first.
    groups: Vec<(u128, Group<'a>)>,
    supplies: &'a [Supply<'a>],
    missing: Vec<u32>,
    left: Vec<u32>,
    chosen: Vec<Filling>,
    cost: u128,
    best: (u128, Option<Vec<Filling>>),
    /// The lowest cost at which each remainder was reached.
    seen: BTreeMap<(Vec<u32>, Vec<u32>), u128>,
    budget: usize,
}

/// Workers that take all slots for less than `limit`; `None` if none were found.
pub(super) fn below<'a>(
    limit: u128,
    groups: Vec<Group<'a>>,
    supplies: &'a [Supply<'a>],
    left: Vec<u32>,
) -> Option<Vec<PlannedWorker>> {
    if limit == 0 || groups.len() > GROUPS_MAX {
        return None;
    }

    let slot_cost = |group: &Group<'_>| {
        let paid =
            supplies.iter().zip(&group.eligible).filter(|(supply, eligible)| **eligible && supply.cost > 0);
        paid.filter_map(|(supply, _)| supply.cost.checked_div(supply.fits(&group.part).into())).min()
    };
    let mut groups: Vec<_> =
        groups.into_iter().map(|group| (slot_cost(&group).unwrap_or(1), group)).collect();
    groups.sort_by_key(|(cost, _)| std::cmp::Reverse(*cost));

    let missing = groups.iter().map(|(_, group)| group.slots).collect();
    let mut search = Search {
        groups,
        supplies,
        missing,
        left,
        chosen: Vec::new(),
        cost: 0,
        best: (limit, None),
        seen: BTreeMap::new(),
        budget: BUDGET,
    };

    // The greedy pass.
    while let Some(filling) = search.fillings().into_iter().next() {
        while search.left[filling.0] > 0
            && filling.1.iter().zip(&search.missing).all(|(slots, missing)| slots <= missing)
        {
            search.choose(filling.clone());
        }
    }
    search.keep_if_best();

    // Branch and bound over the last workers.
    (0..SEARCHED_WORKERS).for_each(|_| search.undo());
    search.branch();

    let best = search.best.1?;
    Some(
        best.into_iter().map(|(supply, slots)| PlannedWorker { supply, slots: slots.iter().sum() }).collect(),
    )
}

impl Search<'_> {
    fn branch(&mut self) {
        self.keep_if_best();
        let reached = self.seen.entry((self.missing.clone(), self.left.clone())).or_insert(u128::MAX);
        if self.cost >= self.best.0 || self.cost >= *reached || self.budget == 0 {
            return;
        }
        *reached = self.cost;
        let fillings = self.fillings();
        // The least charge also bounds the depth of the recursion.
        self.budget = self.budget.saturating_sub(fillings.len().max(FILLINGS_MAX));
        for filling in fillings {
            self.choose(filling);
            self.branch();
            self.undo();
        }
    }

    fn keep_if_best(&mut self) {
        if self.cost < self.best.0 && self.missing.iter().all(|missing| *missing == 0) {
            self.best = (self.cost, Some(self.chosen.clone()));
        }
    }

    fn choose(&mut self, filling: Filling) {
        self.missing.iter_mut().zip(&filling.1).for_each(|(missing, slots)| *missing -= slots);
        self.left[filling.0] -= 1;
        self.cost += self.supplies[filling.0].cost;
        self.chosen.push(filling);
    }

    fn undo(&mut self) {
        let Some((supply, slots)) = self.chosen.pop() else { return };
        self.missing.iter_mut().zip(slots).for_each(|(missing, slots)| *missing += slots);
        self.left[supply] += 1;
        self.cost -= self.supplies[supply].cost;
    }

    /// The ways to fill one more worker, the most cost-efficient first. Each has a slot of the first missing
    /// group, which some worker must take.
    fn fillings(&self) -> Vec<Filling> {
        let Some(first) = self.missing.iter().position(|missing| *missing > 0) else { return Vec::new() };
        let mut all = Vec::new();
        for (index, supply) in self.supplies.iter().enumerate().filter(|(index, _)| self.left[*index] > 0) {
            let mut found = Vec::new();
            self.fill(index, &supply.shape, &mut vec![0; first], &mut found);
            all.extend(
                found.into_iter().filter(|slots: &Vec<u32>| slots[first] > 0).map(|slots| (index, slots)),
            );
        }
        #[allow(clippy::cast_precision_loss, reason = "it only orders the search")]
        let cost_per_value = |(supply, slots): &Filling| {
            let value: u128 =
                slots.iter().zip(&self.groups).map(|(slots, (cost, _))| u128::from(*slots) * cost).sum();
            (self.supplies[*supply].cost + 1) as f64 / value as f64
        };
        all.sort_by(|left, right| cost_per_value(left).total_cmp(&cost_per_value(right)));
        all
    }

    /// Extends `slots` by the later groups, larger counts first.
    fn fill(&self, supply: usize, bin: &EquivalenceClass, slots: &mut Vec<u32>, found: &mut Vec<Vec<u32>>) {
        let Some((_, group)) = self.groups.get(slots.len()) else {
            found.push(slots.clone());
            return;
        };
        let most =
            if group.eligible[supply] { group.part.fits(bin).min(self.missing[slots.len()]) } else { 0 };
        let is_last = self.missing[slots.len() + 1..].iter().all(|missing| *missing == 0);
        for count in (if is_last { most } else { 0 }..=most).rev() {
            if found.len() >= FILLINGS_MAX {
                break;
            }
            let bin = group.part.placed_on(bin, count).unwrap_or_else(|| bin.clone());
            slots.push(count);
            self.fill(supply, &bin, slots, found);
            slots.pop();
        }
    }
}
