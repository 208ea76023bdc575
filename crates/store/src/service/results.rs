//! Stores the packs of results that agents upload, and indexes a job's processes in them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use slotkeeper_api::ProblemCode;
use slotkeeper_api::cluster::store::{
    ContentId, PACK_CHUNKS_MAX, PACK_PROCESSES_MAX, Pack, Span, UNDECLARED,
};
use slotkeeper_api::workload::output::{PROCESSES_PER_PAGE, Process};
use slotkeeper_base::sync::locked;
use slotkeeper_state::{AllocationId, ClusterStore, FencingToken, Job, JobId, LogicalTime, TaskManagerId};
use tokio::sync::OnceCell;

use super::accounts::Payer;
use super::{OpenStore, ServiceError, chunk_key, unavailable};

const CONCURRENT_READS: usize = 16;
/// How long a request waits for a job's index. The read continues afterwards, for a later request.
const INDEX_WAIT: Duration = Duration::from_secs(3);

/// The two folders that a job can have in the store.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Content {
    /// The logs and the declared results of a batch.
    Results,
    /// The new files of tasks that declare no result. They give way to any other upload.
    Undeclared,
}

/// The sender and the subject of an upload.
pub struct Source {
    pub agent: TaskManagerId,
    pub job: JobId,
    pub content: Content,
}

/// The job's key prefix in the store. A later job with the same id gets another prefix.
pub(super) fn prefix_of(id: &JobId, job: &Job, content: Content) -> String {
    let prefix = prefix_from(id, job.created_at, job.earlier_tokens.map_or(0, |token| token.0));
    if content == Content::Undeclared { prefix + UNDECLARED } else { prefix }
}

/// The prefix of the same job's [`Content::Results`].
pub(super) fn results_prefix(prefix: &str) -> &str {
    prefix.strip_suffix(UNDECLARED).unwrap_or(prefix)
}

pub(super) fn prefix_from(id: &JobId, created_at: LogicalTime, earlier_tokens: u64) -> String {
    format!("jobs/{id}@{}-{earlier_tokens}", created_at.0)
}

/// The id in the name of a job's folder.
pub(super) fn job_in(prefix: &str) -> Option<JobId> {
    results_prefix(prefix).strip_prefix("jobs/")?.rsplit_once('@')?.0.parse().ok()
}

/// When the job of that folder was created.
pub(super) fn creation_in(prefix: &str) -> Option<LogicalTime> {
    results_prefix(prefix).rsplit_once('@')?.1.split_once('-')?.0.parse().ok().map(LogicalTime)
}

/// Whether the stored results of a process include files that its owner has uploaded. Agents up to 0.7.0
/// stored such files, and their warning is the only record of that. A long path may have cut its wording off,
/// so this excludes the one other warning that begins with a path.
pub(super) fn has_uploaded_files(process: &Process) -> bool {
    process.warnings.iter().any(|warning| warning.starts_with('`') && !warning.contains("` lacks results of"))
}

/// One process in a pack.
#[derive(Clone)]
pub(super) struct Stored {
    pub(super) process: Process,
    /// Where its part of the stream starts. The part ends with the record.
    start: u64,
    pub(super) record: Span,
    pub(super) chunks: Arc<[(ContentId, u64)]>,
}

/// The processes in all packs of one job.
#[derive(Default)]
pub struct JobIndex {
    processes: Mutex<Processes>,
    is_read: OnceCell<()>,
}

#[derive(Default)]
struct Processes {
    by_token: BTreeMap<u64, Stored>,
    tokens: BTreeMap<AllocationId, u64>,
    /// The token of each task's newest attempt.
    newest: BTreeMap<u32, u64>,
    /// The tokens of the processes with a warning, or with missing output or results.
    with_problems: BTreeSet<u64>,
}

impl JobIndex {
    /// Adds the processes of a pack, and returns the total number of processes.
    fn add(&self, pack: Pack) -> u64 {
        let chunks: Arc<[_]> = pack.chunks.into();
        let mut all = locked(&self.processes);
        let mut start = 0;
        for (process, record) in pack.processes {
            let token = process.fencing_token;
            all.tokens.insert(process.allocation_id, token);
            if let Some(task) = process.task {
                let newest = all.newest.entry(task.index).or_default();
                *newest = token.max(*newest);
            }
            if process.output_lost || process.result_problem.is_some() || !process.warnings.is_empty() {
                all.with_problems.insert(token);
            }

            all.by_token.insert(token, Stored { process, start, record, chunks: Arc::clone(&chunks) });
            start = record.offset.saturating_add(record.bytes);
        }
        all.tokens.len() as u64
    }

