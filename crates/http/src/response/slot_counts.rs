//! Slot counts of a TaskManager, for display only.
//!
//! Held plus free equals the total, and the overview sums these counts. For a dynamic offer, free capacity is
//! counted in default slots.

use slotkeeper_state::TaskManager;
use slotkeeper_state::check::Room;

/// Slots of one TaskManager.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct SlotCounts {
    pub(crate) total: u64,
    pub(crate) free: u64,
}

/// The slots of `task_manager`; none of a lost one is free.
pub(crate) fn count(task_manager: &TaskManager) -> SlotCounts {
    let held = u64::from(task_manager.slots_used());
    let free = u64::from(Room::for_task_manager(task_manager).slots_possible(None));
    SlotCounts { total: held + free, free: if task_manager.is_lost() { 0 } else { free } }
}

#[cfg(test)]
mod tests {
    use slotkeeper_state::{Condition, Offer, ResourceProfile};

    use super::*;

    /// Free slots of a dynamic TaskManager, by its CPU and managed memory.
    fn free_slots(free: (u64, u64), default_slot: (u64, u64)) -> u64 {
        let profile =
            |(cpu_millis, managed_bytes)| ResourceProfile::from_plain([cpu_millis, 0, 0, managed_bytes, 0]);
        let task_manager = TaskManager {
            session: "session".parse().unwrap(),
            epoch: Default::default(),
            address: "localhost:1".into(),
            offer: Offer::Dynamic { total: profile((4000, 10)), slot_profile: profile(default_slot) },
            labels: Default::default(),
            condition: Condition::Active,
            returns_as: None,
            generation: Default::default(),
            slots: Default::default(),
            free: profile(free),
            registered_at: Default::default(),
            registered_in: Default::default(),
            status: Default::default(),
            launcher_rules: None,
            machine_health: None,
        };
        count(&task_manager).free
    }

    #[test]
    fn the_scarcest_amount_decides_how_often_a_slot_fits() {
        assert_eq!(free_slots((4000, 10), (1000, 5)), 2);
        assert_eq!(free_slots((999, 10), (1000, 0)), 0);
    }

    #[test]
    fn a_slot_that_costs_nothing_fits_until_all_is_given_away() {
        assert_eq!(
            free_slots((999, 10), (0, 0)),
            u64::from(slotkeeper_state::limits::SLOTS_PER_TASK_MANAGER_MAX)
        );
        assert_eq!(free_slots((0, 0), (0, 0)), 0);
    }
}
