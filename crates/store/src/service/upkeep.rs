//! The leader removes from the store what is no longer needed.
//!
//! - A job's results go when it is deleted, or when its batch has ended longer ago than the retention.
//!   They stay while another batch reads them.
//! - The results of a job that the leader has never seen go only by their age, if it may be missing only
//!   from the backup that the cluster was restored from.
//! - A folder goes an hour after the last job or Flink version that could start a process from it.
//! - Nothing goes while another cluster uses the store, such as the original of a trial restore.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use slotkeeper_api::flink;
use slotkeeper_api::workload::launch_terms::LaunchTerms;
use slotkeeper_api::workload::work_files::{StoredDir, WorkFiles};
use slotkeeper_base::sync::locked;
use slotkeeper_state::history::Summary;
use slotkeeper_state::{
    BatchJob, BatchPhase, ClusterStore, Holdings, Launch, LogicalTime, QueueName, State, StorePlace, limits,
};

use super::accounts::{JobUse, in_blocks};
use super::results::Content;
use super::retries::Part;
use super::{Host, OpenStore, ServiceError, StoreService, chunk_key, dirs, results};
use crate::Object;

/// Released log filters name this target.
const LOG_TARGET: &str = "slotkeeper::http::store::upkeep";
const PAUSE: Duration = Duration::from_secs(1);
const SWEEP_INTERVAL: Duration = Duration::from_secs(600);
const UNUSED_DIR_GRACE: Duration = Duration::from_secs(3_600);

/// The leader's clean-up. A part that fails holds up no other part.
pub async fn clean(service: Arc<StoreService>, host: Arc<dyn Host>) {
    let clock = host.clock();
    let mut swept: Option<((tokio::time::Instant, u64), Instant)> = None;
    loop {
        let mut pause = PAUSE;
        // An outage must not lengthen the backoff.
        if service.is_readable()
            && service.stores.current().is_ok()
            && let Ok(store) = service.open(Arc::clone(&host))
        {
            let interval = SWEEP_INTERVAL.min(store.service.retention / 2);
            // A repair can bring back what was removed while a server was away.
            let occasion = (store.session.began_at, store.report().repairs);
            if swept.map_or(occasion.1 > 0, |(last, _)| last != occasion) {
                // It can also bring back results that an index lacks.
                store.session.indexes.clear();
            }
            let is_recent = |(last, at)| last == occasion && clock.now() < at + interval;
            let is_sweep_due = !swept.is_some_and(is_recent);
            store.clean_part(Part::Folders, is_sweep_due).await;
            store.clean_part(Part::History, is_sweep_due).await;
            if is_sweep_due {
                swept = Some((occasion, clock.now()));
            }

            let began = clock.now();
            let unneeded = store.unneeded_jobs().await;
            // With very many jobs the search takes at most a hundredth of one core.
            pause = pause.max((clock.now() - began) * 100);
            store.remove_jobs(unneeded).await;
        }
        tokio::time::sleep(pause).await;
    }
}

/// What the state knows of the job of a folder in the store.
struct KnownJob {
    /// `None` for a job in a segment with several queues.
    queue: Option<QueueName>,
    is_deleted: bool,
    /// At or after the end of its batch.
    ended_by: Option<LogicalTime>,
}

fn job_of(state: &State, prefix: &str) -> Option<KnownJob> {
    let id = results::job_in(prefix)?;
    let prefix = results::results_prefix(prefix);
    if let Some(job) = state.jobs().get(&id) {
        let ended_by = job.batch.as_ref().map_or(Some(job.created_at), |batch| batch.ended_at);
        let known = KnownJob { queue: Some(job.queue.clone()), is_deleted: !job.is_registered(), ended_by };
        return (results::prefix_of(&id, job, Content::Results) == prefix).then_some(known);
    }
    if let Some(job) = state.history().jobs.get(&id).map(|job| &job.summary) {
        let known =
            KnownJob { queue: Some(job.queue.clone()), is_deleted: false, ended_by: Some(job.ended_at) };
        return (results::prefix_from(&id, job.created_at, job.earlier_tokens) == prefix).then_some(known);
    }

    let segment = state.history().segment_of(&id)?;
    let queues = &segment.counts.by_queue;
    let queue = if queues.len() == 1 { queues.keys().next().cloned() } else { None };
    Some(KnownJob { queue, is_deleted: false, ended_by: Some(segment.ends.1) })
}

