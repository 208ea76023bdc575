//! A trace: a fleet, and the jobs that arrive at it.

use std::sync::Arc;

use slotkeeper_state::{
    Constraint, Device, DeviceDemand, Labels, Name, Offer, PlacementRules, QueueName, Requirement,
    RequirementName, ResourceProfile, WorkSpec,
};

/// Jobs of one trace.
pub const JOBS_MAX: usize = 2_000_000;

/// What is replayed.
#[derive(Debug, Clone, Default)]
pub struct Trace {
    /// The fleet; empty if the trace does not describe one.
    pub nodes: Vec<NodeGroup>,
    /// The jobs, in any order. Those of the same time arrive in this order.
    pub jobs: Vec<Job>,
    /// Where the trace differs from its source, in words.
    pub notes: Vec<String>,
}

/// Equal TaskManagers.
#[derive(Debug, Clone)]
pub struct NodeGroup {
    /// How many.
    pub count: u32,
    /// What each offers.
    pub offer: Offer,
    /// The labels of each.
    pub labels: Labels,
    /// The devices of each.
    pub devices: Vec<Device>,
}

/// A job with one requirement. It runs while it holds its minimum, and at least one slot.
#[derive(Debug, Clone, Default)]
pub struct Job {
    /// Its line in the file, for messages.
    pub line: u64,
    /// When it arrives.
    pub submit_ms: u64,
    /// How long it must run.
    pub run_ms: u64,
    /// The owner. The job goes to the queue of this name if there is one, and otherwise to `default`.
    pub tenant: Option<QueueName>,
    /// Higher goes first.
    pub priority: i32,
    /// The slots that are granted together.
    pub min: u32,
    /// The slots that it can use.
    pub desired: u32,
    /// What each slot must have; `None` is a default slot.
    pub profile: Option<ResourceProfile>,
    /// Where its slots may be.
    pub constraints: Vec<Constraint>,
    /// The limit that it declares. A longer run is cut.
    pub max_duration_ms: Option<u64>,
    /// The devices of each slot.
    pub devices: DeviceDemand,
}

impl Job {
    pub(crate) fn cut_run_ms(&self) -> u64 {
        self.run_ms.min(self.max_duration_ms.unwrap_or(u64::MAX))
    }

    pub(crate) fn requirement(&self) -> Requirement {
        let work = WorkSpec {
            max_duration_ms: self.max_duration_ms,
            devices: self.devices.clone(),
            // The scheduler then treats it as a batch. An elastic job is a service.
            is_ranked: self.min == self.desired || self.desired == 1,
            ..WorkSpec::default()
        };
        Requirement {
            name: RequirementName::new("work").expect("the name is valid"),
            profile: self.profile.clone(),
            min: self.min,
            desired: self.desired,
            rules: PlacementRules { constraints: self.constraints.clone(), ..PlacementRules::default() },
            work: (work != WorkSpec::default()).then(|| Arc::new(work)),
        }
    }
}

/// A profile with all its memory as heap.
pub(crate) fn profile(cpu_millis: u64, memory_mib: u64, gpus: u64) -> ResourceProfile {
    ResourceProfile::from_plain([cpu_millis, memory_mib.saturating_mul(1 << 20), 0, 0, 0])
        .with_extended(gpu(), gpus)
}

pub(crate) fn gpu() -> Name {
    Name::new("gpu").expect("the name is valid")
}

/// An offer from which slots of any size are cut.
pub(crate) fn dynamic(total: ResourceProfile) -> Offer {
    Offer::Dynamic { slot_profile: total.clone(), total }
}
