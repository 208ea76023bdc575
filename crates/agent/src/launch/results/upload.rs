//! Uploads the output and the results of ended tasks to the store.
//!
//! The agent deletes a task's directory only after the upload, so nothing is lost while the store is slow,
//! full or unavailable. Only undeclared files do not wait for a full store.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use slotkeeper_api::ProblemCode;
use slotkeeper_api::cluster::store::{PACK_PROCESSES_MAX, Pack, UNDECLARED};
use slotkeeper_api::ids::{JobId, TaskManagerId};
use slotkeeper_api::workload::output::Process;
use slotkeeper_base::logging::{info, warn};
use slotkeeper_base::sync::locked;
use slotkeeper_client::cluster::chunks::{ChunkWriter, upload_stream};
use slotkeeper_client::{Client, ClientError};
use tokio::sync::Notify;
use tokio::time::Instant;
use uuid::Uuid;

use super::catalog::Entry;
use super::pack::Packed;
use super::retention::Chore;
use super::survey::Survey;
use super::{Results, pack, undeclared};
use crate::message::Message;
use crate::report::UploadOutcome;

/// Tasks that finish within this time share a pack.
const GATHER_PAUSE: Duration = Duration::from_millis(200);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// After this time, the agent asks again whether there is a store.
const NO_STORE_LASTS: Duration = Duration::from_secs(10);
/// A larger task gets a pack of its own, beside the uploads of the others.
const PACK_BYTES: u64 = 32 << 20;
/// Before a larger pack, the agent asks whether the store has room.
const UNANNOUNCED_BYTES_MAX: u64 = 64 << 10;

#[derive(Default)]
pub(super) struct Uploads {
    state: Mutex<State>,
    added: Notify,
    surveyed: Notify,
}

#[derive(Default)]
struct State {
    /// A task stays here until the store has it.
    waiting: BTreeMap<Uuid, Waiting>,
    has_store: bool,
    no_store_until: Option<Instant>,
    /// Whether the agent is shutting down. It then deletes no directory, and leaves that to the next agent.
    is_leaving: bool,
}

#[derive(Default)]
struct Waiting {
    survey: Option<Surveyed>,
    /// Whether the agent reports the task's exit only after the upload.
    is_required: bool,
    /// Whether the allocation has ended, so that only the upload keeps the task's directory.
    is_settled: bool,
    /// Set after a failure.
    retry_at: Option<Instant>,
}

#[derive(Clone)]
struct Surveyed {
    job: JobId,
    /// `None` outside a batch, where the store takes no logs.
    results: Option<Survey>,
    undeclared: Survey,
}

impl Surveyed {
    /// What waits if the store is full.
    fn kept_bytes(&self) -> u64 {
        self.results.as_ref().map_or(0, |results| results.bytes)
    }

    fn bytes(&self) -> u64 {
        self.kept_bytes() + self.undeclared.bytes
    }

    fn size_class(&self) -> Size {
        if self.bytes() > PACK_BYTES { Size::Large } else { Size::Small }
    }
}

/// What a pack has of each process.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Content {
    LogsAndResults,
    UndeclaredFiles,
}

/// What the agent knows of the cluster's store.
pub(super) enum StorePresence {
    Present,
    Absent,
    Unknown,
}

/// Large tasks are uploaded beside the small ones, so that they delay none of them.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Size {
    Small,
    Large,
}

/// Tasks of one job with their `kept_bytes`, the smallest first.
type Group = Vec<(u64, Uuid)>;

impl State {
    fn is_failing(&self) -> bool {
        self.waiting.values().any(|task| task.retry_at.is_some())
    }
}

impl Uploads {
    /// Takes a task, unless there is no store.
    pub(super) fn add(&self, id: Uuid) -> StorePresence {
        let mut state = locked(&self.state);
        if state.no_store_until.is_some_and(|until| Instant::now() < until) {
            return StorePresence::Absent;
        }
        state.waiting.entry(id).or_default().is_settled = true;
        self.added.notify_one();
        if state.has_store { StorePresence::Present } else { StorePresence::Unknown }
    }

    pub(super) fn are_under_way(&self) -> bool {
        locked(&self.state).waiting.values().any(|task| task.retry_at.is_none())
    }

    fn ids(&self, is_meant: impl Fn(&Waiting) -> bool) -> Vec<Uuid> {
        locked(&self.state).waiting.iter().filter(|(_, task)| is_meant(task)).map(|(id, _)| *id).collect()
    }