    pub fn has(&self, id: AllocationId) -> bool {
        locked(&self.processes).tokens.contains_key(&id)
    }

    pub(super) fn get(&self, id: AllocationId) -> Option<Stored> {
        let all = locked(&self.processes);
        all.by_token.get(all.tokens.get(&id)?).cloned()
    }

    pub fn process(&self, id: AllocationId) -> Option<Process> {
        self.get(id).map(|stored| stored.process)
    }

    /// The number of tasks with a stored attempt.
    pub fn task_count(&self) -> usize {
        locked(&self.processes).newest.len()
    }

    pub fn newest_of(&self, task: u32) -> Option<Process> {
        let all = locked(&self.processes);
        Some(all.by_token.get(all.newest.get(&task)?)?.process.clone())
    }

    /// At most `count` processes with a warning, or with missing output or results.
    pub fn with_problems(&self, count: usize) -> Vec<Process> {
        let all = locked(&self.processes);
        all.with_problems
            .iter()
            .take(count)
            .filter_map(|token| Some(all.by_token.get(token)?.process.clone()))
            .collect()
    }

    /// Whether the results of any process include files that the job's owner has uploaded.
    pub fn has_uploaded_files(&self) -> bool {
        let all = locked(&self.processes);
        let mut with_problems = all.with_problems.iter().filter_map(|token| all.by_token.get(token));
        with_problems.any(|stored| has_uploaded_files(&stored.process))
    }

    /// The attempts with bytes in a chunk that `is_meant`.
    pub(super) fn attempts_in(&self, is_meant: &dyn Fn(ContentId) -> bool) -> BTreeSet<AllocationId> {
        let uses_one = |Stored { start, record, chunks, .. }: &&Stored| {
            let first = chunks.partition_point(|(_, end)| end <= start);
            let last = chunks.partition_point(|(_, end)| *end < record.offset.saturating_add(record.bytes));
            chunks.iter().take(last + 1).skip(first).any(|(id, _)| is_meant(*id))
        };
        locked(&self.processes)
            .by_token
            .values()
            .filter(uses_one)
            .map(|stored| stored.process.allocation_id)
            .collect()
    }

    /// One page, by fencing token.
    pub fn list(&self, after: u64, task: Option<u32>) -> Vec<Process> {
        let all = locked(&self.processes);
        let later = all.by_token.range(after.saturating_add(1)..).map(|(_, stored)| &stored.process);
        let matches_task =
            |process: &&Process| process.task.zip(task).is_none_or(|(own, index)| own.index == index);
        later.filter(matches_task).take(PROCESSES_PER_PAGE).cloned().collect()
    }
}

impl OpenStore {
    /// The newest fencing token of the work that `agent` has run for a job without a batch.
    fn newest_token_outside_batch(
        &self,
        agent: &TaskManagerId,
        id: &JobId,
        job: &Job,
    ) -> Option<FencingToken> {
        let state = self.host.replica().read();
        let living = job.allocations.iter().filter_map(|id| state.allocations().get(id));
        let living = living.filter(|held| held.task_manager == *agent).map(|held| held.fencing_token);
        let ended =
            state.ended_allocations().iter().rev().take_while(|ended| ended.ended_at >= job.created_at);
        let ended = ended.filter(|ended| ended.job == *id && ended.task_manager == *agent);
        living.chain(ended.map(|ended| ended.fencing_token)).max()
    }

    /// Returns the payer, the job's key prefix, and the range of fencing tokens that the agent may store.
    /// Fails unless the agent has run tasks of the job.
    fn payer_for(
        &self,
        Source { agent, job: id, content }: &Source,
    ) -> Result<(Payer, String, std::ops::RangeInclusive<u64>), ServiceError> {
        let job = self.host.job(id);
        let job = job.as_ref().filter(|job| job.is_registered());
        let newest_token = job.and_then(|job| match (&job.batch, content) {
            (Some(batch), _) => batch.task_managers.get(agent).copied(),
            (None, Content::Undeclared) => self.newest_token_outside_batch(agent, id, job),
            (None, Content::Results) => None,
        });
        let gone =
            || ServiceError::new(ProblemCode::OutputRemoved, format!("job `{id}` has no tasks on `{agent}`"));
        let (job, newest_token) = job.zip(newest_token).ok_or_else(gone)?;

        let prefix = prefix_of(id, job, *content);
        let tokens = job.earlier_tokens.map_or(0, |token| token.0) + 1..=newest_token.0;
        Ok((Payer { queue: job.queue.clone(), job: Some(prefix.clone()) }, prefix, tokens))
    }

