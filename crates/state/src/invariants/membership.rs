//! Invariants on referential integrity. Every reference is checked in both directions.

use std::collections::BTreeMap;

use super::{Checked, Finding, require};
use crate::EndReason;
use crate::codec::FeatureLevel;
use crate::collections::cow_set::CowSet;
use crate::indexes::Indexes;
use crate::task_manager::Condition;

pub(super) fn one_allocation_per_slot(state: &Checked<'_>) -> Finding {
    let mut slots = 0;
    for (id, task_manager) in state.each(&state.task_managers) {
        slots += task_manager.slots.len();
        for (index, allocation) in task_manager.slots.iter() {
            let held = state.allocations.get(&allocation);
            require(held.is_some_and(|held| held.task_manager == *id && held.slot_index == index), || {
                format!("slot {index} of {id} names allocation {allocation}, which does not name it")
            })?;
        }
    }
    require(slots == state.allocations.len(), || {
        format!("{slots} slots are held, but {} allocations live", state.allocations.len())
    })
}

pub(super) fn no_orphans(state: &Checked<'_>) -> Finding {
    let mut task_managers = state.task_managers.finder();
    for (id, allocation) in state.each(&state.allocations) {
        let job = state.jobs.get(&allocation.job);
        require(job.is_some_and(|job| job.allocations.contains(id)), || {
            format!("allocation {id} is not listed by its job {}", allocation.job)
        })?;
        require(task_managers.find(&allocation.task_manager).is_some(), || {
            format!("allocation {id} is on the unknown TaskManager {}", allocation.task_manager)
        })?;
    }
    let listed: usize = state.jobs.values().map(|job| job.allocations.len()).sum();
    require(listed == state.allocations.len(), || {
        format!("jobs list {listed} allocations, but {} live", state.allocations.len())
    })
}

pub(super) fn nothing_on_the_lost(state: &Checked<'_>) -> Finding {
    for (id, task_manager) in state.each(&state.task_managers) {
        for held in task_manager.slots.allocations() {
            let is_unreachable =
                state.allocations.get(held).is_some_and(|held| held.unreachable_until().is_some());
            require(is_unreachable == task_manager.is_lost(), || {
                format!(
                    "{id} is {:?}, and allocation {held} is unreachable: {is_unreachable}",
                    task_manager.condition
                )
            })?;
        }
    }
    Ok(())
}

pub(super) fn only_sole_copies_linger(state: &Checked<'_>) -> Finding {
    for (id, allocation) in state.each(&state.allocations) {
        let is_stopped_with_gang = allocation.unreachable_until().is_none()
            && allocation
                .stopping()
                .is_some_and(|stopping| matches!(stopping.reason, EndReason::GangStopped(_)));
        let may_linger = allocation.sole_copy_kept_for_ms().is_some() || is_stopped_with_gang;
        require(allocation.lingering.is_none() || may_linger, || {
            format!("allocation {id} waits for work that may be replaced at once")
        })?;
    }
    Ok(())
}

pub(super) fn finished_jobs_hold_nothing(state: &Checked<'_>) -> Finding {
    for (id, job) in state.each(&state.jobs).filter(|(_, job)| !job.is_registered()) {
        let is_empty = job.allocations.is_empty() && job.requirements.is_empty();
        require(is_empty, || format!("job {id} is finished and holds slots or requirements"))?;
    }
    Ok(())
}

pub(super) fn indexes_equal_a_rebuild(state: &Checked<'_>) -> Finding {
    let rebuilt = Indexes::rebuilt_yielding(state, state.rest);
    if state.indexes == rebuilt {
        return Ok(());
    }
    let parts = [
        ("capacity", state.indexes.capacity == rebuilt.capacity),
        ("pending", state.indexes.pending == rebuilt.pending),
        ("unconfirmed", state.indexes.unconfirmed == rebuilt.unconfirmed),
        ("drains", state.indexes.drains == rebuilt.drains),
        ("lost", state.indexes.lost == rebuilt.lost),
        ("finished", state.indexes.finished == rebuilt.finished),
        ("ended_by_id", state.indexes.ended_by_id == rebuilt.ended_by_id),
        ("deadlines", state.indexes.deadlines == rebuilt.deadlines),
        ("revoked", state.indexes.revoked == rebuilt.revoked),
        ("flapping", state.indexes.flapping == rebuilt.flapping),
        ("queue_loads", state.indexes.queue_loads == rebuilt.queue_loads),
        ("ended_runs", state.indexes.ended_runs == rebuilt.ended_runs),
        ("stuck_slots", state.indexes.stuck_slots == rebuilt.stuck_slots),
        ("lenders", state.indexes.lenders == rebuilt.lenders),
        ("has_queue_limits", state.indexes.has_queue_limits == rebuilt.has_queue_limits),
    ];
    let different: Vec<_> = parts.iter().filter(|(_, equal)| !equal).map(|(name, _)| *name).collect();
    Err(format!("these differ from a rebuild: {}", different.join(", ")))
}

