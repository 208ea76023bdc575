//! Conversion of domain values to API types, shared by reads and by the responses to writes.

mod assignment;
pub mod attempts;
pub mod batches;
mod jobs;
pub mod pools;
pub mod replicas;
pub mod requirements;
pub mod tokens;

use slotkeeper_state::figures::WorkCounts;
use slotkeeper_state::history::HistorySettings;
use slotkeeper_state::{
    AllocationPhase, Condition, EndReason, Grant, JobOrdering, LogicalTime, Preemption, QueueName,
    QueuePhase, Resource, RevocationCause, WorkSpec,
};

use crate::capacity::devices::{DeviceAmount, DeviceRequest, DeviceShare, DeviceStatus};
use crate::capacity::queues::{Queue, QueueLimits, QueueOrdering, QueueState, ResourceSeconds};
use crate::capacity::resources::{Ceiling, Profile, Used};
use crate::capacity::task_managers::TaskManagerState;
use crate::cluster::settings::{PreemptionMode, ReclaimMode, SettingValues, Settings};
use crate::framework::allocations::{Allocation, AllocationState, Ended, EndedAllocation};
use crate::framework::constraints::{Constraint, LabelOperator};
use crate::framework::reasons::RefusalReasonCount;
use crate::units::{DurationText, MemorySize, Timestamp};
use crate::workload::job_options::{Memory, TimeLimit};
use crate::workload::launch::{Exit, Launch, OnDisconnect};

pub(crate) use assignment::AssignmentDetails;
pub use assignment::assignments;
pub use jobs::{job, job_state, written_job};

/// A time of the state.
pub fn timestamp(time: LogicalTime) -> Timestamp {
    Timestamp { unix_ms: DATES.try_with(|dates| dates.of(time)).unwrap_or(time.0) }
}

tokio::task_local! {
    /// The dates of the state that is being rendered. They are no parameter, because nearly every
    /// function needs them.
    pub static DATES: slotkeeper_state::Dates;
}

/// For a time that was read from a wall clock, such as a token's end.
pub fn wall_timestamp(time: LogicalTime) -> Timestamp {
    Timestamp { unix_ms: time.0 }
}

/// A living allocation.
pub fn allocation(grant: &Grant) -> Allocation {
    Allocation {
        allocation_id: grant.id,
        job_id: grant.job.clone(),
        task_manager_id: grant.task_manager.clone(),
        address: grant.address.clone(),
        slot_index: grant.slot_index,
        profile: Profile::from(&*grant.profile_without_devices()),
        devices: grant.devices.as_deref().map_or_else(Vec::new, |shares| device_shares(shares)),
        fencing_token: grant.fencing_token,
        state: allocation_state(grant.phase),
        requirement: grant.requirement.clone(),
        launch: launch(grant.work.as_deref()),
        task: batches::task(grant).map(Box::new),
        revoke_at: grant.deadline.map(timestamp),
        on_disconnect: on_disconnect(grant.work.as_deref()),
        unreachable: grant.is_unreachable,
        stopping: grant.is_stopping,
        draining: false,
        drain_deadline: None,
        owner_key: None,
        submission_key: None,
        files_id: None,
        endpoint: None,
    }
}

pub fn device_shares(shares: &[slotkeeper_state::DeviceShare]) -> Vec<DeviceShare> {
    let shown = |share: &slotkeeper_state::DeviceShare| DeviceShare {
        kind: share.device.kind.clone(),
        id: share.device.id.clone(),
        share: DeviceAmount { millis: share.millis.into() },
    };
    shares.iter().map(shown).collect()
}

pub fn device_request(work: Option<&WorkSpec>) -> DeviceRequest {
    let amounts = work.into_iter().flat_map(|work| &work.devices.0);
    amounts.map(|(kind, millis)| (kind.clone(), DeviceAmount { millis: (*millis).into() })).collect()
}

/// The devices of a TaskManager, by kind and then in the order of its registration.
pub fn devices(status: &slotkeeper_state::WorkerStatus) -> Vec<DeviceStatus> {
    let mut shown = Vec::new();
    for (kind, free) in status.device_room.kinds() {
        let own = status.devices().iter().filter(|device| device.kind == *kind);
        shown.extend(own.zip(free).map(|(device, free)| DeviceStatus {
            kind: kind.clone(),
            id: device.id.clone(),
            free: DeviceAmount { millis: (*free).into() },
        }));
    }
    shown
}

pub fn launch(work: Option<&WorkSpec>) -> Option<Launch> {
    let slotkeeper_state::Launch { launcher, args, env } = work?.launch.clone()?;
    Some(Launch { launcher, args, env })
}

