//! Validation of API requests, and their conversion to the types of the domain and the scheduler.
//!
//! The result is within `slotkeeper_state::limits`, so invalid input never reaches the log. An error names
//! the field. Checks that need the state happen later.

pub mod batch;
pub mod devices;
pub mod pools;
pub mod queues;
pub mod service;
mod terms;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;

use slotkeeper_state::slot_request;
use slotkeeper_state::{
    Capabilities, Command, JobId, Name, Offer, PlacementRules, Preemption, ResourceLimit, ResourceProfile,
    SchedulingPatch, SettingsPatch, StrategyName, limits,
};

use self::terms::Terms;
use crate::capacity::resources::{Ceiling, Profile};
use crate::capacity::task_managers::{RegisterTaskManager, Resumes};
use crate::cluster::settings::{PreemptionMode, ReclaimMode, SettingsChange};
use crate::framework::allocations::{ALLOCATION_WAIT_MS_MAX, AllocationMode, Preference, SlotRequest};
use crate::framework::constraints::{Constraint, LabelOperator};
use crate::framework::requirements::{Declaration, RequirementSpec};
use crate::units::INTEGER_MAX;
use crate::workload::attempts::{ProcessEnd, StoppedBy};
use crate::workload::batches::InputFile;
use crate::workload::work_files::{StoredDir, WorkFiles};
use crate::{Problem, ProblemCode};

/// A member of a request, and what is wrong with it.
#[derive(Debug, thiserror::Error)]
#[error("{field}: {problem}")]
pub struct InvalidField {
    field: String,
    problem: String,
}

impl InvalidField {
    pub fn new(field: impl Into<String>, problem: impl Into<String>) -> Self {
        Self { field: field.into(), problem: problem.into() }
    }
}

impl From<InvalidField> for Problem {
    fn from(error: InvalidField) -> Self {
        Self::new(ProblemCode::InvalidRequest, error.to_string()).with_field(error.field)
    }
}

/// Refuses more than `max` of what `field` holds.
pub fn check_count(field: impl Display, count: usize, max: usize) -> Result<(), InvalidField> {
    if count <= max {
        return Ok(());
    }
    Err(InvalidField::new(field.to_string(), format!("at most {max} are allowed, not {count}")))
}

pub fn check_range(
    field: &str,
    value: u32,
    range: std::ops::RangeInclusive<u32>,
) -> Result<(), InvalidField> {
    if range.contains(&value) {
        return Ok(());
    }
    Err(InvalidField::new(field, format!("it is {} to {}", range.start(), range.end())))
}

pub(crate) fn check_labels(field: impl Display, labels: &BTreeMap<Name, String>) -> Result<(), InvalidField> {
    check_count(&field, labels.len(), limits::LABELS_MAX)?;
    labels.iter().try_for_each(|(key, value)| check_label_value(&format!("{field}.{key}"), value))
}

fn check_label_value(field: &str, value: &str) -> Result<(), InvalidField> {
    if value.len() > limits::LABEL_VALUE_BYTES_MAX || value.chars().any(char::is_control) {
        let problem = format!("at most {} bytes without control characters", limits::LABEL_VALUE_BYTES_MAX);
        return Err(InvalidField::new(field, problem));
    }
    Ok(())
}

/// An address: something to connect to, so neither empty nor with blanks.
pub fn check_address(field: &str, address: &str) -> Result<(), InvalidField> {
    let is_visible = |c: char| !c.is_control() && !c.is_whitespace();
    let is_sound =
        (1..=limits::ADDRESS_BYTES_MAX).contains(&address.len()) && address.chars().all(is_visible);
    if is_sound {
        return Ok(());
    }
    Err(InvalidField::new(field, format!("1 to {} visible characters", limits::ADDRESS_BYTES_MAX)))
}

/// A profile within the limits.
pub fn profile(field: &str, profile: &Profile) -> Result<ResourceProfile, InvalidField> {
    check_extended(field, &profile.extended_resources)?;
    Ok(ResourceProfile::from(profile))
}

