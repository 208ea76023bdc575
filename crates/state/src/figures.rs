//! The counts of slots, waiting work and jobs that the API and the metrics show.
//!
//! Each figure is defined here once. None passes over all jobs or TaskManagers, and `apply` reads none.

use std::collections::BTreeMap;
use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

use crate::capacity::{Availability, EquivalenceClass, Totals};
use crate::{CowMap, Job, JobId, QueueName, SessionNumber, State, TaskManager, limits};

/// The requests that wait for slots in a leader's memory. They are not part of the state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingRequests {
    /// The leadership session in which they wait. They end with that session.
    pub session: SessionNumber,
    /// The requested slots, by job.
    pub slots: CowMap<JobId, u64>,
}

impl WaitingRequests {
    /// The slots that the requests of a job wait for.
    pub fn slots_for(&self, id: &JobId, job: &Job) -> u64 {
        if job.is_registered() { self.slots.get(id).copied().unwrap_or(0) } else { 0 }
    }
}

/// The slots of one TaskManager, or of all. A dynamic offer counts its free resources in default slots.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SlotCounts {
    /// The held, free and unavailable slots together.
    pub total: u64,
    /// The slots that a request of any job can get.
    pub free: u64,
    /// The slots that no job holds, and that are not free. A lost TaskManager has none.
    pub unavailable: u64,
}

impl SlotCounts {
    pub fn for_task_manager(task_manager: &TaskManager) -> Self {
        let standing = Availability::for_task_manager(task_manager);
        let mut totals = Totals::default();
        totals.add(standing, &EquivalenceClass::alone(task_manager), 1);
        Self::from_totals(totals, task_manager.stuck_slots())
    }

    fn from_totals(totals: Totals, stuck_slots: u64) -> Self {
        Self {
            total: totals.slots_total,
            free: totals.slots_free,
            unavailable: totals.slots_unavailable + stuck_slots,
        }
    }
}

impl TaskManager {
    /// The slots whose work could not be stopped. A lost TaskManager counts none.
    pub(crate) fn stuck_slots(&self) -> u64 {
        if self.is_lost() { 0 } else { limits::to_u64(self.status.stuck.len()) }
    }
}

impl Job {
    /// Whether all work that `run` or a like request has launched in the job has ended, and the job stays
    /// only for its output and files. The next request for slots makes the job active again.
    pub fn is_ended_run(&self) -> bool {
        // A framework's job is active also without slots. `run` marks a job that it leaves by a long lease.
        let has_live_master =
            self.job_master_id.is_some() && self.lease_ms != Some(limits::ENDED_RUN_LEASE_MS);

        self.has_run
            && self.is_registered()
            && self.usage.slots == 0
            && self.batch.is_none()
            && self.requirements.is_empty()
            && !has_live_master
    }
}

/// Counts over the jobs of a queue and its descendants, or of the cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WorkCounts {
    /// The jobs that have not ended. They include the waiting ones.
    pub jobs_active: u64,
    /// The jobs that lack slots.
    pub jobs_waiting: u64,
    /// The slots that requirements, batches and waiting requests lack.
    pub pending_slots: u64,
}

impl AddAssign for WorkCounts {
    fn add_assign(&mut self, other: Self) {
        self.jobs_active += other.jobs_active;
        self.jobs_waiting += other.jobs_waiting;
        self.pending_slots += other.pending_slots;
    }
}

/// The [`WorkCounts`] of the cluster and of each queue.
#[derive(Debug, Clone, Default)]
pub struct WorkFigures {
    pub cluster: WorkCounts,
    by_queue: BTreeMap<QueueName, WorkCounts>,
}

impl WorkFigures {
    pub fn in_queue(&self, name: &QueueName) -> WorkCounts {
        self.by_queue.get(name).copied().unwrap_or_default()
    }

    fn add(&mut self, state: &State, leaf: &QueueName, counts: WorkCounts) {
        self.cluster += counts;
        for (name, _) in state.queue_path(leaf) {
            *self.by_queue.entry(name.clone()).or_default() += counts;
        }
    }
}

impl State {
    /// The slots of the TaskManagers that are not lost.
    pub fn slot_counts(&self) -> SlotCounts {
        SlotCounts::from_totals(self.indexes.capacity.totals_without_lost(), self.indexes.stuck_slots)
    }

    /// Passes over the queues, and over the jobs that have a waiting request.
    pub fn work_figures(&self, requests: &WaitingRequests) -> WorkFigures {
        let mut figures = WorkFigures::default();
        for (leaf, _) in self.queues.iter().filter(|(_, queue)| queue.jobs > 0) {
            let load = self.queue_load(leaf);
            let counts = WorkCounts {
                jobs_active: self.active_jobs(leaf).saturating_sub(self.indexes.ended_runs_by_queue.of(leaf)),
                jobs_waiting: load.waiting_jobs,
                pending_slots: load.pending_slots,
            };
            figures.add(self, leaf, counts);
        }

        for (id, slots) in &requests.slots {
            let Some(job) = self.jobs.get(id).filter(|job| job.is_registered()) else { continue };
            let counts = WorkCounts {
                jobs_active: u64::from(job.is_ended_run()),
                // A job whose requirements lack slots is counted already.
                jobs_waiting: u64::from(job.pending() == 0),
                pending_slots: *slots,
            };
            figures.add(self, &job.queue, counts);
        }
        figures
    }
}
