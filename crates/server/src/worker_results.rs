//! Keeps a pool's worker until the store has the results of its tasks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use slotkeeper_api::workload::relay::{Finding, Question, Topic};
use slotkeeper_base::logging;
use slotkeeper_http::Relay;
use slotkeeper_state::{Generation, JobId, PoolCommand, State, TaskManagerId, WorkerReport};
use tokio_util::task::AbortOnDropHandle;

const PAUSE: Duration = Duration::from_millis(500);

/// The workers that the autoscaler wants to stop, each with the task that waits for its uploads. New work
/// gives a worker a new generation.
#[derive(Default)]
pub(crate) struct WorkerResults(BTreeMap<(TaskManagerId, Generation), AbortOnDropHandle<()>>);

impl WorkerResults {
    /// Removes the commands that would stop a worker too early. The autoscaler then decides them again.
    pub(crate) fn postpone(&mut self, commands: &mut Vec<PoolCommand>, state: &State, relay: &Arc<Relay>) {
        let mut earlier = std::mem::take(&mut self.0);
        commands.retain(|command| {
            let (PoolCommand::StopIdle { id, .. } | PoolCommand::Report(id, WorkerReport::Failed(_))) =
                command
            else {
                return true;
            };
            // Only an agent that states the rules of its launchers stores results.
            let known = state.task_managers().get(id).filter(|known| known.launcher_rules.is_some());
            let Some(known) = known.filter(|known| !known.is_lost()) else { return true };
            let key = (id.clone(), known.generation);
            let wait = || AbortOnDropHandle::new(tokio::spawn(until_stored(Arc::clone(relay), id.clone())));
            let waiting = earlier.remove(&key);
            self.0.entry(key).or_insert_with(|| waiting.unwrap_or_else(wait)).is_finished()
        });
    }
}

async fn until_stored(relay: Arc<Relay>, worker: TaskManagerId) {
    let job_id = JobId::new("any").expect("the id is valid");
    let mut has_told = false;
    loop {
        match relay.ask(&worker, Question { job_id: job_id.clone(), after: 0, topic: Topic::Unstored }).await
        {
            Some(Finding::Count(tasks @ 1..)) if !std::mem::replace(&mut has_told, true) => {
                logging::info!(%worker, tasks, "the worker stays until the store has the results of its tasks");
            }
            None | Some(Finding::Count(1..)) => {}
            Some(_) => return,
        }
        tokio::time::sleep(PAUSE).await;
    }
}