fn check_extended(field: &str, extended: &BTreeMap<Name, u64>) -> Result<(), InvalidField> {
    let field = format!("{field}.extended_resources");
    check_count(&field, extended.len(), limits::EXTENDED_RESOURCES_MAX)?;
    match extended.iter().find(|(_, amount)| **amount > INTEGER_MAX) {
        None => Ok(()),
        Some((name, _)) => {
            Err(InvalidField::new(format!("{field}.{name}"), format!("at most {INTEGER_MAX}")))
        }
    }
}

/// A ceiling within the limits.
pub(crate) fn ceiling(field: &str, ceiling: &Ceiling) -> Result<ResourceLimit, InvalidField> {
    check_extended(field, &ceiling.extended_resources)?;
    Ok(ResourceLimit::from(ceiling))
}

/// The queues that something is kept for.
pub(crate) fn kept_queues(
    field: &str,
    queues: Vec<slotkeeper_state::QueueName>,
) -> Result<std::collections::BTreeSet<slotkeeper_state::QueueName>, InvalidField> {
    check_count(field, queues.len(), limits::KEPT_QUEUES_MAX)?;
    Ok(queues.into_iter().collect())
}

/// A registration.
pub fn registration(request: RegisterTaskManager) -> Result<Command, InvalidField> {
    check_address("address", &request.address)?;
    check_labels("labels", &request.labels)?;
    let offer = offer(request.slots, request.slot_profile.as_ref(), request.total_profile.as_ref())?;
    check_count("launchers", request.launchers.len(), limits::LAUNCHERS_MAX)?;
    let default_slots = request.slots.filter(|slots| {
        matches!(&offer, Offer::Dynamic { total, slot_profile } if total.times(slot_profile) > *slots)
    });
    let devices = devices::offered("devices", request.devices)?;
    let enforces_limits = request.enforces_limits;
    let resumes = request.resumes.map(resumption).transpose()?;
    let mut kept_for = slotkeeper_state::KeptFor::default();
    kept_for.machine = kept_queues("queues", request.queues)?;
    for (launcher, queues) in request.launcher_queues {
        if !request.launchers.contains(&launcher) {
            return Err(InvalidField::new("launcher_queues", format!("`{launcher}` is not in `launchers`")));
        }
        kept_for.launchers.insert(launcher, kept_queues("launcher_queues", queues)?);
    }
    let launchers = request.launchers.into_iter().collect();
    let graces = request.stop_graces.into_iter();
    let stop_graces_ms = graces.map(|(launcher, grace)| (launcher, grace.ms)).collect();
    request.host.iter().try_for_each(|host| check_address("host", host))?;
    let host = request.host.map(Arc::from);
    let capabilities =
        Capabilities { launchers, host, kept_for, default_slots, devices, enforces_limits, stop_graces_ms };
    Ok(Command::RegisterTaskManager {
        id: request.task_manager_id,
        session: request.session_id,
        address: Arc::from(request.address),
        offer,
        labels: request.labels,
        capabilities,
        resumes,
        problem: request.problem.map(Arc::from),
        launchers: request.launcher_rules.into(),
    })
}

fn resumption(resumes: Resumes) -> Result<Arc<slotkeeper_state::Resumption>, InvalidField> {
    let Resumes { session_ids: sessions, allocation_ids: allocations } = resumes;
    check_count("resumes.session_ids", sessions.len(), limits::RESUMED_SESSIONS_MAX)?;
    check_count("resumes.allocation_ids", allocations.len(), limits::ALLOCATIONS_PER_REQUEST_MAX)?;
    Ok(Arc::new(slotkeeper_state::Resumption { sessions, allocations }))
}

/// With a total, slots are cut from it; with a count alone, they are equal.
pub fn offer(
    slots: Option<u32>,
    slot_profile: Option<&Profile>,
    total: Option<&Profile>,
) -> Result<Offer, InvalidField> {
    if let Some(slots) = slots {
        check_range("slots", slots, 1..=limits::SLOTS_PER_TASK_MANAGER_MAX)?;
    }
    let slot_profile = slot_profile.map(|given| profile("slot_profile", given)).transpose()?;
    match (total, slots) {
        (None, None) => Err(InvalidField::new("slots", "`slots` or `total_profile` is needed")),
        (None, Some(slots)) => Ok(Offer::Static { slots, slot_profile: slot_profile.unwrap_or_default() }),
        (Some(total), slots) => {
            let total = profile("total_profile", total)?;
            let slots = u64::from(slots.unwrap_or(1));
            let slot_profile = slot_profile.unwrap_or_else(|| total.divided_by(slots));
            check_share(&total, &slot_profile, slots)?;
            Ok(Offer::Dynamic { total, slot_profile })
        }
    }
}

