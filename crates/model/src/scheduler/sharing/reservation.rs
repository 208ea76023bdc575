//! Reservations: what blocked demand keeps from the demand behind it, so that it does not starve.
//!
//! A reservation is computed from the state whenever capacity that it could use is freed. It is not
//! replicated.
//!
//! - If allocations with known ends will make room, it holds the TaskManagers of that plan, and the start is
//!   known. Work that ends before the start may use them (EASY backfilling), and so may any work that fits
//!   beside the plan.
//! - Otherwise it holds what is free for the demand now, and the least loaded TaskManagers for the remaining
//!   slots.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use super::affinity::Affinity;
use super::demand::Ticket;
use crate::domain::{AllocationMode, LogicalTime, Placement, QueueName, Resource, TaskManagerId, Usage};
use crate::scheduler::blocklist::{Reserved, spare_of};
use crate::scheduler::exact::Placed;
use crate::scheduler::filter::Part;
use crate::scheduler::placer::{Placer, assume_placed, by_task_manager};
use crate::scheduler::planner::Explains;

/// Allocations with known ends that one reservation looks at.
const ENDS_MAX: usize = 20_000;

#[derive(Debug, Clone)]
pub(super) struct Reservation {
    pub(super) holder: Ticket,
    pub(super) scope: Scope,
    pub(super) queue: QueueName,
    /// Whether it binds demand that is ahead in the order too.
    pub(super) is_claim: bool,
    /// When the holder can start, if that is known.
    pub(super) start: Option<LogicalTime>,
    pub(super) reserved: Reserved,
}

/// What a reservation is for.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Scope {
    /// TaskManagers of one affinity. Each has one holder, so that demand for GPUs does not delay a gang that
    /// needs none.
    Fleet(Arc<Affinity>),
    /// What a queue's limit leaves of one resource; with `None`, what lending limits leave of the fleet.
    Quota(Option<QueueName>, Resource),
    /// Slots that the holder is about to get, and their quota. It binds without a delay.
    Slots(Usage),
}

/// Reserves exactly the slots of `placed`, and returns their cost too.
pub(super) fn reserve_slots(placer: &Placer<'_>, parts: &[Part<'_>], placed: &Placed) -> (Reserved, Usage) {
    let mut reserved = Reserved::new();
    let mut cost = Usage::default();
    for (index, placements) in placed {
        for (id, slots) in by_task_manager(placements) {
            let spare = reserved.get(id).or_else(|| spare_of(placer.reserved, id)).map(Option::as_ref);
            let Some(shape) = spare.unwrap_or_else(|| placer.capacity.seat(id).map(|entry| &*entry.shape))
            else {
                continue;
            };
            cost =
                parts[*index].cost_on(shape, slots).and_then(|more| cost.checked_add(&more)).unwrap_or(cost);
            reserved.insert(id.clone(), parts[*index].placed_on(shape, slots));
        }
    }
    (reserved, cost)
}

/// The TaskManagers to reserve for `parts`, and the start if it is known. `placer` has no quota.
pub(super) fn reserve(placer: &Placer<'_>, parts: &[Part<'_>]) -> (Reserved, Option<LogicalTime>) {
    match by_known_ends(placer, parts) {
        Some((reserved, start)) => (reserved, Some(start)),
        None => (nearest_to_fit(placer, parts), None),
    }
}

fn by_known_ends(placer: &Placer<'_>, parts: &[Part<'_>]) -> Option<(Reserved, LogicalTime)> {
    let state = placer.state;
    let mut capacity = Cow::Borrowed(placer.capacity);
    let mut freed: BTreeSet<&TaskManagerId> = BTreeSet::new();
    let ends = state.indexes().deadlines().iter().take(ENDS_MAX);
    // The room of a victim goes to its asker.
    let ends = ends.filter_map(|(at, id)| Some((*at, state.allocations().get(id)?)));
    let mut ends = ends.filter(|(_, slot)| slot.revocation.is_none()).peekable();
    let start = loop {
        let (at, first) = ends.next()?;
        let mut ended = vec![first];
        while let Some((_, next)) =
            ends.next_if(|(then, next)| *then == at && next.task_manager == first.task_manager)
        {
            ended.push(next);
        }
        capacity.to_mut().assume(&first.task_manager, |shape| {
            ended.iter().fold(shape.clone(), |shape, allocation| shape.without(allocation))
        });
        freed.insert(&first.task_manager);
        if ends.peek().is_none_or(|(then, _)| *then > at)
            && (Placer { capacity: &capacity, ..*placer }).fits(parts)
        {
            break at;
        }
    };
    // What is free now stays usable if the plan takes what is freed later.
    let prefer_freed = |part: &Part<'_>| {
        let mut rules = part.rules.clone();
        rules.prefer.task_managers = freed.iter().map(|id| (*id).clone()).collect();
        rules
    };
    let rules: Vec<_> = parts.iter().map(prefer_freed).collect();
    let preferring: Vec<_> = parts.iter().zip(&rules).map(|(part, rules)| Part { rules, ..*part }).collect();
    let future = Placer { capacity: &capacity, ..*placer };
    let placed = future.place_all(&preferring).or_else(|| future.place_all(parts))?;
    placed
        .iter()
        .for_each(|(index, placements)| assume_placed(capacity.to_mut(), &parts[*index], placements));
    let spare = |placement: &Placement| {
        let id = &placement.task_manager;
        (id.clone(), capacity.seat(id).map(|entry| (*entry.shape).clone()))
    };
    Some((
        placed
            .iter()
            .flat_map(|(_, placements)| placements.chunk_by(|left, right| left == right))
            .map(|run| spare(&run[0]))
            .collect(),
        start,
    ))
}

fn nearest_to_fit(placer: &Placer<'_>, parts: &[Part<'_>]) -> Reserved {
    let mut reserved = Reserved::new();
    if placer.capacity.open().is_empty() {
        return reserved;
    }
    let mut capacity = Cow::Borrowed(placer.capacity);
    for part in parts {
        let plan = Placer { capacity: &capacity, ..*placer }.plan(
            *part,
            AllocationMode::BestEffort,
            Explains::Nothing,
        );
        if !plan.placements.is_empty() {
            assume_placed(capacity.to_mut(), part, &plan.placements);
        }
        for Placement { task_manager: id, .. } in plan.placements {
            let spare = capacity.seat(&id).map(|entry| (*entry.shape).clone());
            if reserved.get(&id) != Some(&None) {
                reserved.insert(id, spare);
            }
        }
        let context = placer.context(*part);
        let mut missing = plan.missing;
        'groups: for (shape, group) in capacity.open().iter() {
            let gain = part.fits(&shape.emptied()).saturating_sub(part.fits(shape));
            for (labels, members) in
                group.by_labels().filter(|(labels, _)| gain > 0 && context.filter.admits_labels(labels))
            {
                let usable =
                    |id: &&TaskManagerId| context.filter.holds(id, labels) && !context.avoided.contains(id);
                for id in members.keys().map(|member| &member.task_manager).filter(usable) {
                    if missing == 0 {
                        break 'groups;
                    }
                    reserved.insert(id.clone(), None);
                    missing = missing.saturating_sub(gain);
                }
            }
        }
    }
    reserved
}