pub(super) fn lines_hold_what_names_them(state: &Checked<'_>) -> Finding {
    let mut named = BTreeMap::<_, CowSet<_>>::new();
    for (id, allocation) in state.each(&state.allocations) {
        if let Some(requirement) = &allocation.requirement {
            named.entry((&allocation.job, requirement)).or_default().insert(*id);
        }
    }
    for (id, job) in state.each(&state.jobs) {
        for (name, line) in &job.requirements {
            let held = named.remove(&(id, name)).unwrap_or_default();
            require(held == line.granted, || {
                format!("requirement {name} of {id} lists the wrong allocations")
            })?;
            let (granted, most) = (
                held.len(),
                usize::try_from(line.requirement.desired).expect("32 bits fit") + line.moves.under_way.len(),
            );
            require(granted <= most, || format!("requirement {name} of {id} holds {granted}"))?;
        }
    }
    let left = named.first_key_value();
    require(left.is_none(), || format!("allocations name requirements that do not exist: {left:?}"))
}

pub(super) fn drains_end(state: &Checked<'_>) -> Finding {
    for (id, task_manager) in state.each(&state.task_managers) {
        let holds = match task_manager.condition {
            Condition::Draining { .. } => task_manager.slots_used() > 0 || task_manager.status.reports_held,
            Condition::Drained => task_manager.slots_used() == 0,
            _ => true,
        };
        require(holds, || {
            format!("{id} is {:?} and holds {} slots", task_manager.condition, task_manager.slots.len())
        })?;
        let returns_as = task_manager.returns_as;
        let is_remembered = matches!(returns_as, None | Some(Condition::Cordoned | Condition::Drained));
        require(is_remembered && (returns_as.is_none() || task_manager.is_lost()), || {
            format!("{id} is {:?} and would return as {returns_as:?}", task_manager.condition)
        })?;
    }
    Ok(())
}

pub(super) fn kept_cordons_are_of_absent_task_managers(state: &Checked<'_>) -> Finding {
    for (id, kept) in state.each(state.kept_cordons().by_id()) {
        require(state.feature_level() >= FeatureLevel::TWO, || format!("level 1 keeps a cordon of {id}"))?;
        require(state.task_managers.get(id).is_none(), || {
            format!("{id} is registered and has a kept cordon")
        })?;
        let is_cordon = matches!(kept.condition, Condition::Cordoned | Condition::Drained);
        require(is_cordon, || format!("{id} is to return as {:?}", kept.condition))?;
    }
    require(state.kept_cordons().is_consistent(), || "the two orders of the kept cordons differ".to_owned())
}

pub(super) fn moves_name_own_slots(state: &Checked<'_>) -> Finding {
    for (id, job) in state.each(&state.jobs) {
        for (name, line) in &job.requirements {
            let moves = &line.moves.under_way;
            let replacements = || moves.iter().filter_map(|moving| moving.replacement);
            let mut named = std::collections::BTreeSet::new();
            let holds = replacements()
                .chain(line.moves.planned.keys().copied())
                .all(|slot| line.granted.contains(&slot))
                && moves.iter().all(|moving| {
                    moving.is_stopping
                        || line.granted.contains(&moving.old)
                        || line.awaits_good_version(moving)
                })
                && moves.iter().map(|moving| moving.old).chain(replacements()).all(|slot| named.insert(slot));
            require(holds, || format!("requirement {name} of {id} has the moves {:?}", line.moves))?;
        }
    }
    Ok(())
}