fn check_share(
    total: &ResourceProfile,
    slot_profile: &ResourceProfile,
    slots: u64,
) -> Result<(), InvalidField> {
    if slot_profile.is_zero() {
        return Err(InvalidField::new("slot_profile", "a default slot of the total has to have something"));
    }
    let all = slot_profile.checked_mul(slots);
    match all.map(|all| all.first_exceeding(total)) {
        Some(None) => Ok(()),
        Some(Some(dimension)) => {
            Err(InvalidField::new("slot_profile", format!("{dimension} exceeds the total profile")))
        }
        None => Err(InvalidField::new("slot_profile", "it exceeds the total profile")),
    }
}

/// The requested profile of each slot. An all-zero profile means the default slot. Otherwise such slots would
/// cost nothing on a dynamic TaskManager, and one job could take them all.
fn wanted(field: &str, given: Option<&Profile>) -> Result<Option<ResourceProfile>, InvalidField> {
    let wanted = given.map(|given| profile(field, given)).transpose()?;
    Ok(wanted.filter(|wanted| !wanted.is_zero()))
}

/// An allocation request of `job`.
pub fn allocation(
    job: JobId,
    request: SlotRequest,
    dir: Option<StoredDir>,
    secrets: crate::workload::secrets::StoredSecrets,
) -> Result<slot_request::SlotRequest, InvalidField> {
    check_range("slots", request.slots, 1..=limits::SLOTS_PER_REQUEST_MAX)?;
    if request.wait.ms > ALLOCATION_WAIT_MS_MAX {
        return Err(InvalidField::new("wait", "at most 60s"));
    }
    let profile = wanted("profile", request.profile.as_ref())?;
    Ok(slot_request::SlotRequest {
        job,
        job_master_id: request.job_master_id,
        slots: request.slots,
        profile,
        mode: match request.mode {
            AllocationMode::AllOrNothing => slotkeeper_state::AllocationMode::AllOrNothing,
            AllocationMode::BestEffort => slotkeeper_state::AllocationMode::BestEffort,
        },
        rules: rules("", request.constraints, request.prefer, request.strategy)?,
        wait_ms: request.wait.ms,
        work: Terms {
            table: None,
            port: None,
            health: None,
            setup: request.setup,
            input_sources: Vec::new(),
            has_partial_inputs: false,
            secrets,
            launch: request.launch,
            exclusive: request.exclusive,
            max_duration: request.max_duration,
            devices: request.devices,
            on_disconnect: request.on_disconnect,
            migrate: None,
            // Only a task gets notices.
            ranks: request.ranks || request.files_id.is_some() || request.signal.is_some(),
            stop_grace: request.stop_grace,
            signal: request.signal,
            files_id: request.files_id,
            image: request.image,
            use_entrypoint: request.use_entrypoint,
            work_files: WorkFiles { dir, chdir: request.chdir, stdin: request.stdin, ..WorkFiles::default() },
        }
        .checked("")?,
    })
}

/// A declaration of `job`.
/// `dirs` has the checked folder of each requirement.
pub fn declaration(
    job: JobId,
    request: Declaration,
    dirs: Vec<Option<StoredDir>>,
) -> Result<slotkeeper_state::PutRequirements, InvalidField> {
    check_count("requirements", request.requirements.len(), limits::REQUIREMENTS_PER_JOB_MAX)?;
    let minimums: u64 =
        request.requirements.iter().map(|line| u64::from(line.min.min(limits::SLOTS_PER_REQUEST_MAX))).sum();
    if minimums > limits::GANG_SLOTS_MAX {
        let problem = format!(
            "the minimums add up to {minimums}; at most {} are allowed, because they are granted at once",
            limits::GANG_SLOTS_MAX
        );
        return Err(InvalidField::new("requirements", problem));
    }
    let mut names = BTreeSet::new();
    for (index, line) in request.requirements.iter().enumerate() {
        if !names.insert(line.name.clone()) {
            let problem = format!("`{}` is there twice", line.name);
            return Err(InvalidField::new(format!("requirements[{index}].name"), problem));
        }
    }
    let lines = request.requirements.into_iter().zip(dirs).enumerate();
    let lines = lines.map(|(index, (line, dir))| requirement(index, line, dir));
    Ok(slotkeeper_state::PutRequirements {
        job,
        job_master_id: request.job_master_id,
        version: request.version,
        requirements: lines.collect::<Result<_, _>>()?,
        release: request.release,
    })
}

