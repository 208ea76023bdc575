//! Validation of commands against `limits`.
//!
//! The API checks the same bounds. Repeating the checks here keeps the state bounded even if the API misses
//! one.

use super::Transaction;
use crate::constraint::{Constraint, Labels, PlacementRules};
use crate::devices::WHOLE_DEVICE;
use crate::job::Requirement;
use crate::limits;
use crate::outcome::Rejection;
use crate::resources::ResourceProfile;
use crate::task_manager::Offer;
use crate::{Device, DeviceDemand, WorkSpec};

/// The rejection of a malformed command.
pub(crate) fn invalid(field: &str, problem: &str) -> Rejection {
    Rejection::InvalidCommand { field: field.to_owned(), problem: problem.to_owned() }
}

/// Refuses more than `max` of what `field` holds.
pub(crate) fn check_length(field: &str, length: usize, max: usize) -> Result<(), Rejection> {
    if length <= max {
        Ok(())
    } else {
        Err(invalid(field, &format!("at most {max} are allowed, not {length}")))
    }
}

/// Refuses one more if the state holds `max` already.
pub(crate) fn check_room(what: &str, present: usize, max: usize) -> Result<(), Rejection> {
    if present < max {
        return Ok(());
    }
    let limit = u64::try_from(max).expect("a limit fits 64 bits");
    Err(Rejection::LimitReached { what: what.to_owned(), limit })
}

/// Refuses labels beyond the limits.
pub(super) fn check_labels(field: &str, labels: &Labels) -> Result<(), Rejection> {
    check_length(field, labels.len(), limits::LABELS_MAX)?;
    labels.values().try_for_each(|value| check_length(field, value.len(), limits::LABEL_VALUE_BYTES_MAX))
}

/// Refuses a profile beyond the limits.
pub(super) fn check_profile(field: &str, profile: &ResourceProfile) -> Result<(), Rejection> {
    check_length(field, profile.extended().len(), limits::EXTENDED_RESOURCES_MAX)
}

/// Refuses an offer that offers nothing, or more than can be counted.
pub(super) fn check_offer(offer: &Offer) -> Result<(), Rejection> {
    check_profile("slot_profile", offer.slot_profile())?;
    match offer {
        Offer::Static { slots, .. } => {
            if !(1..=limits::SLOTS_PER_TASK_MANAGER_MAX).contains(slots) {
                return Err(invalid("slots", &format!("1 to {}", limits::SLOTS_PER_TASK_MANAGER_MAX)));
            }
            let total =
                offer.total().ok_or_else(|| invalid("slot_profile", "all slots together exceed 64 bits"))?;
            check_profile("slot_profile", &total)
        }
        Offer::Dynamic { total, slot_profile } => {
            check_profile("total_profile", total)?;
            match slot_profile.first_exceeding(total) {
                None => Ok(()),
                Some(dimension) => {
                    Err(invalid("slot_profile", &format!("{dimension} exceeds the total profile")))
                }
            }
        }
    }
}

/// Refuses an invalid requirement.
pub(super) fn check_requirement(line: &Requirement) -> Result<(), Rejection> {
    if line.min > line.desired {
        return Err(invalid("requirements.min", "at most `desired`"));
    }
    if line.desired > limits::DESIRED_SLOTS_MAX {
        return Err(invalid("requirements.desired", &format!("at most {}", limits::DESIRED_SLOTS_MAX)));
    }
    if let Some(profile) = &line.profile {
        check_profile("requirements.profile", profile)?;
    }
    check_work(line.work.as_deref(), line.desired)?;
    if let Some(terms) = line.work.as_ref().and_then(|work| work.migrate) {
        if !(1..=limits::MOVES_PARALLEL_MAX).contains(&terms.max_parallel) {
            return Err(invalid(
                "requirements.migrate.max_parallel",
                &format!("1 to {}", limits::MOVES_PARALLEL_MAX),
            ));
        }
        if terms.ready_after_ms > 86_400_000 {
            return Err(invalid("requirements.migrate.ready_after", "at most 24h"));
        }
    }
    check_rules(&line.rules)
}

/// Refuses devices beyond the limits, and one that is there twice.
///
/// # Errors
/// `InvalidCommand`, which names `field`.
pub fn check_devices(field: &str, devices: &[Device]) -> Result<(), Rejection> {
    check_length(field, devices.len(), limits::DEVICES_MAX)?;
    let mut seen = std::collections::BTreeSet::new();
    if let Some(Device { kind, id }) = devices.iter().find(|device| !seen.insert(*device)) {
        return Err(invalid(field, &format!("the device `{id}` of the kind `{kind}` is there twice")));
    }
    check_kinds(field, &devices.iter().map(|device| &device.kind).collect())
}

