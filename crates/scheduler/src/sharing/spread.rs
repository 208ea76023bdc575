//! The replicas of a service prefer different machines.

use std::collections::{BTreeMap, BTreeSet};

use crate::blocklist::Reserved;
use slotkeeper_state::{RequirementState, State, TaskManagerId};

/// The machines that the next replica should avoid, for one try after the other: first all that have a
/// replica, and at last only those with the most. Replicas that are being replaced do not count.
pub(super) fn crowded_hosts<'a>(
    state: &'a State,
    line: &RequirementState,
) -> impl Iterator<Item = Reserved> + use<'a> {
    let is_replaced = |id| line.is_outdated(id) || line.moves.under_way.iter().any(|moving| moving.old == id);
    let staying = line.granted.iter().filter(|id| !is_replaced(**id));

    let mut counts = BTreeMap::<&TaskManagerId, u32>::new();
    for slot in staying.filter_map(|id| state.allocations().get(id)) {
        *counts.entry(&slot.task_manager).or_default() += 1;
    }

    let thresholds: BTreeSet<u32> = counts.values().copied().collect();
    thresholds.into_iter().map(move |least| {
        counts.iter().filter(|(_, count)| **count >= least).map(|(id, _)| ((*id).clone(), None)).collect()
    })
}
