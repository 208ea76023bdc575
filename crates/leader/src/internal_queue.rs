//! Queue for the leader's own commands, such as lease expiries.
//!
//! It is separate from the clients' queue, so that client load never delays these commands. A submitter waits
//! without a deadline, because the round loop answers everything when a session ends.

use std::sync::Arc;

use futures::FutureExt as _;
use slotkeeper_base::clock::Clock;
use slotkeeper_state::Command;
use tokio::sync::mpsc;

use crate::intent::{Intent, SubmitError};
use crate::round::submission::{Answer, Queued, RETRY_AFTER_MS, Work, reply_to};

/// The capacity of the internal queue.
pub(crate) const DUTIES_MAX: usize = 1024;

/// The queue for the leader's own commands.
#[derive(Debug, Clone)]
pub(crate) struct InternalQueue {
    pub(crate) lane: mpsc::Sender<Work>,
    pub(crate) clock: Arc<dyn Clock>,
}

impl InternalQueue {
    /// Submits commands whose outcomes do not matter, because their cause recurs until they succeed.
    pub(crate) fn spawn_all(&self, commands: Vec<Command>) -> Option<tokio::task::JoinHandle<()>> {
        (!commands.is_empty()).then(|| {
            let queue = self.clone();
            tokio::spawn(
                async move {
                    futures::future::join_all(commands.into_iter().map(|command| queue.submit(command)))
                        .await;
                }
                .boxed(),
            )
        })
    }

    /// Hands `command` to the round loop and waits for what comes of it.
    pub(crate) async fn submit(&self, command: Command) -> Answer {
        let request = Intent::Command(command);
        let (reply_to, pending) = reply_to();
        let queued = Queued { key: None, request, reply_to, arrived: self.clock.now(), waiting_since: None };
        match self.lane.try_send(Work::Submit(queued)) {
            Ok(()) => pending.answered().await,
            Err(mpsc::error::TrySendError::Full(_)) => {
                Err(SubmitError::Overloaded { retry_after_ms: RETRY_AFTER_MS })
            }
            Err(mpsc::error::TrySendError::Closed(_)) => Err(SubmitError::Stopped),
        }
    }
}
