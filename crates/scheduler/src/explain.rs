//! Refusal explanation: counts the TaskManagers by the reason why they cannot take another slot.
//!
//! - Each TaskManager is counted once, under the first reason that applies: lost, not accepting, a
//!   constraint, too small, no free slot, not enough free, spread, start failures, queue, not enough in
//!   total.
//! - The cost depends on the number of groups (and of label sets, if the request uses labels), not on the
//!   number of TaskManagers.

use std::collections::BTreeMap;

use slotkeeper_state::capacity::{Availability, EquivalenceClass, Groups, IndexEntry};
use slotkeeper_state::{Labels, RefusalCount, RefusalReason, TaskManagerId};

use crate::context::PlacementContext;

/// Counts the reasons why no further slot can be placed.
///
/// `is_given_up`: the slots it placed will not be granted, because all were asked for and some are missing.
pub(crate) fn reasons(context: &PlacementContext<'_>, is_given_up: bool) -> Vec<RefusalCount> {
    let mut tally = Tally::default();
    let not_accepting = [Availability::Cordoned, Availability::Draining, Availability::Drained];
    tally.add(RefusalReason::Lost, context.capacity.totals(Availability::Lost).task_managers);
    tally.add(RefusalReason::Unhealthy, context.capacity.totals(Availability::Unhealthy).task_managers);
    for standing in not_accepting {
        tally.add(RefusalReason::NotAccepting, context.capacity.totals(standing).task_managers);
    }
    if let Some(summary) = context.filter.part.summary {
        summary.iter().for_each(|each| tally.add(of_group(context, each.shape, each.labels), each.count));
    } else {
        count_groups(context, context.capacity.open(), &mut tally);
        count_groups(context, context.capacity.full(), &mut tally);
    }
    // The groups reflect the state. Correct the counts for TaskManagers that are named or that got slots.
    let taken = context.taken();
    for (id, entry) in individuals(context) {
        let in_group = of_group(context, &entry.shape, &entry.labels);
        tally.move_one(in_group, of_task_manager(context, (id, entry), taken.get(id), is_given_up));
    }
    tally.counts()
}

/// Accepting TaskManagers that can not be judged by their group.
fn individuals<'t>(
    context: &'t PlacementContext<'_>,
) -> impl Iterator<Item = (&'t TaskManagerId, &'t IndexEntry)> {
    let touched = || context.touched.iter().map(|touched| &touched.task_manager);
    let named = context.filter.only();
    let named = named.filter(|id| !touched().any(|touched| touched == *id) && !context.avoided.contains(id));
    let ids = touched().filter(|id| !context.avoided.contains(id)).chain(named).chain(context.avoided.iter());
    ids.filter_map(|id| Some((id, context.capacity.seat(id)?)))
        .filter(|(_, entry)| entry.standing == Availability::Active)
}

fn count_groups(context: &PlacementContext<'_>, groups: &Groups, tally: &mut Tally) {
    let is_by_labels = context.filter.asks_for_labels();
    for (shape, group) in groups.iter() {
        if is_by_labels {
            for (labels, ids) in group.by_labels() {
                let count = u32::try_from(ids.len()).unwrap_or(u32::MAX);
                tally.add(of_group(context, shape, labels), count);
            }
        } else if let Some((labels, _)) = group.by_labels().next() {
            tally.add(of_group(context, shape, labels), group.len());
        }
    }
}

/// The reason of TaskManagers that got nothing and that no constraint names.
fn of_group(context: &PlacementContext<'_>, shape: &EquivalenceClass, labels: &Labels) -> RefusalReason {
    if context.filter.only().is_some() || !context.filter.labels_hold(labels) {
        return RefusalReason::Constraint;
    }
    context.refusal(shape, labels).unwrap_or(RefusalReason::NotEnoughInAll)
}

/// The reason of one TaskManager; `taken` is what it looks like with the slots that it got.
fn of_task_manager(
    context: &PlacementContext<'_>,
    (id, entry): (&TaskManagerId, &IndexEntry),
    taken: Option<&EquivalenceClass>,
    is_given_up: bool,
) -> RefusalReason {
    if !context.filter.holds(id, &entry.labels) {
        return RefusalReason::Constraint;
    }
    let reason = context.refusal(taken.unwrap_or(&entry.shape), &entry.labels);
    match reason.unwrap_or(RefusalReason::NotEnoughInAll) {
        // It refuses because of slots that it will not hold after all.
        RefusalReason::NoFreeSlot | RefusalReason::NotEnoughFree | RefusalReason::Spread
            if taken.is_some() && is_given_up =>
        {
            RefusalReason::NotEnoughInAll
        }
        RefusalReason::QueueMaximum | RefusalReason::QueueStopped | RefusalReason::NotEnoughInAll
            if context.avoided.is_blocked(id) =>
        {
            RefusalReason::StartFailures
        }
        RefusalReason::NotEnoughInAll if context.avoided.contains(id) => RefusalReason::Reserved,
        reason => reason,
    }
}

/// Counts by reason.
#[derive(Default)]
struct Tally(BTreeMap<RefusalReason, u32>);

impl Tally {
    fn add(&mut self, reason: RefusalReason, count: u32) {
        let entry = self.0.entry(reason).or_insert(0);
        *entry = entry.saturating_add(count);
    }

    fn move_one(&mut self, from: RefusalReason, to: RefusalReason) {
        if let Some(count) = self.0.get_mut(&from) {
            *count = count.saturating_sub(1);
        }
        self.add(to, 1);
    }

    fn counts(self) -> Vec<RefusalCount> {
        let counted = self.0.into_iter().filter(|(_, count)| *count > 0);
        counted.map(|(reason, task_managers)| RefusalCount { reason, task_managers }).collect()
    }
}