fn check_kinds(field: &str, kinds: &std::collections::BTreeSet<&crate::Name>) -> Result<(), Rejection> {
    let (kinds_max, bytes_max) = (limits::DEVICE_KINDS_MAX, limits::DEVICE_KIND_BYTES_MAX);
    if kinds.len() > kinds_max || kinds.iter().any(|kind| kind.as_str().len() > bytes_max) {
        return Err(invalid(
            field,
            &format!("at most {kinds_max} kinds are allowed, each of at most {bytes_max} bytes"),
        ));
    }
    Ok(())
}

/// Refuses an amount that is neither a share of one device nor a number of whole ones.
///
/// # Errors
/// `InvalidCommand`, which names `field`.
pub fn check_demand(field: &str, demand: &DeviceDemand) -> Result<(), Rejection> {
    check_kinds(field, &demand.0.keys().collect())?;
    for (kind, millis) in &demand.0 {
        let (count, each) = DeviceDemand::split(*millis);
        let is_whole = each < WHOLE_DEVICE || count * u32::from(each) == *millis;
        if each == 0 || !is_whole || usize::try_from(count).is_ok_and(|count| count > limits::DEVICES_MAX) {
            let problem = format!(
                "it is a share of one device (0.001 to 0.999), or 1 to {} whole devices",
                limits::DEVICES_MAX
            );
            return Err(invalid(&format!("{field}.{kind}"), &problem));
        }
    }
    Ok(())
}

/// Refuses terms beyond the limits, for `slots` slots.
pub(super) fn check_work(work: Option<&WorkSpec>, slots: u32) -> Result<(), Rejection> {
    if let Some(demand) = WorkSpec::devices_of(work) {
        check_demand("devices", demand)?;
    }
    if work
        .and_then(|work| work.on_disconnect)
        .is_some_and(|terms| terms.keep_for_ms > limits::KEEP_FOR_MAX_MS)
    {
        return Err(invalid("on_disconnect.keep_for", "at most 30 days"));
    }
    let Some(launch) = work.and_then(|work| work.launch.as_ref()) else { return Ok(()) };
    check_length("launch.args", launch.args.len(), limits::LAUNCH_ITEMS_MAX)?;
    check_length("launch.env", launch.env.len(), limits::LAUNCH_ITEMS_MAX)?;
    let (bytes, each_max, total_max) =
        (launch.bytes(), limits::LAUNCH_BYTES_MAX, limits::LAUNCH_BYTES_TOTAL_MAX);
    if bytes > each_max || bytes.saturating_mul(usize::try_from(slots).unwrap_or(usize::MAX)) > total_max {
        let problem =
            format!("it has {bytes} bytes; at most {each_max} are allowed, and {total_max} over all slots");
        return Err(invalid("launch", &problem));
    }
    Ok(())
}

fn check_rules(rules: &PlacementRules) -> Result<(), Rejection> {
    check_length("constraints", rules.constraints.len(), limits::CONSTRAINTS_MAX)?;
    for constraint in &rules.constraints {
        if let Constraint::Label { values, .. } = constraint {
            check_length("constraints.values", values.len(), limits::CONSTRAINT_VALUES_MAX)?;
            values.iter().try_for_each(|value| {
                check_length("constraints.values", value.len(), limits::LABEL_VALUE_BYTES_MAX)
            })?;
        }
    }
    check_length("prefer.task_managers", rules.prefer.task_managers.len(), limits::CONSTRAINT_VALUES_MAX)?;
    check_labels("prefer.labels", &rules.prefer.labels)
}

/// The reason that an agent gave, cut to what the state keeps.
pub(super) fn cut_reason(reason: &std::sync::Arc<str>) -> std::sync::Arc<str> {
    if reason.len() <= limits::REASON_BYTES_MAX {
        return reason.clone();
    }
    let end = (0..=limits::REASON_BYTES_MAX).rev().find(|end| reason.is_char_boundary(*end));
    std::sync::Arc::from(reason.get(..end.unwrap_or(0)).unwrap_or(""))
}

impl Transaction<'_> {
    /// The number of the revision at work, as the generation of a TaskManager's slots.
    pub(super) fn generation(&self) -> crate::ids::Generation {
        crate::ids::Generation(self.revision.0)
    }
}