    /// The next pack of each job.
    fn due(&self, size: Size) -> BTreeMap<JobId, Group> {
        let now = Instant::now();
        let mut groups = BTreeMap::<JobId, Group>::new();
        let state = locked(&self.state);
        for (id, task) in &state.waiting {
            if let Some(survey) = &task.survey
                && survey.size_class() == size
                && task.retry_at.is_none_or(|at| at <= now)
            {
                groups.entry(survey.job.clone()).or_default().push((survey.kept_bytes(), *id));
            }
        }

        let all_bytes = |group: &Group| -> u64 {
            group.iter().filter_map(|(_, id)| state.waiting[id].survey.as_ref()).map(Surveyed::bytes).sum()
        };
        for group in groups.values_mut() {
            group.sort_unstable();
            group.truncate(PACK_PROCESSES_MAX);
            while group.len() > 1 && all_bytes(group) > PACK_BYTES {
                group.truncate(group.len() / 2);
            }
        }
        groups
    }
}

fn bytes_of(group: &Group) -> u64 {
    group.iter().map(|(bytes, _)| bytes).sum()
}

impl Results {
    /// The tasks that run or wait for the store.
    pub(super) fn unstored(&self) -> u32 {
        // In this order, because a task enters the queue before it ceases to run.
        let running = locked(&self.catalog).running_tasks().count();
        u32::try_from(running + locked(&self.uploads.state).waiting.len()).unwrap_or(u32::MAX)
    }

    pub(crate) fn pending_uploads(&self) -> u64 {
        locked(&self.uploads.state).waiting.len() as u64
    }

    /// For an agent that ends: logs and returns the number of tasks that only this machine has.
    pub(crate) fn report_unstored(&self) -> usize {
        let state = locked(&self.uploads.state);
        let tasks = if state.has_store { state.waiting.len() } else { 0 };
        if tasks > 0 {
            warn!(tasks, "results are not in the store; the next agent with this `work_dir` uploads them");
        }
        tasks
    }

    /// Uploads a task whose allocation still lives, and answers with `Message::Uploaded`.
    pub(crate) fn store_required(&self, id: Uuid) {
        locked(&self.uploads.state).waiting.entry(id).or_default().is_required = true;
        self.uploads.added.notify_one();
    }

    /// For an agent whose work has stopped: queues that work, and retries the failed uploads once. Only the
    /// first call has an effect.
    pub(crate) fn start_last_uploads(&self) {
        let has_started = std::mem::replace(&mut locked(&self.uploads.state).is_leaving, true);
        if has_started {
            return;
        }

        for task in locked(&self.uploads.state).waiting.values_mut() {
            task.retry_at = None;
        }
        let tasks: Vec<_> = locked(&self.catalog).running_tasks().cloned().collect();
        for task in tasks.iter().filter(|task| !task.process.stored) {
            self.uploads.add(task.id());
        }
    }

    pub(crate) fn is_uploading(&self) -> bool {
        self.uploads.are_under_way()
    }

    /// Runs for as long as the agent does.
    pub(crate) async fn upload(mut self, client: Client, agent: TaskManagerId) {
        let _ = self.is_loaded.wait_for(|is_loaded| *is_loaded).await.is_ok();
        let uploader = Uploader { uploads: Arc::clone(&self.uploads), results: self, client, agent };
        tokio::join!(uploader.upload_small(), uploader.upload_large());
    }
}

struct Uploader {
    results: Results,
    uploads: Arc<Uploads>,
    client: Client,
    agent: TaskManagerId,
}

impl Uploader {
    async fn upload_small(&self) {
        loop {
            if self.has_work().await {
                self.survey_new().await;
            }
            if !self.upload_due(Size::Small).await {
                let _ = tokio::time::timeout(RETRY_PAUSE, self.uploads.added.notified()).await;
            }
        }
    }

    async fn upload_large(&self) {
        loop {
            if !self.upload_due(Size::Large).await {
                let _ = tokio::time::timeout(RETRY_PAUSE, self.uploads.surveyed.notified()).await;
            }
        }
    }

    /// Whether there are new tasks, and a store for them.
    async fn has_work(&self) -> bool {
        let new = self.uploads.ids(|task| task.survey.is_none());
        if new.is_empty() || locked(&self.uploads.state).has_store {
            return !new.is_empty();
        }

        match self.client.store().await {
            Ok(store) => self.note_store(store.configured).await,
            Err(error) => self.delay(&new, &error).await,
        }
        locked(&self.uploads.state).has_store
    }

