//! A refusal in words, with amounts: how many slots are free, which resource is short, which constraint or
//! limit applies.

use std::fmt::Write as _;

use crate::filter::Part;
use crate::placer::Placer;
use slotkeeper_state::capacity::{Capacity, EquivalenceClass};
use slotkeeper_state::check::effective_profile;
use slotkeeper_state::devices::{DeviceDemand, DeviceRoom};
use slotkeeper_state::quota::Headroom;
use slotkeeper_state::{
    Constraint, Job, LabelOperator, RefusalCount, RefusalReason, ResourceProfile, State, limits,
};

/// Explains `reasons`, which `placer` gave for `part` of `job`.
pub(crate) fn describe(placer: &Placer<'_>, job: &Job, part: &Part<'_>, reasons: &[RefusalCount]) -> String {
    let has_no_room = |count: &RefusalCount| {
        use RefusalReason::{Constraint, Lost, NoFreeSlot, NotAccepting, NotEnoughFree, TooSmall};
        matches!(count.reason, Constraint | Lost | NoFreeSlot | NotAccepting | NotEnoughFree | TooSmall)
    };
    // The usual refusal of one slot needs no second walk over the fleet.
    let is_full = part.slots == 1 && !reasons.is_empty() && reasons.iter().all(has_no_room);
    let free = if is_full { 0 } else { placer.context(*part).slots_possible(u32::MAX) };
    let verb = if free == 1 { "is" } else { "are" };
    cut(format!("wants {}, {free} {verb} free{}", part.slots, causes(placer, job, part, reasons)))
}

/// As [`describe`], where nothing is in use. The number of free slots would only hide the cause.
pub(crate) fn describe_on_empty_fleet(
    placer: &Placer<'_>,
    job: &Job,
    part: &Part<'_>,
    reasons: &[RefusalCount],
) -> String {
    let causes = causes(placer, job, part, reasons);
    let room = placer.context(*part).slots_possible(u32::MAX);
    cut(match causes.strip_prefix("; ") {
        Some(causes) if room == 0 => causes.to_owned(),
        Some(causes) if room >= part.slots => format!("wants {}; {causes}", part.slots),
        _ => format!("wants {}, and even the empty fleet has room for only {room}{causes}", part.slots),
    })
}

/// One clause for each reason. Each begins with a semicolon.
fn causes(placer: &Placer<'_>, job: &Job, part: &Part<'_>, reasons: &[RefusalCount]) -> String {
    let mut text = String::new();
    if placer.capacity.task_managers() == 0 {
        text.push_str("; no TaskManager is registered");
    }
    for RefusalCount { reason, task_managers } in reasons {
        let count = format!("{task_managers} TaskManager{}", if *task_managers == 1 { "" } else { "s" });
        let clause = match reason {
            // Alone, "too large" would seem to be the whole cause.
            RefusalReason::NoFreeSlot
                if reasons.iter().any(|other| other.reason == RefusalReason::TooSmall) =>
            {
                format!("no free slot on {count}")
            }
            RefusalReason::NoFreeSlot | RefusalReason::NotEnoughInAll => continue,
            RefusalReason::NotEnoughFree => format!(
                "too little free on {count}{}{}",
                short_resource(part, &free_profiles(part, placer.capacity), "free"),
                short_device(part, placer.capacity, false)
            ),
            RefusalReason::TooSmall => format!(
                "too large for {count}{}{}{}",
                short_resource(part, &slot_sizes(placer.capacity), "offered"),
                short_device(part, placer.capacity, true),
                mistaken_device(part, placer.capacity)
            ),
            RefusalReason::Constraint => format!("{} not met on {count}", unmet(placer.capacity, part)),
            RefusalReason::Spread => {
                let spreads =
                    part.rules.constraints.iter().filter(|rule| matches!(rule, Constraint::SpreadBy { .. }));
                format!("{} allows no more on {count}", joined(spreads))
            }
            RefusalReason::QueueMaximum => match tightest_limit(placer.state, job, &[*part]) {
                Some(limit) => limit.to_string(),
                None => placer
                    .state
                    .headrooms(job)
                    .iter()
                    .map(Headroom::to_string)
                    .chain(
                        part.charging
                            .takes_workers()
                            .then(|| "an exclusive TaskManager is charged whole".to_owned()),
                    )
                    .collect::<Vec<_>>()
                    .join(", "),
            },
            RefusalReason::QueueStopped => format!("queue `{}` or a parent of it is stopped", job.queue),
            RefusalReason::NoLauncher => format!("no {} on {count}", wanted_launcher(part)),
            RefusalReason::NotAccepting => format!("{count} cordoned or draining"),
            RefusalReason::KeptForQueues => format!("{count} kept for other queues than `{}`", job.queue),
            RefusalReason::Lost => format!("{count} lost"),
            RefusalReason::Unhealthy => format!("{count} suspect, flapping or unhealthy"),
            RefusalReason::Exclusive => format!("{count} in use, where one job is to be alone"),
            RefusalReason::Reserved => format!("{count} reserved for demand that is ahead"),
            RefusalReason::StartFailures => format!("work failed to start on {count} a moment ago"),
        };
        write!(text, "; {clause}").expect("a String takes any text");
    }
    text
}

