//! Counting slots of a TaskManager for answers.
//!
//! What it promises: held plus free is the total, and the overview is their sum. Where slots are cut from a total, what is free is counted in default
//! slots. What it must not do: decide placements; these figures are for people.

use crate::domain::TaskManager;
use crate::domain::check::Room;

/// Slots of one TaskManager.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct SlotCounts {
    pub(super) total: u64,
    pub(super) free: u64,
}

/// The slots of `task_manager`; none of a lost one is free.
pub(super) fn count(task_manager: &TaskManager) -> SlotCounts {
    let held = u64::try_from(task_manager.slots.len()).unwrap_or(u64::MAX);
    let free = u64::from(Room::of(task_manager).slots_possible(None));
    SlotCounts { total: held + free, free: if task_manager.is_lost() { 0 } else { free } }
}
