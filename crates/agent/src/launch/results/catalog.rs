//! The processes that an agent has files of, by job. The cluster does not remember where each task ran.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

use serde::{Deserialize, Serialize};
use slotkeeper_api::ids::JobId;
use slotkeeper_api::workload::output::{PROCESSES_PER_PAGE, Process};
use slotkeeper_api::workload::relay::ProcessFilter;
use uuid::Uuid;

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) job_id: JobId,
    pub(super) process: Process,
    /// Whether the task has left neither output nor a file. Another task may have its directory.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_empty: bool,
}

impl Entry {
    /// From an allocation as the API shows it.
    pub(super) fn of(allocation: &serde_json::Value, running: bool) -> Option<Self> {
        let job_id = allocation.get("job_id")?.as_str()?.parse().ok()?;
        let mut process = Process::deserialize(allocation).ok()?;
        process.running = running;
        Some(Self { job_id, process, is_empty: false })
    }

    pub(super) fn id(&self) -> Uuid {
        self.process.allocation_id.0
    }

    pub(super) fn is_of_batch(&self) -> bool {
        self.process.task.is_some_and(|task| task.batch)
    }

    /// Whether only the agent's journal has it.
    pub(super) fn has_no_directory(&self) -> bool {
        self.process.removed || (self.is_empty && !self.process.running)
    }

    fn passes(&self, filter: ProcessFilter) -> bool {
        let Process { stored, running, store_pending, removed, work_removed, .. } = self.process;
        let is_unstored = !stored || running || store_pending;
        match filter {
            ProcessFilter::All => true,
            ProcessFilter::Unstored => is_unstored,
            ProcessFilter::UnstoredOrRemoved => is_unstored || removed || work_removed,
        }
    }
}

/// Fencing tokens and ids, by job.
#[derive(Default)]
struct JobIndex(BTreeMap<JobId, BTreeSet<(u64, Uuid)>>);

impl JobIndex {
    fn set(&mut self, entry: &Entry, is_listed: bool) {
        let item = (entry.process.fencing_token, entry.id());
        if is_listed {
            self.0.entry(entry.job_id.clone()).or_default().insert(item);
        } else if let Some(of_job) = self.0.get_mut(&entry.job_id) {
            of_job.remove(&item);
            if of_job.is_empty() {
                self.0.remove(&entry.job_id);
            }
        }
    }

    fn ids(&self, job: &JobId, after: u64) -> impl Iterator<Item = &Uuid> + use<'_> {
        let later = (Excluded((after, Uuid::max())), Unbounded);
        self.0.get(job).into_iter().flat_map(move |ids| ids.range(later)).map(|(_, id)| id)
    }
}

#[derive(Default)]
pub(super) struct Catalog {
    entries: BTreeMap<Uuid, Entry>,
    by_job: JobIndex,
    /// The entries that pass a filter, so that a filtered list need not look at a job's other tasks.
    unsettled: JobIndex,
}

impl Catalog {
    pub(super) fn insert(&mut self, entry: Entry) {
        self.remove(entry.id());
        self.by_job.set(&entry, true);
        self.unsettled.set(&entry, entry.passes(ProcessFilter::UnstoredOrRemoved));
        self.entries.insert(entry.id(), entry);
    }

    pub(super) fn get(&self, id: Uuid) -> Option<Entry> {
        self.entries.get(&id).cloned()
    }

    pub(super) fn is_empty(&self, id: Uuid) -> bool {
        self.entries.get(&id).is_some_and(|entry| entry.is_empty)
    }

    pub(super) fn mark_empty(&mut self, id: Uuid) {
        self.entries.entry(id).and_modify(|entry| entry.is_empty = true);
    }

    /// Returns the changed entry.
    pub(super) fn change(&mut self, id: Uuid, change: impl FnOnce(&mut Process)) -> Option<Entry> {
        let entry = self.entries.get_mut(&id)?;
        change(&mut entry.process);
        self.unsettled.set(entry, entry.passes(ProcessFilter::UnstoredOrRemoved));
        Some(entry.clone())
    }

    pub(super) fn remove(&mut self, id: Uuid) {
        let Some(entry) = self.entries.remove(&id) else { return };
        self.by_job.set(&entry, false);
        self.unsettled.set(&entry, false);
    }

    /// By fencing token.
    fn of_job(&self, job: &JobId, after: u64) -> impl Iterator<Item = &Entry> {
        self.by_job.ids(job, after).filter_map(|id| self.entries.get(id))
    }

    pub(super) fn list(
        &self,
        job: &JobId,
        after: u64,
        task: Option<u32>,
        filter: ProcessFilter,
    ) -> Vec<Process> {
        let index = if filter == ProcessFilter::All { &self.by_job } else { &self.unsettled };
        let entries = index.ids(job, after).filter_map(|id| self.entries.get(id));
        let is_of_task =
            |entry: &Entry| entry.process.task.zip(task).is_none_or(|(own, index)| own.index == index);
        let meant = entries.filter(|entry| entry.passes(filter) && is_of_task(entry));
        meant.take(PROCESSES_PER_PAGE).map(|entry| entry.process.clone()).collect()
    }

    pub(super) fn jobs_with_batches(&self) -> Vec<JobId> {
        self.by_job.0.keys().filter(|job| self.of_job(job, 0).any(Entry::is_of_batch)).cloned().collect()
    }

    pub(super) fn ended_tasks(&self, job: &JobId, up_to: u64) -> Vec<Entry> {
        let old = self.of_job(job, 0).take_while(|entry| entry.process.fencing_token <= up_to);
        old.filter(|entry| entry.is_of_batch() && !entry.process.running).cloned().collect()
    }

    /// The tasks whose allocations have not ended here.
    pub(super) fn running_tasks(&self) -> impl Iterator<Item = &Entry> {
        self.entries.values().filter(|entry| entry.process.task.is_some() && entry.process.running)
    }

    pub(super) fn without_directory(&self) -> Vec<Entry> {
        self.entries.values().filter(|entry| entry.has_no_directory()).cloned().collect()
    }
}
