//! The record of a TaskManager.
//!
//! Its `Offer` is fixed within an epoch, and free capacity follows from the offer and its allocations.
//! Heartbeats are tracked in the leader's memory; only their result (`Condition::Lost`) is replicated.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::resources::ResourceProfile;
use super::taken_slots::TakenSlots;
use super::worker_status::{Health, WorkerStatus};
use crate::codec::{level_2, moved_in_8};
use crate::entities::framework::constraint::Labels;
use crate::entities::ids::{Epoch, Generation, LogicalTime, Revision, TaskManagerSession};
use crate::limits;

/// What a TaskManager offers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Offer {
    /// So many equal slots. A request takes a whole slot; it fits if its profile fits within `slot_profile`.
    Static {
        /// The number of slots.
        slots: u32,
        /// What each has; zero if the TaskManager does not say.
        slot_profile: ResourceProfile,
    },
    /// Slots are cut from `total` as requests ask for them (Flink's fine-grained resource management).
    Dynamic {
        /// The total resources.
        total: ResourceProfile,
        /// What a request without a profile gets.
        slot_profile: ResourceProfile,
    },
}

impl Offer {
    /// The profile that a request without one gets here (Flink's UNKNOWN).
    pub fn slot_profile(&self) -> &ResourceProfile {
        match self {
            Self::Static { slot_profile, .. } | Self::Dynamic { slot_profile, .. } => slot_profile,
        }
    }

    /// The most slots that there can be at once.
    pub fn slots_max(&self) -> u32 {
        match self {
            Self::Static { slots, .. } => *slots,
            Self::Dynamic { .. } => limits::SLOTS_PER_TASK_MANAGER_MAX,
        }
    }

    /// The total resources; `None` if they overflow 64 bits, which no registered offer does.
    pub fn total(&self) -> Option<ResourceProfile> {
        match self {
            Self::Static { slots, slot_profile } => slot_profile.checked_mul(u64::from(*slots)),
            Self::Dynamic { total, .. } => Some(total.clone()),
        }
    }
}

/// Whether a TaskManager takes new slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// Takes new slots.
    Active,
    /// Takes no new slots; what it has stays.
    Cordoned,
    /// Takes no new slots; what it has ends by itself, or at the deadline.
    Draining {
        /// When the rest is released; `None` waits for ever.
        deadline: Option<LogicalTime>,
    },
    /// Was draining and holds nothing any more.
    Drained,
    /// Its lease ran out; it holds only unreachable allocations, and must register again.
    Lost {
        /// When that was decided.
        since: LogicalTime,
    },
}

/// One TaskManager.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskManager {
    /// The process that registered.
    pub session: TaskManagerSession,
    /// This registration.
    pub epoch: Epoch,
    /// Where jobs reach it.
    pub address: Arc<str>,
    /// What it offers.
    pub offer: Offer,
    /// The TaskManager's labels.
    pub labels: Labels,
    /// Whether it takes new slots.
    pub condition: Condition,
    /// What a lost TaskManager is when it registers again, so that an operator's cordon or drain survives the
    /// loss: `Cordoned` or `Drained`. `None` (always while it is not lost) is `Active`.
    pub returns_as: Option<Condition>,
    /// Version of `slots`: the revision of the last change.
    pub generation: Generation,
    /// The allocation in each taken slot, by index.
    pub slots: TakenSlots,
    /// What is free: the total less all allocations (dynamic), or the free slots' profiles (static).
    pub free: ResourceProfile,
    /// When it registered.
    pub registered_at: LogicalTime,
    /// The revision of its registration, or of the last change of its capabilities.
    pub registered_in: Revision,
    /// Capabilities, health and stuck slots.
    #[serde(with = "level_2")]
    pub status: WorkerStatus,
    /// The check that it fails, and the jobs that blame it. `None` is the default.
    #[serde(with = "moved_in_8")]
    pub machine_health: Option<Arc<super::machine_health::MachineHealth>>,
    /// What its launchers allow; `None` if it has none.
    #[serde(with = "moved_in_8")]
    pub launcher_rules: Option<Arc<crate::entities::workload::launchers::LauncherRules>>,
}

impl TaskManager {
    /// Whether it takes new slots.
    pub fn is_accepting(&self) -> bool {
        self.condition == Condition::Active && self.status.health == Health::Healthy
    }

    /// Slots that are granted or stuck.
    pub fn slots_used(&self) -> u32 {
        u32::try_from(self.slots.len() + self.status.stuck.len()).unwrap_or(u32::MAX)
    }

    /// Whether its lease ran out.
    pub fn is_lost(&self) -> bool {
        matches!(self.condition, Condition::Lost { .. })
    }

    /// The lowest slot index that is free at `from` or above, if the offer has one.
    pub fn lowest_free_index(&self, from: u32) -> Option<u32> {
        let mut lowest = self.slots.lowest_free(from);
        while self.status.stuck.contains_key(&lowest) {
            lowest = self.slots.lowest_free(lowest + 1);
        }
        (lowest < self.offer.slots_max()).then_some(lowest)
    }

    /// The condition in which the TaskManager returns after an absence; `None` is `Active`.
    pub fn condition_on_return(&self) -> Option<Condition> {
        match self.condition {
            Condition::Active => None,
            Condition::Cordoned => Some(Condition::Cordoned),
            Condition::Draining { .. } | Condition::Drained => Some(Condition::Drained),
            Condition::Lost { .. } => self.returns_as,
        }
    }
}
