//! Batched read barriers (Raft's ReadIndex) for linearizable reads.
//!
//! - A barrier serves only callers that asked before it began. Results are never cached.
//! - At most one barrier is in flight. Callers that arrive meanwhile share the next one.
//! - Under load barriers are spaced out, so 10,000 heartbeats a second cost 25 round trips to the peers.
//! - The first barrier after an idle period starts at once.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use crate::intent::SubmitError;
use crate::log::{BarrierFailed, Log};
use crate::round::submission::RETRY_AFTER_MS;

/// Callers that may wait for barriers at once.
const WAITING_MAX: usize = 65_536;

type Passage = oneshot::Sender<Result<(), BarrierFailed>>;

/// Where callers ask for a barrier.
#[derive(Debug, Clone)]
pub(crate) struct PacedBarriers {
    asks: mpsc::Sender<Passage>,
}

impl PacedBarriers {
    /// Starts serving barriers of `log`, at least `spacing` apart, until `end`.
    pub(crate) fn start(log: Arc<dyn Log>, spacing: Duration, end: CancellationToken) -> Self {
        let (asks, asked) = mpsc::channel(WAITING_MAX);
        tokio::spawn(
            async move {
                tokio::select! {
                    () = end.cancelled() => {}
                    () = serve(log, spacing, asked) => {}
                }
            }
            .boxed(),
        );
        Self { asks }
    }

    /// Waits for a barrier that begins after this call.
    pub(crate) async fn pass(&self) -> Result<(), SubmitError> {
        let (passage, passed) = oneshot::channel();
        match self.asks.try_send(passage) {
            Ok(()) => {}
            Err(mpsc::error::TrySendError::Full(_)) => {
                return Err(SubmitError::Overloaded { retry_after_ms: RETRY_AFTER_MS });
            }
            Err(mpsc::error::TrySendError::Closed(_)) => return Err(SubmitError::LeadershipLost),
        }
        match passed.await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(SubmitError::LeadershipLost),
        }
    }
}

async fn serve(log: Arc<dyn Log>, spacing: Duration, mut asked: mpsc::Receiver<Passage>) {
    let mut distance = tokio::time::interval(spacing);
    distance.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    while let Some(first) = asked.recv().await {
        distance.tick().await;
        let mut waiting = vec![first];
        while let Ok(next) = asked.try_recv() {
            waiting.push(next);
        }
        let result = log.read_barrier().await;
        for passage in waiting {
            let _ = passage.send(result.clone());
        }
    }
}