pub fn on_disconnect(work: Option<&WorkSpec>) -> Option<OnDisconnect> {
    let terms = work?.on_disconnect?;
    Some(OnDisconnect::new(DurationText { ms: terms.keep_for_ms }, terms.replace))
}

/// Living allocations.
pub fn allocations(grants: &[Grant]) -> Vec<Allocation> {
    grants.iter().map(allocation).collect()
}

/// Why work keeps away from a TaskManager, and how that ends. Every role reads it, so it names no job or
/// queue.
pub fn machine_problem(
    id: &slotkeeper_state::TaskManagerId,
    health: &slotkeeper_state::MachineHealth,
) -> Option<String> {
    if let Some(problem) = &health.problem {
        return Some(format!("{problem}; it gets no new work until it passes its checks"));
    }
    let until = timestamp(health.quarantined_until?);
    let kept_away = if health.is_quarantined_for_all {
        "it gets no new work"
    } else {
        "the batches of their queue avoid it"
    };
    Some(format!(
        "tasks of {} jobs failed on it and succeeded elsewhere; {kept_away} until {until}, a restart of its agent, or \
         `slotkeeper workers uncordon {id}`",
        health.blames.len()
    ))
}

pub(crate) fn allocation_state(phase: AllocationPhase) -> AllocationState {
    match phase {
        AllocationPhase::Pending => AllocationState::Pending,
        AllocationPhase::Active => AllocationState::Active,
    }
}

pub(super) fn exit(reason: &EndReason) -> Option<Exit> {
    let EndReason::Exited { exit, .. } = reason else { return None };
    let slotkeeper_state::Exit { code, signal, out_of_memory, stderr_tail } = (**exit).clone();
    Some(Exit { code, signal, out_of_memory, stderr_tail })
}

/// An allocation that ended.
pub fn ended_allocation(ended: &slotkeeper_state::EndedAllocation) -> EndedAllocation {
    EndedAllocation {
        allocation_id: ended.id,
        job_id: ended.job.clone(),
        task_manager_id: ended.task_manager.clone(),
        slot_index: ended.slot_index,
        fencing_token: ended.fencing_token,
        state: Ended::Ended,
        reason: ended.reason.code().to_owned(),
        reason_detail: reason_detail(&ended.reason),
        cause: ended.reason.cause().map(str::to_owned),
        exit: exit(&ended.reason),
        ended_at: timestamp(ended.ended_at),
        ended_in_revision: ended.ended_in,
    }
}

/// An end reason in words, where its name does not say all.
pub fn reason_detail(reason: &EndReason) -> Option<String> {
    Some(match reason {
        EndReason::StartFailed(_) | EndReason::Exited { .. } | EndReason::Unhealthy(_) => {
            reason.failure_text()
        }
        EndReason::Revoked(revocation) => match revocation.cause {
            RevocationCause::Preempted => format!("preempted for job `{}`", revocation.for_job),
            RevocationCause::Moved => "a planned move replaced the slot".to_owned(),
            RevocationCause::GangIncomplete => {
                format!("the job was below its minimum, and the slot completes job `{}`", revocation.for_job)
            }
        },
        EndReason::MaxDuration => "it exceeded its time limit".to_owned(),
        EndReason::GangStopped(attempt) => format!("another member of the gang has ended attempt {attempt}"),
        EndReason::SlotStuck => {
            "work that could not be stopped occupies the slot or its resources".to_owned()
        }
        _ => return None,
    })
}

pub fn task_manager_state(condition: Condition) -> TaskManagerState {
    match condition {
        Condition::Active => TaskManagerState::Active,
        Condition::Cordoned => TaskManagerState::Cordoned,
        Condition::Draining { .. } => TaskManagerState::Draining,
        Condition::Drained => TaskManagerState::Drained,
        Condition::Lost { .. } => TaskManagerState::Lost,
    }
}

pub(crate) fn queue_state(phase: QueuePhase) -> QueueState {
    match phase {
        QueuePhase::Running => QueueState::Running,
        QueuePhase::Stopped => QueueState::Stopped,
    }
}