/// For a job that the state lacks. A shared store may also have the jobs of another cluster.
fn is_known_as_deleted(state: &State, prefix: &str) -> bool {
    let ClusterStore::Recorded { record, knows_jobs_since } = state.store() else { return false };
    record.place == StorePlace::Replicated && results::creation_in(prefix) >= Some(*knows_jobs_since)
}

/// The folder of a batch, and until when a task may start from it. A task that has succeeded runs again only
/// if its results were lost.
fn dir_of_batch(
    files: &WorkFiles,
    has_succeeded: bool,
    ended_at: Option<LogicalTime>,
    retention_ms: u64,
) -> Option<(String, LogicalTime)> {
    let kept_ms = match has_succeeded {
        false => retention_ms,
        true if files.results.len() > files.required.len() => {
            retention_ms.min(limits::RETRY_INPUTS_RETENTION_MS)
        }
        true => return None,
    };
    Some((dirs::key_of(files.dir.as_ref()?), ended_at.map_or(LogicalTime(u64::MAX), |at| at.after(kept_ms))))
}

/// A table names the tasks for as long as their output stays, so it also outlasts a success.
fn further_dir(
    json: &str,
    ended_at: Option<LogicalTime>,
    retention_ms: u64,
) -> Option<(String, LogicalTime)> {
    let files = WorkFiles { dir: serde_json::from_str(json).ok()?, ..WorkFiles::default() };
    dir_of_batch(&files, false, ended_at, retention_ms)
}

pub(super) fn dirs_of_packed(job: &Summary, retention_ms: u64) -> Vec<(String, LogicalTime)> {
    let ended_at = Some(job.ended_at);
    let files = job.files.as_ref().and_then(|json| serde_json::from_str(json).ok()).unwrap_or_default();
    let submitted =
        dir_of_batch(&files, job.end.phase == Some(BatchPhase::Succeeded), ended_at, retention_ms);
    job.further_dirs
        .iter()
        .filter_map(|json| further_dir(json, ended_at, retention_ms))
        .chain(submitted)
        .collect()
}

fn dirs_of_unpacked(batch: &BatchJob, retention_ms: u64) -> Vec<(String, LogicalTime)> {
    let ended_at = batch.ended_at;
    let files = batch.launch().and_then(|launch| LaunchTerms(&launch.env).files().ok()).unwrap_or_default();
    let submitted = dir_of_batch(&files, batch.phase() == BatchPhase::Succeeded, ended_at, retention_ms);
    batch
        .further_dirs()
        .filter_map(|json| further_dir(json, ended_at, retention_ms))
        .chain(submitted)
        .collect()
}

fn batches(state: &State) -> impl Iterator<Item = &BatchJob> {
    state.jobs().values().filter(|job| job.is_registered()).filter_map(|job| job.batch.as_deref())
}

/// The keys of the folders from which a task may still start.
fn needed_dirs(state: &State, retention_ms: u64) -> BTreeSet<String> {
    let stored = state.history().segments.values().flat_map(|segment| segment.file.dirs.clone());
    let mut needed = dirs_in_use(state, retention_ms);
    needed.extend(stored.filter(|(_, until)| state.now() < *until).map(|(key, _)| key));
    needed
}

/// Leaves out the files of the history, which also name the folders of deleted jobs.
fn dirs_in_use(state: &State, retention_ms: u64) -> BTreeSet<String> {
    let batches = batches(state).flat_map(|batch| dirs_of_unpacked(batch, retention_ms));
    let packed = state.history().jobs.values().flat_map(|job| dirs_of_packed(&job.summary, retention_ms));
    let of_batches = batches.chain(packed).filter(|(_, until)| state.now() < *until);

    let others =
        state.allocations().values().filter(|held| held.batch_task().is_none()).map(|held| &held.work);
    let services = state.jobs().values().filter(|job| job.is_registered() && job.batch.is_none());
    let declared = services.flat_map(|job| job.requirements.values()).flat_map(|line| line.kept_terms());
    let declared = declared.map(|terms| &terms.work);
    let of_work =
        others.chain(declared).filter_map(|work| work.as_ref()?.launch.as_ref()).flat_map(dirs_of_launch);

    let elections = state.elections().all().iter().filter(|(name, _)| name.as_str().starts_with("flink."));
    let records = elections.flat_map(|(_, election)| election.records.iter());
    let of_flink = records.filter_map(|(key, record)| flink::dir_in_record(key.as_str(), &record.value));

    let scheduled = state.schedules().values().flat_map(|schedule| schedule.spec.jobs());
    let of_schedules = scheduled.filter_map(|job| job.launch()).flat_map(dirs_of_launch);

    let others = of_work.chain(of_flink).chain(of_schedules);
    others.map(|dir| dirs::key_of(&dir)).chain(of_batches.map(|(key, _)| key)).collect()
}