    async fn note_store(&self, has_store: bool) {
        locked(&self.uploads.state).has_store = has_store;
        locked(&self.uploads.state).no_store_until = (!has_store).then(|| Instant::now() + NO_STORE_LASTS);
        if has_store {
            for id in self.uploads.ids(|task| task.is_settled) {
                let _ = self.results.chores.send(Chore::Pending(id));
            }
        } else {
            self.give_up(&self.uploads.ids(|_| true), "the cluster has no store").await;
        }
    }

    async fn survey_new(&self) {
        // A required result keeps a slot busy, and so does not wait.
        if self.uploads.ids(|task| task.is_required && task.survey.is_none()).is_empty() {
            tokio::time::sleep(GATHER_PAUSE).await;
        }

        let new = self.uploads.ids(|task| task.survey.is_none());
        let results = self.results.clone();
        let surveying = tokio::task::spawn_blocking(move || {
            let mut unknown = Vec::new();
            for id in new {
                let Some(entry) = locked(&results.catalog).get(id) else {
                    unknown.push(id);
                    continue;
                };
                let dir = results.work_dir.allocation_dir(id);
                // The retention has looked already, unless the allocation still lives.
                let may_have_new_files =
                    entry.process.has_new_files || (entry.process.running && !entry.is_empty);
                let declared = || if entry.is_empty { Survey::default() } else { Survey::of(&dir) };
                let survey = Some(Surveyed {
                    results: entry.is_of_batch().then(declared),
                    undeclared: if may_have_new_files { undeclared::survey(&dir) } else { Survey::default() },
                    job: entry.job_id,
                });
                locked(&results.uploads.state).waiting.entry(id).and_modify(|task| task.survey = survey);
            }
            unknown
        });
        self.give_up(&surveying.await.unwrap_or_default(), "the agent no longer has the task").await;
        self.uploads.surveyed.notify_one();
    }

    /// Returns whether it has stored anything. The jobs take turns, so one that is over its share holds up no
    /// other.
    async fn upload_due(&self, size: Size) -> bool {
        let mut has_stored = false;
        for (job, mut group) in self.uploads.due(size) {
            let uploaded = self.upload_group(&job, &mut group).await;
            let ids: Vec<_> = group.iter().map(|(_, id)| *id).collect();
            match uploaded.map_err(|error| (error.code(), error)) {
                Ok(()) => has_stored = true,
                Err((Some(ProblemCode::OutputRemoved | ProblemCode::UnknownJob), _)) => {
                    self.give_up(&ids, "the job is deleted").await
                }
                Err((Some(ProblemCode::NoStore), _)) => self.note_store(false).await,
                Err((_, error)) => {
                    // The job's other tasks are larger, and would fare no better.
                    let waiting = self.uploads.ids(|task| {
                        task.survey.as_ref().is_some_and(|survey| {
                            survey.job == job
                                && survey.kept_bytes() >= group[0].0
                                && survey.size_class() == size
                        })
                    });
                    self.delay(&waiting, &error).await;
                }
            }
        }
        has_stored
    }

    /// Leaves the largest tasks out of `group` until the store has room for it.
    async fn make_fit(&self, job: &JobId, group: &mut Group) -> Result<(), ClientError> {
        while bytes_of(group) > UNANNOUNCED_BYTES_MAX {
            match self.client.check_store_room(bytes_of(group), ("job", Some(job.as_str()))).await {
                Err(error) if error.code() == Some(ProblemCode::LimitReached) => {
                    if group.len() == 1 {
                        self.fail_oversized().await?;
                        return Err(error);
                    }
                    group.truncate(group.len() / 2);
                }
                answer => return answer,
            }
        }
        Ok(())
    }

    /// Fails the tasks whose required results can never fit. Their files go on waiting on this machine.
    async fn fail_oversized(&self) -> Result<(), ClientError> {
        let required_above = |bytes| {
            self.uploads.ids(|task| {
                task.is_required && task.survey.as_ref().is_some_and(|survey| survey.kept_bytes() > bytes)
            })
        };
        if required_above(0).is_empty() {
            return Ok(());
        }

        for id in required_above(self.client.store().await?.size_bytes) {
            locked(&self.uploads.state).waiting.entry(id).and_modify(|task| task.is_required = false);
            self.tell(id, UploadOutcome::Missing("the results are larger than `store_size`".to_owned()))
                .await;
        }
        Ok(())
    }

