//! Exact search for demand that the greedy pass has refused: depth first, TaskManager by TaskManager.
//!
//! - It finds a placement if one exists, or says that its budget of steps ran out.
//! - It honours constraints, spreading, reservations, the blocklist and the queue's limits. It ignores
//!   preferences.
//! - On each TaskManager it places the parts in their given order, as `apply` does.
//!
//! `docs/design/models.md` has the bounds and the complexity.

mod space;

use std::collections::{BTreeMap, BTreeSet};

use self::space::Space;
use crate::context::PlacementContext;
use slotkeeper_state::capacity::EquivalenceClass;
use slotkeeper_state::{Placement, Usage, check};

/// The budget of one search. A step tries one number of slots of one part on one TaskManager.
pub(crate) const STEPS_MAX: u32 = 20_000;

/// What a refusal adds when the search was cut short.
pub(crate) const OUT_OF_BUDGET: &str = "the exact search ran out of its budget, so a placement may exist";

/// The number and the placements of each part, in an order in which `apply` accepts them.
pub(crate) type Placed = Vec<(usize, Vec<Placement>)>;

/// The result of an attempt to place parts together.
#[derive(Debug)]
pub(crate) enum Found {
    Placed(Placed),
    /// There is no placement.
    Nothing,
    OutOfBudget,
}

/// Searches for the parts of `contexts`, which are of one job and have placed nothing.
pub(crate) fn search(contexts: &[PlacementContext<'_>]) -> Found {
    let Some(steps) = contexts.first().map(|context| context.filter.search_steps) else {
        return Found::Nothing;
    };
    if steps == 0 {
        return Found::OutOfBudget;
    }
    let Some(space) = Space::of(contexts) else { return Found::Nothing };
    let left = contexts.iter().map(|context| context.filter.part.slots).collect();
    Search { contexts, space, left, counted: BTreeMap::new(), path: Vec::new(), failed: BTreeSet::new() }
        .run(steps)
}

/// A TaskManager, the spare room beside its reservation, and the queue's use.
#[derive(Clone)]
struct Standing {
    shape: EquivalenceClass,
    spare: Option<EquivalenceClass>,
    used: Usage,
}

/// The slots of one part on one TaskManager, and the standing after them.
struct Choice {
    slots: u32,
    after: Standing,
}

/// All that the rest of a search depends on: the next TaskManager, the slots left, the spread counts and the
/// limited amounts.
type Subproblem = (usize, Vec<u32>, Vec<(usize, u32)>, Vec<u64>);

struct Search<'t, 'a> {
    contexts: &'t [PlacementContext<'a>],
    space: Space<'t>,
    /// The slots of each part that have no place.
    left: Vec<u32>,
    /// The slots that the path adds to each spread counter.
    counted: BTreeMap<usize, u32>,
    /// One choice for each part on the first TaskManager, then on the second, and so on.
    path: Vec<Choice>,
    failed: BTreeSet<Subproblem>,
}

impl Search<'_, '_> {
    fn run(mut self, steps: u32) -> Found {
        for _ in 0..steps {
            if self.left.iter().all(|left| *left == 0) {
                return Found::Placed(self.placements().into_iter().enumerate().collect());
            }
            let (bin, part) = self.position();
            if part > 0 || (self.space.may_hold(bin, &self.left) && !self.failed.contains(&self.subproblem()))
            {
                self.choose(u32::MAX);
            } else if !self.turn_back() {
                return Found::Nothing;
            }
        }
        Found::OutOfBudget
    }

    /// The TaskManager and the part of the next choice.
    fn position(&self) -> (usize, usize) {
        (self.path.len() / self.contexts.len(), self.path.len() % self.contexts.len())
    }

    fn used(&self) -> &Usage {
        self.path.last().map_or(&self.contexts[0].queue.used, |choice| &choice.after.used)
    }

    fn subproblem(&self) -> Subproblem {
        let (bin, _) = self.position();
        let open = self.counted.iter().filter(|(counter, _)| self.space.counters[**counter].last_bin >= bin);
        let limited =
            self.contexts[0].queue.maximum.iter().map(|(resource, _)| self.used().amount(&resource));
        (bin, self.left.clone(), open.map(|(counter, slots)| (*counter, *slots)).collect(), limited.collect())
    }

    /// Takes as many slots as fit at the next position, up to `most`.
    fn choose(&mut self, most: u32) {
        let (bin, index) = self.position();
        let (bin, context) = (&self.space.bins[bin], &self.contexts[index]);
        let (cell, part) = (&bin.cells[index], &context.filter.part);
        let mut after = match self.path.last().filter(|_| index > 0) {
            Some(earlier) => earlier.after.clone(),
            None => {
                Standing { shape: bin.shape.clone(), spare: bin.spare.cloned(), used: self.used().clone() }
            }
        };
        let spread = cell.counters.iter().map(|counter| {
            self.space.counters[*counter].room - self.counted.get(counter).copied().unwrap_or(0)
        });
        let most = spread.fold(most.min(cell.room).min(self.left[index]), u32::min);
        let most =
            after.spare.iter().chain([&after.shape]).map(|shape| part.fits(shape)).fold(most, u32::min);
        let (mut slots, before) = (0, after.used.clone());
        while slots < most
            && let Some(cost) = part.cost_on(&after.shape, slots + 1)
            && let Ok(used) = check::queue_admits_cost(context.queue, &before, &cost)
        {
            (slots, after.used) = (slots + 1, used);
        }
        if slots > 0 {
            let placed =
                |shape: &EquivalenceClass| part.placed_on(shape, slots).expect("the slots were counted");
            (after.shape, after.spare) = (placed(&after.shape), after.spare.as_ref().map(placed));
            self.left[index] -= slots;
            cell.counters.iter().for_each(|counter| *self.counted.entry(*counter).or_default() += slots);
        }
        self.path.push(Choice { slots, after });
    }

    /// Lowers the last choice that can be lowered; false if there is none.
    fn turn_back(&mut self) -> bool {
        while let Some(Choice { slots, .. }) = self.path.pop() {
            let (bin, part) = self.position();
            self.left[part] += slots;
            for counter in &self.space.bins[bin].cells[part].counters {
                self.counted.entry(*counter).and_modify(|counted| *counted -= slots);
            }
            self.counted.retain(|_, counted| *counted > 0);
            if slots > 0 && !(part + 1 == self.contexts.len() && self.space.last_part_fills) {
                self.choose(slots - 1);
                return true;
            }
            if part == 0 {
                self.failed.insert(self.subproblem());
            }
        }
        false
    }

    fn placements(&self) -> Vec<Vec<Placement>> {
        let mut placed = vec![Vec::new(); self.contexts.len()];
        for (bin, choices) in self.space.bins.iter().zip(self.path.chunks(self.contexts.len())) {
            for (placements, choice) in placed.iter_mut().zip(choices) {
                placements.extend((0..choice.slots).map(|_| bin.member.clone()));
            }
        }
        placed
    }
}
