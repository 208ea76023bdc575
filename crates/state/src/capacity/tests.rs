//! Tests of the capacity index against a rebuild, and of its change history.

use std::collections::BTreeMap;
use std::sync::Arc;

use proptest::prelude::*;
use slotkeeper_testkit::counts::count_from;

use super::*;
use crate::ids::{AllocationId, Epoch, Generation, LogicalTime, Name, Revision, TaskManagerSession};

fn cpu(cpu_millis: u64) -> ResourceProfile {
    let mut profile = ResourceProfile::default();
    profile.cpu_millis = cpu_millis;
    profile
}

fn id(number: u8) -> TaskManagerId {
    TaskManagerId::new(&format!("tm-{number}")).unwrap()
}

/// A TaskManager in one of many situations, few enough that groups are shared.
fn task_manager(kind: u8, slots: u32, zone: u8, condition: u8) -> TaskManager {
    let offer = match kind {
        0 => Offer::Static { slots: 4, slot_profile: cpu(0) },
        1 => Offer::Static { slots: 4, slot_profile: cpu(500) },
        _ => Offer::Dynamic { total: cpu(2000), slot_profile: cpu(500) },
    };
    let taken = if kind == 2 { cpu(500) } else { offer.slot_profile().clone() };
    let free = offer.total().unwrap().checked_sub(&taken.checked_mul(u64::from(slots)).unwrap()).unwrap();
    TaskManager {
        session: TaskManagerSession::new("session").unwrap(),
        epoch: Epoch(1),
        address: Arc::from("localhost:1"),
        offer,
        labels: BTreeMap::from([(Name::new("zone").unwrap(), zone.to_string())]),
        condition: match condition {
            0 => Condition::Cordoned,
            1 => Condition::Lost { since: LogicalTime(1) },
            _ => Condition::Active,
        },
        returns_as: None,
        generation: Generation(1),
        slots: (0..slots).map(|index| (index, AllocationId(uuid::Uuid::nil()))).collect(),
        free,
        registered_at: LogicalTime(1),
        registered_in: Revision(1),
        status: Default::default(),
        launcher_rules: None,
        machine_health: None,
    }
}

fn rebuilt(task_managers: &BTreeMap<TaskManagerId, TaskManager>) -> Capacity {
    let mut capacity = Capacity::default();
    for (id, task_manager) in task_managers.iter().rev() {
        capacity.insert(id, task_manager);
    }
    capacity
}

type Step = (u8, Option<(u8, u32, u8, u8)>);

fn steps() -> impl Strategy<Value = Vec<Step>> {
    prop::collection::vec(
        (0_u8..20, prop::option::weighted(0.8, (0_u8..3, 0_u32..=4, 0_u8..2, 0_u8..5))),
        1..80,
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(count_from("PROPTEST_CASES", 32, 256)))]

    #[test]
    fn the_index_equals_a_rebuild_after_any_changes(steps in steps()) {
        let (mut capacity, mut task_managers) = (Capacity::default(), BTreeMap::new());
        for (number, step) in steps {
            match step {
                None => {
                    capacity.remove(&id(number));
                    task_managers.remove(&id(number));
                }
                Some((kind, slots, zone, condition)) => {
                    let task_manager = task_manager(kind, slots, zone, condition);
                    capacity.update(&id(number), &task_manager);
                    task_managers.insert(id(number), task_manager);
                }
            }
            prop_assert_eq!(&capacity, &rebuilt(&task_managers));
        }
        prop_assert_eq!(u64::from(capacity.task_managers()), u64::try_from(task_managers.len()).unwrap());
    }

    #[test]
    fn the_index_equals_a_rebuild_after_many_have_moved_together(
        fleet in prop::collection::vec((1_u8..3, 0_u8..2, 1_u8..4, 2_u32..=4, 2_u32..=4, 0_u64..2), 1..60),
    ) {
        let (mut before, mut after) = (BTreeMap::new(), BTreeMap::new());
        for (number, (kind, zone, condition, slots_before, slots, spared)) in (10..).zip(fleet) {
            let mut moved = task_manager(kind, slots, zone, condition);
            moved.free.cpu_millis += if kind == 2 { spared } else { 0 };
            before.insert(id(number), task_manager(kind, slots_before, zone, condition));
            after.insert(id(number), moved);
        }
        let (mut capacity, mut singly) = (rebuilt(&before), rebuilt(&before));
        let mut reseating = capacity.reseating();
        for (id, task_manager) in &after {
            reseating.update(id, task_manager);
            singly.insert(id, task_manager);
        }
        reseating.finish();
        prop_assert_eq!(&capacity, &rebuilt(&after));
        prop_assert_eq!(&capacity, &singly);
    }
}

#[test]
fn the_walk_goes_from_the_least_to_the_most_loaded_and_leaves_out_who_has_no_free_slot() {
    let mut capacity = Capacity::default();
    for (number, slots) in [(1, 4), (2, 3), (3, 0), (4, 1), (5, 0)] {
        capacity.insert(&id(number), &task_manager(1, slots, 0, 9));
    }
    let loads: Vec<u32> = capacity.open().iter().map(|(shape, _)| shape.load().0).collect();
    assert_eq!(loads, [0, 250_000, 750_000]);
    let members: Vec<u32> = capacity.open().iter().map(|(_, group)| group.len()).collect();
    assert_eq!(members, [2, 1, 1]);
    assert_eq!(
        capacity.totals(Availability::Active),
        Totals { task_managers: 5, slots_total: 20, slots_free: 12, slots_unavailable: 0 }
    );
}