/// Its folder, its table and its secrets.
fn dirs_of_launch(launch: &Launch) -> impl Iterator<Item = StoredDir> + use<> {
    let terms = LaunchTerms(&launch.env);
    let folder = terms.files().ok().and_then(|files| files.dir);
    folder
        .into_iter()
        .chain(terms.table().map(|table| table.dir))
        .chain(terms.secrets().into_values().map(|secret| secret.dir))
}

fn add_to_job(jobs: &mut BTreeMap<String, JobUse>, found: Object) {
    let Some(prefix) = found.key.rsplitn(3, '/').nth(2).filter(|prefix| results::job_in(prefix).is_some())
    else {
        return;
    };
    let job = jobs.entry(prefix.to_owned()).or_default();
    job.bytes += in_blocks(found.bytes);
    job.written_ms = job.written_ms.max(found.written_ms);
}

/// The queue and the kind of an object that this program has written below `queues`.
fn queue_and_kind(key: &str) -> Option<(QueueName, &str)> {
    let ["queues", queue, kind @ ("dirs" | "chunks"), id] = key.split('/').collect::<Vec<_>>()[..] else {
        return None;
    };
    id.parse::<slotkeeper_api::cluster::store::ContentId>().ok()?;
    Some((queue.parse().ok()?, kind))
}

impl OpenStore {
    pub(super) fn retention_ms(&self) -> u64 {
        u64::try_from(self.service.retention.as_millis()).unwrap_or(u64::MAX)
    }

