//! Uploads the output and the results of ended tasks to the store.
//!
//! The retention gets a task only afterwards, so nothing is removed while the store is slow, full or away.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;
use uuid::Uuid;

use super::retention::Chore;
use super::{Results, pack};
use crate::agent::launch::locked;
use crate::api::ProblemCode;
use crate::api::ids::{JobId, TaskManagerId};
use crate::api::store::{PACK_PROCESSES_MAX, Pack};
use crate::client::chunks::upload_stream;
use crate::client::{Client, ClientError};
use crate::logging::{info, warn};

/// Tasks that end within it share a pack.
const GATHER_PAUSE: Duration = Duration::from_millis(200);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// After it the agent asks again whether there is a store.
const NO_STORE_LASTS: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Uploads {
    state: Mutex<State>,
    added: Notify,
}

#[derive(Default)]
struct State {
    /// A task stays here until the store has it.
    waiting: BTreeMap<JobId, VecDeque<Uuid>>,
    has_store: bool,
    no_store_until: Option<Instant>,
    is_failing: bool,
    /// The next agent then finds the tasks as they are.
    is_leaving: bool,
}

impl Uploads {
    /// Takes a task, unless there is no store. Returns whether the store is known to exist.
    pub(super) fn add(&self, job: JobId, id: Uuid) -> Option<bool> {
        let mut state = locked(&self.state);
        if state.no_store_until.is_some_and(|until| Instant::now() < until) {
            return None;
        }
        state.waiting.entry(job).or_default().push_back(id);
        self.added.notify_one();
        Some(state.has_store)
    }

    pub(super) fn are_under_way(&self) -> bool {
        let state = locked(&self.state);
        !state.waiting.is_empty() && !state.is_failing
    }

    fn count(&self) -> usize {
        locked(&self.state).waiting.values().map(VecDeque::len).sum()
    }
}

impl Results {
    /// The tasks that run or wait for the store.
    pub(super) fn unstored(&self) -> u32 {
        // In this order, because a task enters the queue before it ceases to run.
        let running = locked(&self.catalog).running_tasks().count();
        u32::try_from(running + self.uploads.count()).unwrap_or(u32::MAX)
    }

    /// For an agent whose work has stopped: whether to wait for uploads, which also take that work.
    pub(in crate::agent) fn is_storing_last(&self) -> bool {
        if !std::mem::replace(&mut locked(&self.uploads.state).is_leaving, true) {
            locked(&self.uploads.state).is_failing = false;
            let tasks: Vec<_> = locked(&self.catalog).running_tasks().cloned().collect();
            tasks.into_iter().for_each(|task| _ = self.uploads.add(task.job_id.clone(), task.id()));
        }
        self.uploads.count() > 0 && !locked(&self.uploads.state).is_failing
    }

    /// Runs for as long as the agent does. The jobs take turns, so one that is over its share holds up no
    /// other.
    pub(in crate::agent) async fn upload(self, client: Client, agent: TaskManagerId) {
        loop {
            if self.uploads.count() == 0 {
                self.uploads.added.notified().await;
            }
            let mut failure = self.ask_for_store(&client).await.err();
            tokio::time::sleep(GATHER_PAUSE).await;
            let jobs: Vec<_> =
                locked(&self.uploads.state).waiting.keys().filter(|_| failure.is_none()).cloned().collect();
            for job in jobs {
                failure = self.upload_some(&client, &agent, &job).await.err().or(failure);
            }
            let was_failing =
                std::mem::replace(&mut locked(&self.uploads.state).is_failing, failure.is_some());
            match &failure {
                Some(error) if !was_failing => warn!(%error, "results wait on this machine for the store"),
                None if was_failing => info!("the store takes results again"),
                _ => {}
            }
            if failure.is_some() {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }

    async fn ask_for_store(&self, client: &Client) -> Result<(), ClientError> {
        if !locked(&self.uploads.state).has_store {
            self.note_store(client.store().await?.configured);
        }
        Ok(())
    }

    fn note_store(&self, has_store: bool) {
        let mut state = locked(&self.uploads.state);
        state.has_store = has_store;
        state.no_store_until = (!has_store).then(|| Instant::now() + NO_STORE_LASTS);
        let tasks = state.waiting.values().flatten().filter(|_| !state.is_leaving).copied();
        tasks.for_each(|id| {
            _ = self.chores.send(if has_store { Chore::Pending(id) } else { Chore::Retain(id) })
        });
        if !has_store {
            state.waiting.clear();
        }
    }

    async fn upload_some(
        &self,
        client: &Client,
        agent: &TaskManagerId,
        job: &JobId,
    ) -> Result<(), ClientError> {
        let waiting = locked(&self.uploads.state)
            .waiting
            .get(job)
            .map(|all| all.iter().take(PACK_PROCESSES_MAX).copied().collect::<Vec<_>>());
        let mut ids = waiting.unwrap_or_default();
        let known = ids
            .iter()
            .filter_map(|id| Some((locked(&self.catalog).get(*id)?.process, self.work_dir.of(*id))));
        let processes: Vec<_> = known.collect();
        let source = (agent.as_str(), job.as_str());
        let stored = async {
            let upload = |id, bytes| client.put_result_chunk(source, id, bytes);
            let (processes, chunks) = upload_stream(|stream| pack::write(stream, processes), upload).await?;
            let pack = Pack { chunks, processes };
            client.put_pack(source, &pack).await.map(|()| pack.processes)
        };
        match stored.await {
            Ok(processes) => {
                let last = processes
                    .last()
                    .and_then(|(last, _)| ids.iter().rposition(|id| *id == last.allocation_id.0));
                ids.truncate(last.map_or(ids.len(), |last| last + 1));
                let notes = processes
                    .into_iter()
                    .map(|(process, _)| (process.allocation_id.0, process.result_problem));
                let _ = self.chores.send(Chore::Stored(notes.collect()));
            }
            // The job is deleted, or the cluster does not know it.
            Err(error) if error.code() == Some(ProblemCode::OutputRemoved) => {}
            Err(error) if error.code() == Some(ProblemCode::NoStore) => {
                self.note_store(false);
                return Ok(());
            }
            Err(error) => return Err(error),
        }
        let mut state = locked(&self.uploads.state);
        ids.iter().filter(|_| !state.is_leaving).for_each(|id| _ = self.chores.send(Chore::Retain(*id)));
        state.waiting.get_mut(job).into_iter().for_each(|all| drop(all.drain(..ids.len())));
        state.waiting.retain(|_, all| !all.is_empty());
        Ok(())
    }
}