/// A queue, metered up to `now`.
pub fn queue(
    state: &slotkeeper_state::State,
    name: &QueueName,
    queue: &slotkeeper_state::Queue,
    work: WorkCounts,
    now: LogicalTime,
) -> Queue {
    let policy = &queue.policy;

    // The meter counts in milliseconds. Plain resource 0 is thousandths of a core, and 1 to 4 are bytes.
    let metered = queue.meter.reading(&queue.used, now);
    let seconds = |sum: u128, unit: u128| u64::try_from(sum / unit / 1000).unwrap_or(u64::MAX);
    let named = |(resource, sum)| match resource {
        Resource::Extended(name) => Some((name, seconds(sum, 1))),
        _ => None,
    };
    let memory = (1..5).map(|index| metered.get(&Resource::Plain(index))).fold(0, u128::saturating_add);

    Queue {
        parent: policy.parent.clone(),
        weight: policy.weight,
        guaranteed: Ceiling::from(&policy.guaranteed),
        borrowing_limit: Ceiling::from(&policy.borrowing_limit),
        lending_limit: Ceiling::from(&policy.lending_limit),
        ordering: match policy.ordering {
            JobOrdering::Fifo => QueueOrdering::Fifo,
            JobOrdering::Fair => QueueOrdering::Fair,
        },
        running_jobs_max: policy.running_jobs_max,
        pending_max: policy.pending_max,
        priority_max: policy.priority_max,
        strategy: policy.strategy.clone(),
        resource_seconds: ResourceSeconds {
            slots: seconds(metered.get(&Resource::Slots), 1),
            cpu_cores: seconds(metered.get(&Resource::Plain(0)), 1000),
            memory_mib: seconds(memory, 1 << 20),
            extended_resources: metered.iter().filter_map(named).collect(),
        },
        name: name.clone(),
        maximum: Ceiling::from(&queue.maximum),
        state: queue_state(queue.phase),
        used: Used::from(&queue.used),
        pending: work.pending_slots,
        jobs: queue.jobs,
        jobs_active: Some(work.jobs_active),
        changed_in_revision: queue.changed_in,
        limits: queue_limits(&state.queues().get(name).unwrap_or(queue).limits),
        effective_limits: queue_limits(&state.effective_queue_limits(name)),
    }
}

fn queue_limits(limits: &slotkeeper_state::QueueLimits) -> QueueLimits {
    let time = |ms| TimeLimit(DurationText { ms });
    let memory = |bytes| Memory(MemorySize { bytes });
    QueueLimits {
        time_default: limits.time_default_ms.map(time),
        time_max: limits.time_max_ms.map(time),
        memory_per_core_default: limits.memory_per_core_default_bytes.map(memory),
        owner_maximum: Ceiling::from(&limits.owner_maximum),
        tasks_only: limits.tasks_only,
    }
}

/// A constraint.
pub fn constraint(constraint: &slotkeeper_state::Constraint) -> Constraint {
    match constraint {
        slotkeeper_state::Constraint::Label { label, operator, values } => {
            let op = match operator {
                slotkeeper_state::LabelOperator::Equal => LabelOperator::Equal,
                slotkeeper_state::LabelOperator::NotEqual => LabelOperator::NotEqual,
                slotkeeper_state::LabelOperator::In => LabelOperator::In,
                slotkeeper_state::LabelOperator::NotIn => LabelOperator::NotIn,
                slotkeeper_state::LabelOperator::Exists => LabelOperator::Exists,
                slotkeeper_state::LabelOperator::NotExists => LabelOperator::NotExists,
            };
            Constraint::Label { label: label.clone(), op, values: values.clone() }
        }
        slotkeeper_state::Constraint::SpreadBy { label, per_value_max } => {
            Constraint::SpreadBy { spread_by: label.clone(), max_per: *per_value_max }
        }
        slotkeeper_state::Constraint::TaskManager(id) => Constraint::TaskManager(id.clone()),
    }
}

fn setting_values(
    settings: &slotkeeper_state::Settings,
    half_life_ms: u64,
    history: HistorySettings,
) -> SettingValues {
    let duration = |ms| DurationText { ms };
    SettingValues {
        strategy: settings.strategy.clone(),
        heartbeat_interval: duration(settings.heartbeat_interval_ms),
        heartbeat_timeout: duration(settings.heartbeat_timeout_ms),
        lease_grace: duration(settings.lease_grace_ms),
        expiries_per_second_max: settings.expiries_per_second_max,
        mass_loss_share_percent: settings.mass_loss_share_percent,
        confirm_timeout: settings.confirm_timeout_ms.map(duration),
        tombstone_retention: duration(settings.tombstone_retention_ms),
        idempotency_retention: duration(settings.idempotency_retention_ms),
        idempotency_keys_max: settings.idempotency_keys_max,
        preemption: match settings.scheduling.preemption {
            Preemption::Off => PreemptionMode::Off,
            Preemption::Observe => PreemptionMode::Observe,
            Preemption::On => PreemptionMode::On,
        },
        reclaim: match settings.scheduling.reclaim {
            slotkeeper_state::Reclaim::LowerPriority => ReclaimMode::LowerPriority,
            slotkeeper_state::Reclaim::Any => ReclaimMode::Any,
        },
        preemption_slots_max: settings.scheduling.preemption_slots_max,
        strategy_parameters: settings.scheduling.strategy_parameters.clone(),
        preemption_grace: duration(settings.scheduling.preemption_grace_ms),
        reservation_delay: duration(settings.scheduling.reservation_delay_ms),
        reservation_timeout: duration(settings.scheduling.reservation_timeout_ms),
        keep_for: duration(settings.keep_for_ms),
        usage_half_life: duration(half_life_ms),
        job_retention: duration(history.retention_ms),
        history_memory: MemorySize { bytes: history.memory_bytes },
    }
}

