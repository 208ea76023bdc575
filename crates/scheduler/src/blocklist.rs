//! Blocklist input to the planner: TaskManagers to skip for now, for one job or for all.
//!
//! A lookup costs O(log n). A plan pays only for the entries of its own job and the global ones.
//! `leader/scheduling/blocklist.rs` decides what is listed and for how long.

use std::collections::{BTreeMap, BTreeSet};

use slotkeeper_state::capacity::EquivalenceClass;
use slotkeeper_state::{JobId, TaskManagerId};

/// TaskManagers to avoid, for one job or for all.
#[derive(Debug, Clone, Default)]
pub struct Blocklist {
    by_job: BTreeMap<JobId, BTreeSet<TaskManagerId>>,
    for_all: BTreeSet<TaskManagerId>,
}

/// Reserved TaskManagers, each with its class after the reserved slots. Other work may take only what is free
/// in that class. `None` reserves the TaskManager whole.
pub(crate) type Reserved = BTreeMap<TaskManagerId, Option<EquivalenceClass>>;

/// What the reservations leave of a TaskManager. Each builds on the earlier ones, so the last one counts.
pub(crate) fn spare_of<'a>(
    reserved: &[&'a Reserved],
    id: &TaskManagerId,
) -> Option<&'a Option<EquivalenceClass>> {
    reserved.iter().rev().find_map(|reserved| reserved.get(id))
}

/// What one job avoids.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Avoided<'a> {
    for_job: Option<&'a BTreeSet<TaskManagerId>>,
    for_all: &'a BTreeSet<TaskManagerId>,
    /// The reservations that bind the job, oldest first.
    pub(crate) reserved: &'a [&'a Reserved],
}

impl Blocklist {
    /// Blocks a TaskManager for `job`, or for all jobs if it is `None`.
    pub fn avoid(&mut self, task_manager: &TaskManagerId, job: Option<&JobId>) {
        match job {
            Some(job) => self.by_job.entry(job.clone()).or_default().insert(task_manager.clone()),
            None => self.for_all.insert(task_manager.clone()),
        };
    }

    /// Undoes [`Self::avoid`].
    pub fn allow(&mut self, task_manager: &TaskManagerId, job: Option<&JobId>) {
        let Some(job) = job else {
            self.for_all.remove(task_manager);
            return;
        };
        if let Some(avoided) = self.by_job.get_mut(job) {
            avoided.remove(task_manager);
            if avoided.is_empty() {
                self.by_job.remove(job);
            }
        }
    }

    /// The TaskManagers that are blocked specifically for `job`, if any.
    pub fn by(&self, job: &JobId) -> Option<&BTreeSet<TaskManagerId>> {
        self.by_job.get(job)
    }

    /// Whether `job` avoids the TaskManager.
    pub fn blocks(&self, job: &JobId, task_manager: &TaskManagerId) -> bool {
        self.of(job).is_blocked(task_manager)
    }

    pub(crate) fn of(&self, job: &JobId) -> Avoided<'_> {
        Avoided { for_job: self.by_job.get(job), for_all: &self.for_all, reserved: &[] }
    }
}

impl<'a> Avoided<'a> {
    pub(crate) fn contains(&self, id: &TaskManagerId) -> bool {
        self.is_blocked(id) || self.reserved.iter().any(|reserved| reserved.contains_key(id))
    }

    /// How many slots of `part` the TaskManager may still give.
    pub(crate) fn allowance(&self, id: &TaskManagerId, part: &crate::filter::Part<'_>) -> u32 {
        match spare_of(self.reserved, id) {
            _ if self.is_blocked(id) => 0,
            Some(spare) => spare.as_ref().map_or(0, |spare| part.fits(spare)),
            None => u32::MAX,
        }
    }

    /// Whether work failed to start there a moment ago.
    pub(crate) fn is_blocked(&self, id: &TaskManagerId) -> bool {
        self.for_all.contains(id) || self.for_job.is_some_and(|avoided| avoided.contains(id))
    }

    /// Each once.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &'a TaskManagerId> + use<'a> {
        self.with_repeats().collect::<BTreeSet<_>>().into_iter()
    }

    pub(crate) fn with_repeats(&self) -> impl Iterator<Item = &'a TaskManagerId> + use<'a> {
        let reserved = self.reserved.iter().flat_map(|reserved| reserved.keys());
        self.for_all.iter().chain(self.for_job.into_iter().flatten()).chain(reserved)
    }
}
