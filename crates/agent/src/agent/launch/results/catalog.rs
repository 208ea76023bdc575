//! The processes that an agent has files of, by job. The cluster does not remember where each task ran.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

use serde::{Deserialize, Serialize};
use slotkeeper_api::ids::JobId;
use slotkeeper_api::output::{PROCESSES_PER_PAGE, Process};
use uuid::Uuid;

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) job_id: JobId,
    pub(super) process: Process,
}

impl Entry {
    /// From an allocation as the API shows it.
    pub(super) fn of(allocation: &serde_json::Value, running: bool) -> Option<Self> {
        let job_id = allocation.get("job_id")?.as_str()?.parse().ok()?;
        let mut process = Process::deserialize(allocation).ok()?;
        process.running = running;
        Some(Self { job_id, process })
    }

    pub(super) fn id(&self) -> Uuid {
        self.process.allocation_id.0
    }

    pub(super) fn is_of_batch(&self) -> bool {
        self.process.task.is_some_and(|task| task.batch)
    }
}

#[derive(Default)]
pub(super) struct Catalog {
    entries: BTreeMap<Uuid, Entry>,
    /// Fencing tokens and ids.
    by_job: BTreeMap<JobId, BTreeSet<(u64, Uuid)>>,
}

impl Catalog {
    pub(super) fn insert(&mut self, entry: Entry) {
        self.remove(entry.id());
        self.by_job
            .entry(entry.job_id.clone())
            .or_default()
            .insert((entry.process.fencing_token, entry.id()));
        self.entries.insert(entry.id(), entry);
    }

    pub(super) fn get(&self, id: Uuid) -> Option<Entry> {
        self.entries.get(&id).cloned()
    }

    /// Returns the changed entry.
    pub(super) fn change(&mut self, id: Uuid, change: impl FnOnce(&mut Process)) -> Option<Entry> {
        change(&mut self.entries.get_mut(&id)?.process);
        self.get(id)
    }

    pub(super) fn remove(&mut self, id: Uuid) {
        let Some(entry) = self.entries.remove(&id) else { return };
        let Some(of_job) = self.by_job.get_mut(&entry.job_id) else { return };
        of_job.remove(&(entry.process.fencing_token, id));
        if of_job.is_empty() {
            self.by_job.remove(&entry.job_id);
        }
    }

    /// By fencing token.
    fn of_job(&self, job: &JobId, after: u64) -> impl Iterator<Item = &Entry> {
        let later = (Excluded((after, Uuid::max())), Unbounded);
        let ids = self.by_job.get(job).into_iter().flat_map(move |ids| ids.range(later));
        ids.filter_map(|(_, id)| self.entries.get(id))
    }

    pub(super) fn list(&self, job: &JobId, after: u64, task: Option<u32>) -> Vec<Process> {
        let is_meant =
            |process: &&Process| process.task.zip(task).is_none_or(|(own, index)| own.index == index);
        self.of_job(job, after)
            .map(|entry| &entry.process)
            .filter(is_meant)
            .take(PROCESSES_PER_PAGE)
            .cloned()
            .collect()
    }

    pub(super) fn jobs_with_batches(&self) -> Vec<JobId> {
        self.by_job.keys().filter(|job| self.of_job(job, 0).any(Entry::is_of_batch)).cloned().collect()
    }

    pub(super) fn ended_tasks(&self, job: &JobId, up_to: u64) -> Vec<Entry> {
        let old = self.of_job(job, 0).take_while(|entry| entry.process.fencing_token <= up_to);
        old.filter(|entry| entry.is_of_batch() && !entry.process.running).cloned().collect()
    }

    /// The tasks of batches whose allocations have not ended here.
    pub(super) fn running_tasks(&self) -> impl Iterator<Item = &Entry> {
        self.entries.values().filter(|entry| entry.is_of_batch() && entry.process.running)
    }

    pub(super) fn removed(&self) -> Vec<Entry> {
        self.entries.values().filter(|entry| entry.process.removed).cloned().collect()
    }
}