fn wanted_launcher(part: &Part<'_>) -> String {
    let launch = part.work.and_then(|work| work.launch.as_ref());
    let name = launch.map_or("", |launch| launch.launcher.as_str());
    match launch.and_then(|launch| launch.image()) {
        Some(_) => format!("launcher `{name}` that can run the image"),
        None => format!("launcher `{name}`"),
    }
}

/// `text` within the limit of a shortfall.
pub(crate) fn cut(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(limits::SHORTFALL_BYTES_MAX));
    text
}

/// The least that `parts` are charged of a resource. A default slot's size depends on its TaskManager, and
/// counts as 0.
pub(crate) fn least_cost(parts: &[Part<'_>], resource: &slotkeeper_state::Resource) -> u64 {
    let cost = |part: &Part<'_>| part.least_amount(resource).saturating_mul(part.slots.into());
    parts.iter().map(cost).fold(0, u64::saturating_add)
}

/// A limit of the job's queues that `parts` exceed.
pub(crate) fn tightest_limit<'a>(state: &'a State, job: &'a Job, parts: &[Part<'_>]) -> Option<Headroom<'a>> {
    let limit =
        state.headrooms(job).into_iter().find(|limit| limit.left < least_cost(parts, &limit.resource));
    // On a TaskManager that is charged whole, the number of slots is not what counts.
    limit.filter(|limit| limit.left == 0 || !parts.iter().any(|part| part.charging.takes_workers()))
}

/// What is free on the TaskManagers that are large enough for a slot of `part`.
fn free_profiles(part: &Part<'_>, capacity: &Capacity) -> Vec<ResourceProfile> {
    if part.profile.is_none() {
        return Vec::new();
    }
    let large =
        open_shapes(part, capacity).filter(|shape| effective_profile(shape.offer(), part.profile).is_ok());
    large.map(EquivalenceClass::free).collect()
}

fn open_shapes<'a>(
    part: &Part<'a>,
    capacity: &'a Capacity,
) -> Box<dyn Iterator<Item = &'a EquivalenceClass> + 'a> {
    match part.summary {
        Some(summary) => {
            Box::new(summary.iter().map(|each| each.shape).filter(|shape| shape.has_free_slot()))
        }
        None => Box::new(capacity.open().iter().map(|(shape, _)| &**shape)),
    }
}

fn slot_sizes(capacity: &Capacity) -> Vec<ResourceProfile> {
    let largest = |offer: &slotkeeper_state::Offer| match offer {
        slotkeeper_state::Offer::Static { slot_profile, .. } => slot_profile.clone(),
        slotkeeper_state::Offer::Dynamic { total, .. } => total.clone(),
    };
    capacity.offers().map(|offer| largest(offer)).collect()
}