fn requirement(
    index: usize,
    line: RequirementSpec,
    dir: Option<StoredDir>,
) -> Result<slotkeeper_state::Requirement, InvalidField> {
    let within = format!("requirements[{index}].");
    if line.desired > limits::DESIRED_SLOTS_MAX {
        let problem = format!("at most {}", limits::DESIRED_SLOTS_MAX);
        return Err(InvalidField::new(format!("{within}desired"), problem));
    }
    if line.min > limits::SLOTS_PER_REQUEST_MAX {
        let problem = format!("at most {}, because they are given at once", limits::SLOTS_PER_REQUEST_MAX);
        return Err(InvalidField::new(format!("{within}min"), problem));
    }
    if line.min > line.desired {
        return Err(InvalidField::new(format!("{within}min"), "at most `desired`"));
    }
    let profile = wanted(&format!("{within}profile"), line.profile.as_ref())?;
    let rules = rules(&within, line.constraints, line.prefer, line.strategy)?;
    let RequirementSpec {
        launch,
        exclusive,
        max_duration,
        devices,
        on_disconnect,
        migrate,
        image,
        use_entrypoint,
        ..
    } = line;
    let work = Terms {
        launch,
        exclusive,
        max_duration,
        devices,
        on_disconnect,
        migrate,
        image,
        use_entrypoint,
        work_files: WorkFiles { dir, ..WorkFiles::default() },
        ..Terms::default()
    }
    .checked(&within)?;
    Ok(slotkeeper_state::Requirement {
        name: line.name,
        profile,
        min: line.min,
        desired: line.desired,
        rules,
        work,
    })
}

/// The placement rules; `within` is the path of their object in the request.
fn rules(
    within: &str,
    constraints: Vec<Constraint>,
    prefer: Preference,
    strategy: Option<StrategyName>,
) -> Result<PlacementRules, InvalidField> {
    check_count(format_args!("{within}constraints"), constraints.len(), limits::CONSTRAINTS_MAX)?;
    for (index, constraint) in constraints.iter().enumerate() {
        if let Constraint::Label { values, .. } = constraint {
            let field = format!("{within}constraints[{index}].values");
            check_count(&field, values.len(), limits::CONSTRAINT_VALUES_MAX)?;
            values.iter().try_for_each(|value| check_label_value(&field, value))?;
        }
    }
    let preferred = prefer.task_managers.len();
    check_count(format_args!("{within}prefer.task_managers"), preferred, limits::CONSTRAINT_VALUES_MAX)?;
    check_labels(format_args!("{within}prefer.labels"), &prefer.labels)?;
    Ok(PlacementRules {
        constraints: constraints.into_iter().map(constraint).collect(),
        prefer: slotkeeper_state::Preference { task_managers: prefer.task_managers, labels: prefer.labels },
        strategy,
    })
}

/// The domain's form of a constraint.
pub fn constraint(constraint: Constraint) -> slotkeeper_state::Constraint {
    match constraint {
        Constraint::Label { label, op, values } => {
            let operator = match op {
                LabelOperator::Equal => slotkeeper_state::LabelOperator::Equal,
                LabelOperator::NotEqual => slotkeeper_state::LabelOperator::NotEqual,
                LabelOperator::In => slotkeeper_state::LabelOperator::In,
                LabelOperator::NotIn => slotkeeper_state::LabelOperator::NotIn,
                LabelOperator::Exists => slotkeeper_state::LabelOperator::Exists,
                LabelOperator::NotExists => slotkeeper_state::LabelOperator::NotExists,
            };
            slotkeeper_state::Constraint::Label { label, operator, values }
        }
        Constraint::SpreadBy { spread_by, max_per } => {
            slotkeeper_state::Constraint::SpreadBy { label: spread_by, per_value_max: max_per }
        }
        Constraint::TaskManager(id) => slotkeeper_state::Constraint::TaskManager(id),
    }
}

