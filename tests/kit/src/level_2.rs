//! Shorthand for the commands of feature level 2, beside `domain.rs`, which must be included as `support`.

use std::sync::Arc;

use slotkeeper_state::*;

use crate::support::*;

impl Ledger {
    /// Node 1 leads an empty cluster at level 2.
    pub fn at_level_2() -> Self {
        let mut ledger = Self::new();
        let confirmed_in = ledger.state.session();
        ledger.reply(Command::RaiseFeatureLevel { level: FeatureLevel::TWO, confirmed_in });
        ledger
    }

    /// A request for default slots with terms.
    pub fn work(&self, job_id: &str, places: &[&str], work: WorkSpec) -> Command {
        Command::Allocate(Allocate { work: Some(Arc::new(work)), ..self.allocation(job_id, places) })
    }

    /// The allocations that an `Allocate` grants.
    pub fn granted(&mut self, command: Command) -> Vec<AllocationId> {
        match self.reply(command) {
            Reply::Allocated { allocations, .. } => allocations.iter().map(|grant| grant.id).collect(),
            other => panic!("{other:?}"),
        }
    }

    /// Why `apply` refuses default slots at these places.
    pub fn stale(&mut self, job_id: &str, places: &[&str]) -> StaleDecision {
        match self.refusal(Command::Allocate(self.allocation(job_id, places))) {
            Rejection::StaleDecision(decision) => decision,
            other => panic!("{other:?}"),
        }
    }

    /// The exact cause of an allocation's end; `None` while it lives.
    pub fn cause_of(&self, id: AllocationId) -> Option<&'static str> {
        self.state.ended_allocation(id).map(|ended| ended.reason.cause().unwrap_or(ended.reason.code()))
    }

    /// Lets time pass, and ends what is due then.
    pub fn expire_after_ms(&mut self, milliseconds: u64) {
        self.wait_ms(milliseconds);
        self.reply(Command::ExpireDue);
    }
}

pub fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

/// A limit on slots alone.
pub fn slots(count: u64) -> ResourceLimit {
    ResourceLimit { slots: Some(count), ..Default::default() }
}

/// A queue and its configuration, built by chained calls.
#[derive(Debug, Clone)]
pub struct Spec(pub QueueName, pub QueueConfig);

pub fn spec(name: &str) -> Spec {
    Spec(queue(name), QueueConfig::default())
}

impl Spec {
    pub fn with(mut self, change: impl FnOnce(&mut QueuePolicy)) -> Self {
        change(&mut self.1.policy);
        self
    }

    pub fn under(self, parent: &str) -> Self {
        self.with(|policy| policy.parent = Some(queue(parent)))
    }

    pub fn weight(self, weight: u32) -> Self {
        self.with(|policy| policy.weight = weight)
    }

    pub fn guaranteed(self, count: u64) -> Self {
        self.with(|policy| policy.guaranteed = slots(count))
    }

    pub fn borrows(self, count: u64) -> Self {
        self.with(|policy| policy.borrowing_limit = slots(count))
    }

    pub fn lends(self, count: u64) -> Self {
        self.with(|policy| policy.lending_limit = slots(count))
    }

    pub fn maximum(mut self, count: u64) -> Self {
        self.1.maximum = slots(count);
        self
    }
}

/// The change that puts these queues.
pub fn change(specs: impl IntoIterator<Item = Spec>) -> QueueChange {
    QueueChange {
        put: specs.into_iter().map(|Spec(name, config)| (name, config)).collect(),
        ..Default::default()
    }
}

/// The command that puts these queues.
pub fn put_queues(specs: impl IntoIterator<Item = Spec>) -> Command {
    Command::ChangeQueues(change(specs))
}

/// Terms that launch a process with one argument.
pub fn launching(launcher: &str, argument: &str) -> WorkSpec {
    let launch =
        Launch { launcher: name(launcher), args: vec![argument.to_owned()], env: Default::default() };
    WorkSpec { launch: Some(launch), ..Default::default() }
}

/// Terms with a time limit.
pub fn lasting(milliseconds: u64) -> WorkSpec {
    WorkSpec { max_duration_ms: Some(milliseconds), ..Default::default() }
}

/// Terms that ask for TaskManagers of the job's own.
pub fn exclusive() -> WorkSpec {
    WorkSpec { exclusive: true, ..Default::default() }
}

/// A registration, changed to have these capabilities.
pub fn capable(mut registration: Command, launchers: &[&str], default_slots: Option<u32>) -> Command {
    if let Command::RegisterTaskManager { capabilities, .. } = &mut registration {
        *capabilities = Capabilities {
            stop_graces_ms: Default::default(),
            host: None,
            launchers: launchers.iter().map(|text| name(text)).collect(),
            default_slots,
            kept_for: Default::default(),
            devices: Vec::new(),
            enforces_limits: None,
        };
    }
    registration
}

/// The report that a process has ended.
pub fn exited(id: &str, epoch: Epoch, allocation: AllocationId, exit: Exit) -> Command {
    let exited = vec![(allocation, exit)];
    Command::Report {
        id: task_manager(id),
        epoch,
        started: Vec::new(),
        failed: Vec::new(),
        exited,
        ends: Vec::new(),
    }
}

/// The notice that allocations are preempted.
pub fn revoke(victims: &[AllocationId], for_job: &str, grace_ms: u64) -> Command {
    let cause = RevocationCause::Preempted;
    Command::Revoke { allocations: victims.to_vec(), for_job: job(for_job), cause, grace_ms }
}

/// The change of scheduling settings.
pub fn schedule_by(scheduling: SchedulingPatch) -> Command {
    Command::ChangeSettings(SettingsPatch { scheduling, ..Default::default() })
}

/// The GPU with this number as its id.
pub fn gpu(id: u16) -> Device {
    Device { kind: name("gpu"), id: name(&id.to_string()) }
}

/// Thousandths of the GPU with this number.
pub fn gpu_share(id: u16, millis: u16) -> DeviceShare {
    DeviceShare { device: gpu(id), position: id, millis }
}

/// A registration, changed to have `count` GPUs.
pub fn with_gpus(mut registration: Command, count: u16) -> Command {
    if let Command::RegisterTaskManager { capabilities, .. } = &mut registration {
        capabilities.devices = (0..count).map(gpu).collect();
    }
    registration
}

/// Terms that ask for thousandths of GPUs.
pub fn on_gpus(millis: u32) -> WorkSpec {
    WorkSpec { devices: DeviceDemand([(name("gpu"), millis)].into()), ..Default::default() }
}