    /// Runs `search` on a copy of the state, so that neither applying nor a request waits for it.
    async fn search<T: Send + 'static>(
        &self,
        search: impl FnOnce(&State) -> T + Send + 'static,
    ) -> Option<T> {
        let state = self.host.replica().read().without_indexes();
        tokio::task::spawn_blocking(move || search(&state)).await.ok()
    }

    pub(super) async fn dirs_in_use(&self) -> BTreeSet<String> {
        let retention_ms = self.retention_ms();
        self.search(move |state| dirs_in_use(state, retention_ms)).await.unwrap_or_default()
    }

    async fn unneeded_jobs(&self) -> Vec<String> {
        let jobs = self.accounts().jobs.clone();
        if jobs.is_empty() {
            return Vec::new();
        }
        let retention_ms = self.retention_ms();
        let wall_ms = self.host.clock().wall_ms();
        let search = move |state: &State| {
            let is_unneeded = |(prefix, used): &(String, JobUse)| {
                let is_old = wall_ms >= used.written_ms.saturating_add(retention_ms);
                match job_of(state, prefix) {
                    // The state's time decides too, so that a wrong wall clock removes nothing.
                    Some(job) => {
                        job.is_deleted
                            || (is_old
                                && job
                                    .ended_by
                                    .is_some_and(|end| end.after(retention_ms) <= state.time_at(wall_ms)))
                    }
                    None => used.queue.is_some() || is_old || is_known_as_deleted(state, prefix),
                }
            };
            let mut unneeded: Vec<_> =
                jobs.into_iter().filter(is_unneeded).map(|(prefix, _)| prefix).collect();

            if !unneeded.is_empty() {
                let inputs: BTreeSet<_> = batches(state).flat_map(BatchJob::needed_inputs).collect();
                unneeded.retain(|prefix| results::job_in(prefix).is_none_or(|id| !inputs.contains(&id)));
            }
            unneeded
        };
        self.search(search).await.unwrap_or_default()
    }

    /// After a failure, the backoff decides in place of `is_due`.
    async fn clean_part(&self, part: Part, is_due: bool) {
        let retry_at = locked(&self.session.retries).retry_at(&part);
        if !retry_at.map_or(is_due, |at| at <= self.host.clock().now()) {
            return;
        }

        let outcome = match &part {
            Part::Folders => self.sweep().await,
            Part::History => self.sweep_segments().await,
            Part::Job(prefix) => self.remove_job(prefix).await,
        };
        let mut retries = locked(&self.session.retries);
        match outcome {
            Ok(()) => retries.note_success(&part),
            Err(ServiceError::Refused(problem)) => {
                if retry_at.is_none() {
                    tracing::warn!(target: LOG_TARGET, alarm = "store_cleanup_failed", ?part, "{}", problem.detail);
                }
                retries.note_failure(part, problem.detail, self.host.clock().now());
            }
            Err(ServiceError::NotLeader(_) | ServiceError::Stopped) => {}
        }
    }

    async fn remove_jobs(&self, prefixes: Vec<String>) {
        locked(&self.session.retries).retain_jobs(&prefixes);
        for prefix in prefixes {
            let may_remove = self.host.is_leader() && !self.service.has_other_cluster(self.host.as_ref());
            if !may_remove || !self.service.is_readable() {
                return;
            }
            self.clean_part(Part::Job(prefix), true).await;
        }
    }

    pub(super) async fn remove_job(&self, prefix: &str) -> Result<(), ServiceError> {
        // The packs go first, so that none names a missing chunk.
        for part in ["packs", "chunks"] {
            let below = format!("{prefix}/{part}");
            let keys =
                self.service.store()?.list(&below, Vec::new(), |all, found| all.push(found.key)).await?;
            self.remove(&keys).await?;
        }
        self.session.indexes.remove(prefix);
        self.accounts().forget_job(prefix);
        Ok(())
    }

    pub(super) async fn remove(&self, keys: &[String]) -> Result<(), ServiceError> {
        if keys.is_empty() {
            return Ok(());
        }
        // A deposed leader does not know what its successor needs.
        self.host.read_barrier().await?;
        if !self
            .service
            .open(Arc::clone(&self.host))
            .is_ok_and(|current| Arc::ptr_eq(&current.session, &self.session))
        {
            return Err(ServiceError::NotLeader("the leader has changed".to_owned()));
        }
        Ok(self.service.store()?.remove(keys).await?)
    }

    /// Removes those of `keys` that no request has named lately, also from `objects`.
    async fn remove_unused(
        &self,
        mut keys: Vec<String>,
        objects: &mut BTreeMap<String, u64>,
    ) -> Result<(), ServiceError> {
        if self.service.has_other_cluster(self.host.as_ref()) {
            return Ok(());
        }
        let grace = UNUSED_DIR_GRACE.min(self.service.retention);
        let now = self.host.clock().now();
        self.accounts().begin_removal(&mut keys, now, grace);
        let removed = self.remove(&keys).await;
        self.accounts().begin_removal(&mut Vec::new(), now, grace);

        // A folder that may have stayed keeps its chunks.
        removed?;
        for key in &keys {
            objects.remove(key);
        }
        Ok(())
    }

    /// Lists the whole store, removes unused folders, and counts the rest.
    async fn sweep(&self) -> Result<(), ServiceError> {
        let store = self.service.store()?;
        let began_ms = self.host.clock().wall_ms();
        let objects =
            store.list("queues", BTreeMap::new(), |all, found| all.extend([(found.key, found.bytes)]));
        let mut objects = objects.await?;
        let mut jobs = store.list("jobs", BTreeMap::new(), add_to_job).await?;

        let retention_ms = self.retention_ms();
        let search = move |state: &State| {
            jobs.iter_mut()
                .for_each(|(prefix, used)| used.queue = job_of(state, prefix).and_then(|job| job.queue));
            (jobs, needed_dirs(state, retention_ms))
        };
        let Some((jobs, mut needed)) = self.search(search).await else { return Ok(()) };
        let unneeded = |objects: &BTreeMap<String, u64>, needed: &BTreeSet<String>, wanted: &str| {
            let is_of_kind = |key: &&String| queue_and_kind(key).is_some_and(|(_, kind)| kind == wanted);
            objects
                .keys()
                .filter(is_of_kind)
                .filter(|key| !needed.contains(*key))
                .cloned()
                .collect::<Vec<_>>()
        };

        let removed_dirs = self.remove_unused(unneeded(&objects, &needed, "dirs"), &mut objects).await;
        for key in objects.keys() {
            let Some((queue, "dirs")) = queue_and_kind(key) else { continue };
            let ids = self.chunks_of(key).await?.unwrap_or_default();
            needed.extend(ids.into_iter().map(|id| chunk_key(&dirs::prefix_of(&queue), id)));
        }
        let removed_chunks = self.remove_unused(unneeded(&objects, &needed, "chunks"), &mut objects).await;

        let mut by_queue = Holdings::default();
        for (key, bytes) in &objects {
            queue_and_kind(key).iter().for_each(|(queue, _)| by_queue.add(queue, in_blocks(*bytes)));
        }
        self.accounts().recount(by_queue, jobs, began_ms);
        self.session.is_counted.send_replace(true);
        removed_dirs.and(removed_chunks)
    }
}