/// A change of settings.
pub fn settings_patch(patch: SettingsChange) -> SettingsPatch {
    SettingsPatch {
        strategy: patch.strategy,
        heartbeat_interval_ms: patch.heartbeat_interval.map(|duration| duration.ms),
        heartbeat_timeout_ms: patch.heartbeat_timeout.map(|duration| duration.ms),
        lease_grace_ms: patch.lease_grace.map(|duration| duration.ms),
        expiries_per_second_max: patch.expiries_per_second_max,
        mass_loss_share_percent: patch.mass_loss_share_percent,
        confirm_timeout_ms: patch.confirm_timeout.map(|timeout| timeout.map(|duration| duration.ms)),
        tombstone_retention_ms: patch.tombstone_retention.map(|duration| duration.ms),
        idempotency_retention_ms: patch.idempotency_retention.map(|duration| duration.ms),
        idempotency_keys_max: patch.idempotency_keys_max,
        keep_for_ms: patch.keep_for.map(|duration| duration.ms),
        scheduling: SchedulingPatch {
            preemption: patch.preemption.map(|mode| match mode {
                PreemptionMode::Off => Preemption::Off,
                PreemptionMode::Observe => Preemption::Observe,
                PreemptionMode::On => Preemption::On,
            }),
            reclaim: patch.reclaim.map(|mode| match mode {
                ReclaimMode::LowerPriority => slotkeeper_state::Reclaim::LowerPriority,
                ReclaimMode::Any => slotkeeper_state::Reclaim::Any,
            }),
            preemption_slots_max: patch.preemption_slots_max,
            strategy_parameters: patch.strategy_parameters,
            preemption_grace_ms: patch.preemption_grace.map(|duration| duration.ms),
            reservation_delay_ms: patch.reservation_delay.map(|duration| duration.ms),
            reservation_timeout_ms: patch.reservation_timeout.map(|duration| duration.ms),
        },
        usage_half_life_ms: patch.usage_half_life.map(|duration| duration.ms),
        job_retention_ms: patch.job_retention.map(|duration| duration.ms),
        history_memory_bytes: patch.history_memory.map(|memory| memory.bytes),
    }
}

pub fn process_end(end: ProcessEnd) -> slotkeeper_state::ProcessEnd {
    let stopped_by = end.stopped_by.map(|cause| match cause {
        StoppedBy::Cluster => slotkeeper_state::StoppedBy::Cluster,
        StoppedBy::TimeLimit => slotkeeper_state::StoppedBy::TimeLimit,
        StoppedBy::Notice => slotkeeper_state::StoppedBy::Notice,
        StoppedBy::Agent => slotkeeper_state::StoppedBy::Agent,
        StoppedBy::Lease => slotkeeper_state::StoppedBy::Lease,
        StoppedBy::Supervisor => slotkeeper_state::StoppedBy::Supervisor,
        StoppedBy::SupervisorLoss => slotkeeper_state::StoppedBy::SupervisorLoss,
        StoppedBy::Crash => slotkeeper_state::StoppedBy::Crash,
    });
    slotkeeper_state::ProcessEnd {
        allocation: end.allocation_id,
        stopped_by,
        code: end.code,
        signal: end.signal,
        out_of_memory: end.out_of_memory,
        memory_peak_bytes: end.memory_peak_bytes,
        cpu_ms: end.cpu_ms,
        left_processes: end.left_processes,
        results_stored: end.results_stored,
        termination_message: end.termination_message.map(Into::into),
    }
}

pub fn input_file(InputFile { path, content, executable }: InputFile) -> slotkeeper_state::InputFile {
    slotkeeper_state::InputFile { path, is_executable: executable, content: content.into() }
}