    async fn upload_group(&self, job: &JobId, group: &mut Group) -> Result<(), ClientError> {
        self.make_fit(job, group).await?;

        let mut with_results = Vec::new();
        let mut with_undeclared = Vec::new();
        for (_, id) in group.iter() {
            let entry = locked(&self.results.catalog).get(*id);
            let survey = locked(&self.uploads.state).waiting.get(id).and_then(|task| task.survey.clone());
            let Some((Entry { mut process, .. }, survey)) = entry.zip(survey) else {
                self.give_up(&[*id], "the job is deleted").await;
                continue;
            };

            undeclared::describe(&survey.undeclared, &mut process);
            if process.has_new_files {
                with_undeclared.push((process.clone(), survey.undeclared));
            }
            with_results.extend(survey.results.map(|results| (process, results)));
        }

        let packed = self.upload_pack(job, Content::LogsAndResults, with_results).await?;
        match self.upload_pack(job, Content::UndeclaredFiles, with_undeclared).await {
            Err(ClientError::Refused(problem)) if problem.code != ProblemCode::StoreUnavailable => {
                warn!(%job, %problem, "the store does not take undeclared files, so they stay on this machine");
            }
            uploaded => drop(uploaded?),
        }

        for Packed { process, failure, .. } in packed {
            let id = process.allocation_id.0;
            locked(&self.results.catalog).change(id, |own| own.warnings = process.warnings);
            let _ = self.results.chores.send(Chore::Stored(id, process.result_problem));
            self.finish(id, failure.map_or(UploadOutcome::Stored, UploadOutcome::Missing)).await;
        }
        // These are the tasks outside a batch.
        for (_, id) in group.iter() {
            self.finish(*id, UploadOutcome::Stored).await;
        }
        Ok(())
    }

    async fn upload_pack(
        &self,
        job: &JobId,
        content: Content,
        tasks: Vec<(Process, Survey)>,
    ) -> Result<Vec<Packed>, ClientError> {
        if tasks.is_empty() {
            return Ok(Vec::new());
        }
        let folder =
            if content == Content::UndeclaredFiles { format!("{job}{UNDECLARED}") } else { job.to_string() };
        let source = (self.agent.as_str(), folder.as_str());

        let Results { work_dir, catalog, .. } = self.results.clone();
        let write = move |stream: &mut ChunkWriter| {
            let write_one = |(process, survey): (Process, Survey)| {
                let id = process.allocation_id.0;
                let has_logs = content == Content::LogsAndResults && !locked(&catalog).is_empty(id);
                pack::write(stream, has_logs, process, &work_dir.allocation_dir(id), survey)
            };
            tasks.into_iter().map(write_one).collect()
        };
        let (packed, chunks): (Vec<Packed>, _) =
            upload_stream(write, |id, bytes| self.client.put_result_chunk(source, id, bytes)).await?;

        let processes = packed.iter().map(|packed| (packed.process.clone(), packed.record)).collect();
        self.client.put_pack(source, &Pack { chunks, processes }).await?;
        Ok(packed)
    }

    async fn delay(&self, ids: &[Uuid], error: &ClientError) {
        if !locked(&self.uploads.state).is_failing() {
            warn!(%error, "results wait on this machine for the store");
        }
        for id in ids {
            let is_required = locked(&self.uploads.state).waiting.get_mut(id).is_some_and(|task| {
                task.retry_at = Some(Instant::now() + RETRY_PAUSE);
                task.is_required
            });
            if is_required {
                self.tell(*id, UploadOutcome::Delayed).await;
            }
        }
    }

    async fn give_up(&self, ids: &[Uuid], cause: &str) {
        for id in ids {
            self.finish(*id, UploadOutcome::Missing(cause.to_owned())).await;
        }
    }

    async fn finish(&self, id: Uuid, outcome: UploadOutcome) {
        let Some(task) = locked(&self.uploads.state).waiting.remove(&id) else { return };
        if task.retry_at.is_some() && !locked(&self.uploads.state).is_failing() {
            info!("the store takes results again");
        }
        if task.is_settled && !locked(&self.uploads.state).is_leaving {
            let _ = self.results.chores.send(Chore::Retain(id));
        }
        if task.is_required {
            self.tell(id, outcome).await;
        }
    }

    async fn tell(&self, id: Uuid, outcome: UploadOutcome) {
        // A closed channel means that the agent has ended.
        let _ = self.results.messages.send(Message::Uploaded { id, outcome }).await;
    }
}
