//! Why a TaskManager is unhealthy: it says so itself, or it fails the tasks that others complete.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{JobId, LogicalTime, QueueName, State, TaskManagerId};

/// So many jobs must blame a TaskManager, without a success of their queues there, before it is quarantined.
pub(crate) const BLAMES_MIN: usize = 3;

/// A job whose task failed on the TaskManager and succeeded elsewhere.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blame {
    pub(crate) job: JobId,
    pub(crate) queue: QueueName,
    /// The queue at the top of its path. One tenant may have all queues below that.
    pub(crate) top_queue: QueueName,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineHealth {
    /// The check that its agent fails.
    pub problem: Option<Arc<str>>,
    /// Oldest first.
    pub blames: Vec<Blame>,
    /// Whether the quarantine is for all work, and not only for the batches of the blaming queues.
    pub is_quarantined_for_all: bool,
    pub quarantined_until: Option<LogicalTime>,
}

impl MachineHealth {
    pub fn takes_no_work(&self) -> bool {
        self.problem.is_some() || self.is_quarantined_for_all
    }

    /// The queues whose batches avoid it.
    pub(crate) fn quarantining_queues(&self) -> BTreeSet<&QueueName> {
        let queues = self.blames.iter().map(|blame| &blame.queue);
        let blames_of = |queue: &QueueName| self.blames.iter().filter(|blame| blame.queue == *queue).count();
        queues.filter(|queue| blames_of(queue) >= BLAMES_MIN).collect()
    }
}

impl State {
    pub fn machine_health(&self, id: &TaskManagerId) -> Option<&MachineHealth> {
        self.task_managers.get(id)?.machine_health.as_deref()
    }

    /// The TaskManagers that fail a check or are blamed.
    pub fn doubtful_machines(&self) -> impl Iterator<Item = (&TaskManagerId, &MachineHealth)> {
        self.task_managers.iter().filter_map(|(id, known)| Some((id, known.machine_health.as_deref()?)))
    }
}