/// The ranges of the settings, in the words of `slotkeeper_state::Settings::patched`, which checks them. The
/// strategy's range is the list of registered strategies.
const SETTING_RANGES: [(&str, &str); 10] = [
    ("keep_for", "at most 30 days"),
    ("heartbeat_interval", "50ms to 1m"),
    ("heartbeat_timeout", "at least three heartbeat intervals and at most 1h"),
    ("lease_grace", "at most 10m"),
    ("expiries_per_second_max", "at least 1"),
    ("mass_loss_share_percent", "1 to 100"),
    ("confirm_timeout", "at least 1s, or none"),
    ("tombstone_retention", "any duration"),
    ("idempotency_retention", "at least 15m"),
    ("idempotency_keys_max", "1000 to 4000000"),
];

/// The settings with defaults, ranges and the revisions of their last `changes`; `strategies` are the names
/// that are registered.
pub fn settings<'a>(
    settings: &slotkeeper_state::Settings,
    half_life_ms: u64,
    history: HistorySettings,
    changes: &slotkeeper_state::SettingChanges,
    strategies: impl Iterator<Item = &'a str>,
) -> Settings {
    let scheduling = settings.scheduling.ranges().map(|(_, name, range)| (name, range));
    let all = SETTING_RANGES
        .into_iter()
        .chain(scheduling)
        .chain(HistorySettings::RANGES)
        .chain([("usage_half_life", slotkeeper_state::HALF_LIFE_RANGE)])
        .chain([("preemption", "off, observe or on"), ("reclaim", "lower_priority or any")]);

    let ranges = all.clone().map(|(name, range)| (name.to_owned(), range.to_owned()));
    let strategies = strategies.collect::<Vec<_>>().join(", ");
    let strategy = ("strategy".to_owned(), format!("one of {strategies}"));

    let names = all.map(|(name, _)| name).chain(["strategy"]);
    let changed_in = names.map(|name| (name.to_owned(), changes.revision_of(name))).collect();

    Settings {
        values: setting_values(settings, half_life_ms, history),
        changed_in_revision: settings.changed_in,
        changed_in_revisions: changed_in,
        defaults: setting_values(
            &slotkeeper_state::Settings::of_new_cluster(),
            0,
            HistorySettings::default(),
        ),
        ranges: ranges.chain([strategy]).collect(),
    }
}

/// Counted reasons as answers show them.
pub fn reasons(counts: &[slotkeeper_state::RefusalCount]) -> Vec<RefusalReasonCount> {
    let shown = |count: &slotkeeper_state::RefusalCount| RefusalReasonCount {
        reason: count.reason.code().to_owned(),
        task_managers: count.task_managers,
    };
    counts.iter().map(shown).collect()
}

#[cfg(test)]
mod tests {
    use slotkeeper_state::SettingsPatch;

    use super::*;

    #[test]
    fn the_ranges_that_are_shown_are_those_that_are_checked() {
        let shown = settings(
            &slotkeeper_state::Settings::default(),
            0,
            HistorySettings::default(),
            &slotkeeper_state::SettingChanges::default(),
            std::iter::empty(),
        )
        .ranges;
        let nothing = SettingsPatch::default;
        for patch in [
            SettingsPatch { heartbeat_interval_ms: Some(1), ..nothing() },
            SettingsPatch { heartbeat_timeout_ms: Some(1), ..nothing() },
            SettingsPatch { keep_for_ms: Some(u64::MAX), ..nothing() },
            SettingsPatch { lease_grace_ms: Some(u64::MAX), ..nothing() },
            SettingsPatch { expiries_per_second_max: Some(0), ..nothing() },
            SettingsPatch { mass_loss_share_percent: Some(0), ..nothing() },
            SettingsPatch { confirm_timeout_ms: Some(Some(1)), ..nothing() },
            SettingsPatch { idempotency_retention_ms: Some(1), ..nothing() },
            SettingsPatch { idempotency_keys_max: Some(1), ..nothing() },
        ] {
            let error = slotkeeper_state::Settings::default().patched(&patch).unwrap_err();
            assert_eq!(shown.get(&error.setting), Some(&error.range));
        }
    }
}
