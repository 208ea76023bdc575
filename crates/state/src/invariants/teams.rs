//! Invariants on the limits of queues, schedules, notifications and single sign-on.

use std::collections::BTreeSet;

use super::{Checked, Finding, require};
use crate::notifications::{DETAIL_BYTES_MAX, NOTIFICATIONS_MAX};
use crate::schedules::{RUNS_KEPT, SCHEDULES_MAX, SPANS_MAX};
use crate::{FeatureLevel, State};

pub(super) fn queue_limits_are_valid(state: &Checked<'_>) -> Finding {
    for (name, queue) in state.each(&state.queues) {
        require(queue.limits.check(name).is_ok(), || format!("queue {name} has invalid limits"))?;
    }
    Ok(())
}

pub(super) fn schedules_serve_each_date_once(state: &Checked<'_>) -> Finding {
    require(state.schedules().len() <= SCHEDULES_MAX, || "there are too many schedules".to_owned())?;
    for (name, schedule) in state.each(state.schedules()) {
        let has_queues = schedule.spec.jobs().all(|job| state.queues.contains_key(&job.queue));
        require(has_queues, || format!("schedule {name} has no queue"))?;
        require(schedule.served_span(schedule.next_ms).is_none(), || {
            format!("schedule {name} is due at a date that it has served")
        })?;

        let is_bounded = schedule.runs.len().max(schedule.skips.len()).max(schedule.pipelines.len())
            <= RUNS_KEPT
            && schedule.served.len() <= SPANS_MAX
            && schedule.served.is_sorted_by(|earlier, later| earlier.until_ms < later.from_ms);
        require(is_bounded, || format!("the records of schedule {name} are too many, or out of order"))?;

        let is_disabled =
            schedule.spec.owner().is_some_and(|owner| owner.is_user && state.is_disabled(&owner.name));
        // From level 7 on, each run of a disabled owner is refused when it is due.
        let is_stopped = schedule.pause.is_some() || state.feature_level() >= FeatureLevel::SEVEN;
        require(!is_disabled || is_stopped, || format!("schedule {name} outlives its owner"))?;
    }
    runs_never_overlap(state)
}

/// A job of a schedule runs only while its run is the schedule's current one.
fn runs_never_overlap(state: &Checked<'_>) -> Finding {
    for (id, job) in state.each(&state.jobs) {
        let Some(batch) = job.batch.as_ref().filter(|batch| batch.ended_at.is_none()) else { continue };
        if batch.is_kept_waiting() {
            continue;
        }
        let Some(run) = &batch.controls.options.run else { continue };
        let Some((name, created_ms)) = &run.schedule else { continue };

        let schedule = state.schedules().get(name).filter(|schedule| schedule.created_ms == *created_ms);
        require(schedule.is_none_or(|schedule| schedule.current.as_ref() == Some(run)), || {
            format!("job {id} overlaps another run of schedule {name}")
        })?;
    }
    Ok(())
}

pub(super) fn notifications_never_change(previous: &State, state: &Checked<'_>) -> Finding {
    let before = previous.outbox();
    let after = state.outbox();
    require(before.last_number <= after.last_number && after.pending.len() <= NOTIFICATIONS_MAX, || {
        "the outbox is too large, or its counter fell".to_owned()
    })?;

    for (number, notification) in state.each(&after.pending) {
        let is_new = (before.last_number + 1..=after.last_number).contains(number);
        let is_bounded = notification.detail.as_ref().is_none_or(|text| text.len() <= DETAIL_BYTES_MAX);
        require((is_new || before.pending.get(number) == Some(notification)) && is_bounded, || {
            format!("notification {number} has changed, has come back or is too long")
        })?;
    }
    Ok(())
}

pub(super) fn identities_name_one_person_each(state: &Checked<'_>) -> Finding {
    let mut seen = BTreeSet::new();
    for (_, name) in state.each(&state.sso().people) {
        require(state.people().contains_key(name) && seen.insert(name), || {
            format!("{name} is unknown, or has two identities")
        })?;
    }
    Ok(())
}
