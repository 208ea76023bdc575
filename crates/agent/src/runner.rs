//! Hook executor: runs each hook in its own task and reports completion to the event loop.
//!
//! A stop begins only after the start of the same work has finished or was cancelled.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use slotkeeper_base::logging::{info, warn};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinHandle, JoinSet};
use uuid::Uuid;

use crate::hooks::{HookFailure, Hooks};
use crate::launch::Launches;
use crate::message::Message;
use crate::slots::Effect;
use crate::work::{StopReason, Work};

/// The hooks that run now.
pub(crate) struct Runner {
    hooks: Arc<dyn Hooks>,
    pub(crate) launches: Option<Arc<Launches>>,
    messages: mpsc::Sender<Message>,
    stop_retry_pause: Duration,
    starts: BTreeMap<Uuid, JoinHandle<()>>,
    /// Dropped with the runner, which cancels all running stops.
    stops: JoinSet<()>,
}

impl Runner {
    pub(crate) fn new(
        hooks: Arc<dyn Hooks>,
        launches: Option<Arc<Launches>>,
        messages: mpsc::Sender<Message>,
        stop_retry_pause: Duration,
    ) -> Self {
        let hooks = launches.clone().map_or(hooks, |launches| launches as Arc<dyn Hooks>);
        Self { hooks, launches, messages, stop_retry_pause, starts: BTreeMap::new(), stops: JoinSet::new() }
    }

    /// Does what the decision core asks for.
    pub(crate) fn perform(&mut self, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Start(work) => self.start(work),
                Effect::Stop(work, reason) => self.stop(work, reason, Duration::ZERO),
                Effect::StopAgain(work, reason) => self.stop(work, reason, self.stop_retry_pause),
            }
        }
        while self.stops.try_join_next().is_some() {}
    }

    /// Freezes or kills the launched processes for which the lease has been over for too long.
    pub(crate) fn halt_launched(&self, overdue: Duration) {
        self.launches.iter().for_each(|launches| launches.halt_overdue(overdue));
    }

    /// The start of `id` has ended.
    pub(crate) fn forget_start(&mut self, id: Uuid) {
        self.starts.remove(&id);
    }

    fn start(&mut self, work: Arc<Work>) {
        let (hooks, messages, id) = (Arc::clone(&self.hooks), self.messages.clone(), work.allocation_id);
        info!(allocation = %id, job = work.job_id, slot = work.slot_index, token = work.fencing_token, "starting work");
        let task = tokio::spawn(
            async move {
                let result = contained(hooks.start(&work)).await;
                if let Err(reason) = &result {
                    warn!(allocation = %id, reason, "work did not start");
                }
                // A closed channel means that the agent has ended.
                let _ = messages.send(Message::StartFinished { id, result }).await;
            }
            .boxed(),
        );
        self.starts.insert(id, task);
    }

    fn stop(&mut self, work: Arc<Work>, reason: StopReason, pause: Duration) {
        let (hooks, messages, id) = (Arc::clone(&self.hooks), self.messages.clone(), work.allocation_id);
        info!(allocation = %id, job = work.job_id, slot = work.slot_index, %reason, "stopping work");
        // At once, because the start may be waiting for the lease that the caller passes on next.
        let start = self.starts.remove(&id).inspect(JoinHandle::abort);
        self.stops.spawn(async move {
            if let Some(start) = start {
                // An error only means that the start was cancelled.
                let _ = start.await;
            }
            // Even a sleep of no length waits for the timer's next millisecond.
            if !pause.is_zero() {
                tokio::time::sleep(pause).await;
            }
            let result = contained(hooks.stop(&work, reason)).await;
            if let Err(problem) = &result {
                warn!(allocation = %id, problem, "work did not stop; the slot takes nothing new until it has");
            }
            let _ = messages.send(Message::StopFinished { id, result }).await;
        }.boxed());
    }
}

/// Runs a hook and turns a panic into a failure. Otherwise the slot would wait for ever.
async fn contained(hook: impl Future<Output = Result<(), HookFailure>>) -> Result<(), String> {
    match AssertUnwindSafe(hook).catch_unwind().await {
        Ok(result) => result.map_err(|failure| failure.to_string()),
        Err(_) => Err("the hook panicked".to_owned()),
    }
}

impl Drop for Runner {
    fn drop(&mut self) {
        self.starts.values().map(JoinHandle::abort_handle).for_each(|start: AbortHandle| start.abort());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_hook_that_panics_has_failed() {
        let panics = async { panic!("a bug of the user") };
        assert_eq!(contained(panics).await, Err("the hook panicked".to_owned()));
        assert_eq!(contained(async { Ok(()) }).await, Ok(()));
    }
}