/// Names each resource of which some of `available` have less than a slot wants, with the most that those
/// have.
fn short_resource(part: &Part<'_>, available: &[ResourceProfile], what: &str) -> String {
    let wanted = part.profile.into_iter().flat_map(ResourceProfile::amounts);
    let short = wanted.filter_map(|(resource, wanted)| {
        let most = available
            .iter()
            .map(|profile| profile.amount(&resource))
            .filter(|amount| *amount < wanted)
            .max()?;
        Some(format!(
            "{resource}: a slot wants {}, at most {} {what}",
            resource.format(wanted),
            resource.format(most)
        ))
    });
    let short = short.collect::<Vec<_>>().join(", ");
    if short.is_empty() { short } else { format!(" ({short})") }
}

/// Like `short_resource`, for devices. With `is_unused`, it counts what the TaskManagers offer.
fn short_device(part: &Part<'_>, capacity: &Capacity, is_unused: bool) -> String {
    let devices = |millis: u32| slotkeeper_state::Resource::Plain(0).format(millis.into());
    let short = part.devices().into_iter().flat_map(|demand| &demand.0).filter_map(|(kind, wanted)| {
        let usable = |room: &DeviceRoom| {
            let all = room.free_of(kind);
            if !is_unused
                && u32::try_from(all.len()).is_ok_and(|count| count < DeviceDemand::split(*wanted).0)
            {
                return None;
            }
            Some(crate::free_index::usable_devices(room, kind))
        };
        let is_short = |usable: &u32| usable < wanted;
        let most = if is_unused {
            capacity.device_sets().filter_map(|room| usable(room)).filter(is_short).max()
        } else {
            open_shapes(part, capacity).filter_map(|shape| usable(shape.devices())).filter(is_short).max()
        }?;
        let what = if is_unused { "offered" } else { "free" };
        Some(format!(
            " ({kind} devices: a slot wants {}, at most {} {what})",
            devices(*wanted),
            devices(most)
        ))
    });
    short.collect()
}

/// Points out an extended resource of the profile that the fleet has as a kind of device.
fn mistaken_device(part: &Part<'_>, capacity: &Capacity) -> String {
    let mut names = part.profile.into_iter().flat_map(|profile| profile.extended().keys());
    let kind = names.find(|name| capacity.device_sets().any(|room| !room.free_of(name).is_empty()));
    kind.map_or(String::new(), |kind| {
        format!("; `{kind}` is a kind of device here: ask with `--device` or `devices`")
    })
}

/// The constraints that exclude some TaskManager.
fn unmet(capacity: &Capacity, part: &Part<'_>) -> String {
    let excludes = |rule: &&Constraint| {
        matches!(rule, Constraint::TaskManager(_))
            || capacity.label_sets().any(|labels| !rule.admits_labels(labels))
    };
    joined(part.rules.constraints.iter().filter(excludes))
}

fn joined<'a>(constraints: impl Iterator<Item = &'a Constraint>) -> String {
    let text = |constraint: &Constraint| match constraint {
        Constraint::TaskManager(id) => format!("`task_manager={id}`"),
        Constraint::SpreadBy { label, per_value_max } => {
            format!("`spread_by {label}, max_per {per_value_max}`")
        }
        Constraint::Label { label, operator, values } => {
            let values = values.join(",");
            match operator {
                LabelOperator::Equal => format!("`{label}={values}`"),
                LabelOperator::NotEqual => format!("`{label}!={values}`"),
                LabelOperator::In => format!("`{label} in ({values})`"),
                LabelOperator::NotIn => format!("`{label} notin ({values})`"),
                LabelOperator::Exists => format!("`{label}`"),
                LabelOperator::NotExists => format!("`!{label}`"),
            }
        }
    };
    format!("constraint {}", constraints.map(text).collect::<Vec<_>>().join(" or "))
}
