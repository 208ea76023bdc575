//! Planner for one request: places as many slots as its mode allows and explains any shortfall.
//!
//! - Decisions, refusals and dry runs share this code.
//! - `AllOrNothing` yields every slot or none.
//! - A request is refused without a placement attempt if counting shows that it cannot fit.
//! - Where early choices can cost later slots, an exact search follows a greedy pass that falls short.

use crate::blocklist::Blocklist;
use crate::context::PlacementContext;
use crate::exact::{self, Found};
use crate::explain;
use crate::filter::{Filter, Part};
use crate::registry::Registry;
use crate::request::Plan;
use crate::strategy::{Strategy, View};
use slotkeeper_state::{AllocationMode, JobId, RefusalCount, RequirementName, State};

/// Whether a plan says why slots are missing. That requires a check of every kind of TaskManager.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Explains {
    /// No explanation, because the request goes on waiting.
    Nothing,
    /// The plan explains a refusal.
    Refusals,
}

/// Places slots until all are placed or no further one fits.
pub(crate) fn plan(
    mut context: PlacementContext<'_>,
    strategy: &dyn Strategy,
    (slots, mode): (u32, AllocationMode),
    explains: Explains,
) -> Plan {
    // Counting is cheaper than placing, and rules out many requests.
    let is_gang = mode == AllocationMode::AllOrNothing;
    let cannot_fit = if is_gang {
        !context.queue_admits_all(slots) || context.slots_possible(slots) < slots
    } else {
        context.filter.part.summary.is_some() && context.slots_possible(1) == 0
    };

    let may_search = !cannot_fit && place_greedily(&mut context, strategy, slots);
    let placed = u32::try_from(context.placed().len()).unwrap_or(u32::MAX);
    let missing = slots.saturating_sub(placed);
    let considered = context.capacity.task_managers();

    // An early greedy choice may have blocked a later slot, so search again from the start.
    let needs_search = may_search && missing > 0 && placed > 0 && context.choices_interact();
    let mut is_out_of_budget = false;
    if needs_search {
        let found = exact::search(&[context.restarted()]);
        is_out_of_budget = matches!(found, Found::OutOfBudget);
        if let Found::Placed(placed) = found {
            let placements = placed.into_iter().flat_map(|(_, placements)| placements).collect();
            return Plan { placements, considered, ..Plan::default() };
        }
    }

    let is_refused = is_gang && missing > 0;
    let needs_reasons = missing > 0 && explains == Explains::Refusals;
    let reasons = if needs_reasons { explain::reasons(&context, is_refused) } else { Vec::new() };

    if is_refused {
        return Plan {
            placements: Vec::new(),
            missing: slots,
            reasons,
            considered,
            is_out_of_budget,
            scores: Vec::new(),
        };
    }
    Plan {
        placements: context.into_placed(),
        missing,
        reasons,
        considered,
        is_out_of_budget,
        scores: Vec::new(),
    }
}

/// Why a requirement does not get its minimum now, or one slot more. Empty if it lacks nothing, or if there
/// is room. It needs no `Scheduler`, so a follower can answer, but it does not know the reservations.
pub fn explain_requirement(
    state: &State,
    registry: &Registry,
    blocklist: &Blocklist,
    id: &JobId,
    requirement: &RequirementName,
) -> Vec<RefusalCount> {
    let Some(job) = state.jobs().get(id) else { return Vec::new() };
    let Some(required) = job.requirements.get(requirement) else { return Vec::new() };
    let Some(quota) = state.quota_of(job) else { return Vec::new() };

    let missing = required.pending();
    let granted = required.requirement.desired.saturating_sub(missing);
    let (slots, mode) = match required.requirement.min.saturating_sub(granted) {
        0 if missing == 0 => return Vec::new(),
        0 => (1, AllocationMode::BestEffort),
        below_minimum => (below_minimum, AllocationMode::AllOrNothing),
    };

    let strategy = registry.of_queue(required.requirement.rules.strategy.as_ref(), &quota, state.settings());
    let filter = Filter::new(Part::of_requirement(state, id, required, slots), state);
    let context = PlacementContext::new(state.indexes().capacity(), filter, &quota, blocklist.of(id));
    plan(context, strategy, (slots, mode), Explains::Refusals).reasons
}

/// Places up to `slots` slots, until no TaskManager takes one. Uses the required TaskManager, or else those
/// preferred by name, then those with the most preferred labels, then the rest. Returns false if advice or
/// the strategy has left slots unplaced on purpose.
fn place_greedily(context: &mut PlacementContext<'_>, strategy: &dyn Strategy, slots: u32) -> bool {
    let mut left = slots;

    // The solver's advice replaces the strategy.
    let advice = context.filter.part.advice;
    if !advice.is_empty() {
        for group in advice.chunk_by(|first, second| first == second) {
            let advised_slots = u32::try_from(group.len()).unwrap_or(u32::MAX);
            left -= context.fill(&group[0], left.min(advised_slots));
        }
        return false;
    }

    if let Some(only) = context.filter.only() {
        context.fill(only, left);
        return true;
    }

    // TaskManagers that are preferred by name go before the choices of the strategy.
    for preferred in context.filter.part.near.iter().chain(context.filter.preferred()) {
        left -= context.fill(preferred, left);
    }

    let mut is_declined = false;
    for rank in context.filter.ranks(context.capacity) {
        if left == 0 {
            return true;
        }
        context.set_rank(rank);
        while left > 0 {
            let choice = strategy.choose(&View::new(context, left)).map(|candidate| candidate.to_place());
            let Some(place) = choice else {
                is_declined |= context.all().next().is_some();
                break;
            };
            left -= context.place(place, strategy.batch_hint(), left);
        }
    }

    // Reserved TaskManagers come last, and offer only what their reservations leave spare.
    for (id, spare) in context.avoided.reserved.iter().copied().flatten() {
        if left == 0 {
            return true;
        }
        if spare.as_ref().is_some_and(|spare| context.filter.part.fits(spare) > 0) {
            left -= context.fill(id, left);
        }
    }

    !is_declined
}
