//! Requirements as answers show them.

use slotkeeper_state::{RefusalCount, Requirement, RequirementState};

use crate::capacity::resources::Profile;
use crate::framework::allocations::Preference;
use crate::framework::requirements::{Migrate, MoveStatus, RequirementStatus};
use crate::units::DurationText;

pub fn status(
    requirement: &Requirement,
    (granted, pending): (u32, u32),
    reasons: &[RefusalCount],
) -> RequirementStatus {
    let slotkeeper_state::Preference { task_managers, labels } = requirement.rules.prefer.clone();
    RequirementStatus {
        launch: super::launch(requirement.work.as_deref()),
        devices: super::device_request(requirement.work.as_deref()),
        exclusive: requirement.work.as_ref().is_some_and(|work| work.exclusive),
        on_disconnect: super::on_disconnect(requirement.work.as_deref()),
        max_duration: requirement
            .work
            .as_ref()
            .and_then(|work| work.max_duration_ms)
            .map(|ms| DurationText { ms }),
        migrate: requirement.work.as_ref().and_then(|work| work.migrate).map(|terms| Migrate {
            max_parallel: terms.max_parallel,
            ready_after: DurationText { ms: terms.ready_after_ms },
        }),
        moves: Vec::new(),
        cause: None,
        detail: None,
        name: requirement.name.clone(),
        profile: requirement.profile.as_ref().map(Profile::from),
        min: requirement.min,
        desired: requirement.desired,
        granted,
        pending,
        reasons: super::reasons(reasons),
        constraints: requirement.rules.constraints.iter().map(super::constraint).collect(),
        prefer: Some(Preference { task_managers, labels }).filter(|prefer| *prefer != Preference::default()),
        strategy: requirement.rules.strategy.clone(),
    }
}

pub fn moves(line: &RequirementState) -> Vec<MoveStatus> {
    let moves = line.moves.under_way.iter().map(|moving| MoveStatus {
        allocation_id: moving.old,
        replacement_id: moving.replacement,
        halted: moving.has_failed,
    });
    moves.collect()
}
