//! Alarms that the leader raises for the operator. Each raise and each clear is logged once.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use slotkeeper_base::logging;
use slotkeeper_base::sync::locked;
use slotkeeper_state::TaskManagerId;

use slotkeeper_telemetry::LeaseMetrics;

/// A condition that needs an operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Alarm {
    /// So many TaskManagers are silent at once that none is declared lost: the fault may be on our side. It
    /// ends when enough of them report again, or when `mass_loss_share_percent` is raised.
    MassLoss {
        /// TaskManagers that are silent.
        silent: usize,
        /// TaskManagers that are not lost.
        task_managers: usize,
    },
    /// The leader's disk is full and no other voter had room, so that no new writes are taken.
    DiskFull,
}

impl Alarm {
    /// The stable name in answers.
    ///
    /// - Alarm `mass_loss`: [Many workers are
    ///   silent](../operating/troubleshooting.md#many-workers-are-silent), so the leader declares none of
    ///   them lost.
    /// - Alarm `disk_full`: A server's [disk is full](../operating/troubleshooting.md#the-disk-is-full).
    pub fn code(&self) -> &'static str {
        match self {
            Self::MassLoss { .. } => "mass_loss",
            Self::DiskFull => "disk_full",
        }
    }
}

impl std::fmt::Display for Alarm {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::MassLoss { silent, task_managers } => write!(
                f,
                "{silent} of {task_managers} TaskManagers are silent; none is declared lost until they report again or \
                 the setting mass_loss_share_percent is raised"
            ),
            Self::DiskFull => write!(
                f,
                "the leader's disk is full and it takes no new writes until there is room on it or on another voter's; \
                 it lacks bytes or inodes, see `df -h` and `df -i`"
            ),
        }
    }
}

/// The alarms of this node.
#[derive(Debug, Default)]
pub(crate) struct Alarms {
    mass_loss: Mutex<Option<Alarm>>,
    /// Ids under which a second agent tried to register, each with the end of its alarm.
    duplicate_ids: Mutex<BTreeMap<TaskManagerId, Instant>>,
}

/// How long the alarm outlasts the second agent's last attempt, and how many ids it names.
const DUPLICATE_ID_ALARM: Duration = Duration::from_secs(60);
const DUPLICATE_IDS_MAX: usize = 100;

impl Alarms {
    /// Notes that a second agent tried to register as `id`.
    pub(crate) fn note_duplicate_id(&self, id: &TaskManagerId, now: Instant) {
        let mut ids = locked(&self.duplicate_ids);
        ids.retain(|_, until| *until > now);
        if (ids.len() < DUPLICATE_IDS_MAX || ids.contains_key(id))
            && ids.insert(id.clone(), now + DUPLICATE_ID_ALARM).is_none()
        {
            logging::warn!(alarm = "duplicate_task_manager_id", task_manager = %id, "two running agents have one id");
        }
    }

    pub(crate) fn duplicate_ids(&self, now: Instant) -> Vec<TaskManagerId> {
        let ids = locked(&self.duplicate_ids);
        ids.iter().filter(|(_, until)| **until > now).map(|(id, _)| id.clone()).collect()
    }

    /// What is raised.
    pub(crate) fn raised(&self) -> Vec<Alarm> {
        self.current().iter().copied().collect()
    }

    /// Sets or clears the alarm.
    pub(crate) fn set(&self, alarm: Option<Alarm>, metrics: &LeaseMetrics) {
        let before = std::mem::replace(&mut *self.current(), alarm);
        metrics.mass_loss_guard.set(i64::from(alarm.is_some()));
        match (before, alarm) {
            (None, Some(alarm)) => logging::warn!(alarm = alarm.code(), "{alarm}"),
            (Some(alarm), None) => logging::info!(alarm = alarm.code(), "the alarm is over"),
            _ => {}
        }
    }

    fn current(&self) -> std::sync::MutexGuard<'_, Option<Alarm>> {
        locked(&self.mass_loss)
    }
}
