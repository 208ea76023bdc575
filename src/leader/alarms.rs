//! Alarms that the leader raises for the operator. Each raise and each clear is logged once.

use std::sync::{Mutex, PoisonError};

use crate::telemetry::LeaseMetrics;

/// Something that needs a person.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Alarm {
    /// So many TaskManagers are silent at once that none is declared lost: the fault may be on our side. It ends when
    /// enough of them report again, or when `mass_loss_share_percent` is raised.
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
                "the leader's disk is full and it takes no new writes until there is room on it or on another voter's"
            ),
        }
    }
}

/// The alarms of this node.
#[derive(Debug, Default)]
pub(crate) struct Alarms(Mutex<Option<Alarm>>);

impl Alarms {
    /// What is raised.
    pub(crate) fn raised(&self) -> Vec<Alarm> {
        self.current().iter().copied().collect()
    }

    /// Sets or clears the alarm.
    pub(crate) fn set(&self, alarm: Option<Alarm>, metrics: &LeaseMetrics) {
        let before = std::mem::replace(&mut *self.current(), alarm);
        metrics.mass_loss_guard.set(i64::from(alarm.is_some()));
        match (before, alarm) {
            (None, Some(alarm)) => tracing::warn!(alarm = alarm.code(), "{alarm}"),
            (Some(alarm), None) => tracing::info!(alarm = alarm.code(), "the alarm is over"),
            _ => {}
        }
    }

    fn current(&self) -> std::sync::MutexGuard<'_, Option<Alarm>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