    pub async fn has_result_chunk(&self, source: &Source, id: ContentId) -> Result<bool, ServiceError> {
        let (_, prefix, _) = self.payer_for(source)?;
        Ok(self.size_of(&chunk_key(&prefix, id)).await?.is_some())
    }

    pub async fn put_result_chunk(
        &self,
        source: &Source,
        id: ContentId,
        bytes: Bytes,
    ) -> Result<(), ServiceError> {
        let (payer, prefix, _) = self.payer_for(source)?;
        self.put_chunk(&payer, &prefix, id, bytes).await
    }

    pub async fn put_pack(&self, source: &Source, mut pack: Pack) -> Result<(), ServiceError> {
        if pack.chunks.len() > PACK_CHUNKS_MAX || pack.processes.len() > PACK_PROCESSES_MAX {
            return Err(ServiceError::invalid("body", "the pack has too many chunks or processes"));
        }

        let (payer, prefix, tokens) = self.payer_for(source)?;
        // A work directory can also hold the tasks of an earlier job or cluster.
        pack.processes.retain(|(process, _)| {
            tokens.contains(&process.fencing_token)
                && self.host.replica().read().was_ever_allocated(process.allocation_id)
        });
        for (process, _) in &mut pack.processes {
            process.task_manager_id = source.agent.clone();
        }

        let bytes = serde_json::to_vec(&pack).expect("a pack is plain data");
        let key = format!("{prefix}/packs/{}", ContentId::of(&bytes));
        self.put_once(&payer, &key, bytes.into()).await?;
        if source.content == Content::Undeclared {
            self.withdraw_if_evicted(&prefix, key, &pack).await?;
        }
        if let Some(index) = self.session.indexes.get(&prefix) {
            let count = index.add(pack);
            self.session.indexes.insert(prefix, index, count);
        }

        // A later leader may have read the job's index before this write. The barrier then fails, and the
        // agent uploads again.
        self.host.read_barrier().await
    }

    /// A folder of a job, and its index. `None` if the store cannot have that folder.
    pub async fn index(
        &self,
        id: &JobId,
        content: Content,
    ) -> Result<Option<(String, Arc<JobIndex>)>, ServiceError> {
        let Some(job) = self.host.job(id).filter(|job| job.is_registered()) else { return Ok(None) };
        let prefix = prefix_of(id, &job, content);
        let may_exist = match content {
            Content::Results => job.batch.is_some(),
            Content::Undeclared => {
                let is_counted = *self.session.is_counted.borrow();
                !is_counted || self.accounts().jobs.contains_key(&prefix)
            }
        };
        // A new cluster has stored nothing before its leader has recorded the store.
        if !may_exist || self.service.stores.known() == ClusterStore::Undecided {
            return Ok(None);
        }

        let indexes = &self.session.indexes;
        let index = indexes.get(&prefix).unwrap_or_else(|| indexes.insert(prefix.clone(), Arc::default(), 0));
        if !index.is_read.initialized() {
            if let Some(problem) = locked(&self.service.read_problem).as_ref() {
                return Err(unavailable(problem));
            }

            let (this, prefix, index) = (self.clone(), prefix.clone(), Arc::clone(&index));
            let reading = tokio::spawn(async move {
                index.is_read.get_or_try_init(|| this.read_index(&prefix, &index)).await.copied()
            });
            let read = tokio::time::timeout(INDEX_WAIT, reading).await.ok().and_then(Result::ok);
            read.ok_or_else(|| unavailable("it has not listed the job's results yet"))??;
        }
        Ok(Some((prefix, index)))
    }

    /// Whether a failure to get an index means only that reading it takes longer.
    pub fn is_available(&self) -> bool {
        self.service.is_readable()
    }

    async fn read_index(&self, prefix: &str, index: &Arc<JobIndex>) -> Result<(), ServiceError> {
        let packs_prefix = format!("{prefix}/packs");
        let keys =
            self.service.store()?.list(&packs_prefix, Vec::new(), |all, found| all.push(found.key)).await;
        let keys = futures::stream::iter(self.service.note_read(keys)?);

        let mut packs =
            keys.map(|key| async move { self.get(&key).await }).buffer_unordered(CONCURRENT_READS);
        let mut count = 0;
        while let Some(bytes) = packs.try_next().await? {
            // Skip a damaged pack. Readers then report its tasks as missing.
            if let Some(pack) = bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()) {
                count = index.add(pack);
            }
        }

        if self.session.indexes.get(prefix).is_some() {
            self.session.indexes.insert(prefix.to_owned(), Arc::clone(index), count);
        }
        Ok(())
    }
}
