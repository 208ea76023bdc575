//! A TaskManager's capabilities, health and stuck slots.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::devices::{Device, DeviceRoom, DeviceShare};
use super::resources::ResourceProfile;
use crate::codec::level_3;
use crate::entities::ids::{AllocationId, JobId, LogicalTime, Name, TaskManagerSession};

/// What a TaskManager registers beside its offer.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Capabilities {
    /// The launchers that it can run.
    pub launchers: BTreeSet<Name>,
    /// The queues that may use it.
    #[serde(with = "level_3")]
    pub kept_for: super::kept_for::KeptFor,
    /// The default slots of a dynamic offer, if more than these would fit into its total.
    pub default_slots: Option<u32>,
    /// Its devices. The record keeps them in [`WorkerStatus::devices`], so that their ids do not set it apart
    /// from its equals.
    pub devices: Vec<Device>,
    /// See [`WorkerStatus::host`], where the record keeps it.
    #[serde(with = "level_3")]
    pub host: Option<Arc<str>>,
    /// Whether it limits the CPU and memory of launched processes, if it says so.
    #[serde(with = "level_3")]
    pub enforces_limits: Option<bool>,
    /// The time between SIGTERM and SIGKILL, by launcher.
    #[serde(with = "level_3")]
    pub stop_graces_ms: BTreeMap<Name, u64>,
}

/// Whether a TaskManager is trusted with new slots. It keeps the slots that it has in every case.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Health {
    /// It gets new slots.
    #[default]
    Healthy,
    /// It has missed heartbeats, and gets no new slots until it sends one.
    Suspect,
    /// It was lost or restarted repeatedly, and gets no new slots for a while.
    Flapping {
        /// When it gets new slots again.
        until: LogicalTime,
    },
}

impl Health {
    /// The released value for a TaskManager whose `MachineHealth` takes no work: a hold-back without an end.
    pub const UNHEALTHY: Self = Self::Flapping { until: LogicalTime(u64::MAX) };
}

/// A slot whose allocation has ended and whose work could not be stopped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StuckSlot {
    /// The ended allocation.
    pub allocation: AllocationId,
    /// The resources that are withheld.
    pub profile: ResourceProfile,
    /// The TaskManager's message.
    pub detail: Arc<str>,
    /// The shares of devices that are withheld. `apply` finds their positions by their ids.
    pub devices: Vec<DeviceShare>,
}

/// The level-2 part of a TaskManager's record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerStatus {
    /// `None` stands for the default, which most TaskManagers have.
    pub capabilities: Option<Arc<Capabilities>>,
    /// Whether it gets new slots.
    pub health: Health,
    /// Whether its heartbeats list what it holds. A drain then ends only when such a list is empty.
    pub reports_held: bool,
    /// Stuck slots by index. Their indexes and resources are not granted.
    pub stuck: BTreeMap<u32, StuckSlot>,
    /// The job that has this TaskManager to itself, until its last slot here ends.
    pub owner: Option<JobId>,
    /// Earlier sessions that were replaced while they were registered, oldest first.
    pub displaced: Vec<TaskManagerSession>,
    /// Losses and restarts with no long quiet time between them.
    pub flaps: u32,
    /// When the last of them was counted.
    pub last_flap: LogicalTime,
    /// Its devices in the order of the registration; `None` if it has none.
    pub devices: Option<Arc<[Device]>>,
    /// What its allocations and stuck slots leave of them.
    pub device_room: DeviceRoom,
    /// While it is lost with unreachable allocations: the deadline of its drain.
    #[serde(with = "level_3")]
    pub drain_deadline: Option<LogicalTime>,
    /// Where other machines reach its processes, if its address does not say so.
    #[serde(with = "level_3")]
    pub host: Option<Arc<str>>,
    /// What the queues of its `owner` are charged in place of its allocations.
    #[serde(with = "level_3")]
    pub whole_charge: Option<Arc<super::resources::Usage>>,
}

impl WorkerStatus {
    /// Its devices in the order of the registration.
    pub fn devices(&self) -> &[Device] {
        self.devices.as_deref().unwrap_or_default()
    }
}
