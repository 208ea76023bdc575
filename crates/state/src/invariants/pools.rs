//! Invariants of pools and workers.

use super::{Checked, Finding, require};
use crate::pool::{POOLS_MAX, WORKERS_MAX, WorkerPhase};
use crate::{Condition, State};

pub(super) fn workers_are_consistent(state: &Checked<'_>) -> Finding {
    let pools = state.pools();
    for (id, worker) in state.each(&pools.workers) {
        require(pools.by_name.contains_key(&worker.pool), || format!("worker {id} has no pool"))?;
        require(pools.number_of(id).is_some_and(|number| number <= pools.last_worker), || {
            format!("worker {id} was never minted")
        })?;
        let can_get_slots = state
            .task_managers
            .get(id)
            .is_some_and(|known| matches!(known.condition, Condition::Active | Condition::Cordoned));
        require(worker.phase != WorkerPhase::Stopping || !can_get_slots, || {
            format!("stopping worker {id} does not drain")
        })?;
    }
    let has_room = u32::try_from(pools.workers.len()).is_ok_and(|count| count <= WORKERS_MAX);
    require(has_room && pools.by_name.len() <= POOLS_MAX, || "the pools are above their limits".to_owned())
}

pub(super) fn workers_only_move_on(previous: &State, state: &Checked<'_>) -> Finding {
    let (before, after) = (previous.pools(), state.pools());
    require(
        before.last_worker <= after.last_worker && before.mark.is_none_or(|mark| after.mark == Some(mark)),
        || "the number of the last worker fell, or the mark changed".to_owned(),
    )?;
    for (id, worker) in state.each(&after.workers) {
        let has_moved_on = match before.workers.get(id) {
            Some(known) => known.phase <= worker.phase,
            None => after.number_of(id) > Some(before.last_worker),
        };
        require(has_moved_on, || format!("worker {id} went back to an earlier phase, or returned"))?;
    }
    Ok(())
}
