//! Read barrier (Raft's ReadIndex): one quorum round trip serves all callers that asked before it began.
//!
//! - A barrier passes only after a majority has answered a request sent after the call.
//! - The local replica then contains every write acknowledged before the call.
//! - Neither a leader lease nor an earlier round's read index is used.
//! - Every call has a deadline.

use std::future::Future;
use std::time::Duration;

use openraft::ReadPolicy;
use openraft::errors::{LinearizableReadError, RaftError};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

use crate::election::timer::Quorum;
use crate::errors::BarrierError;
use crate::proposals::leader;
use crate::rpc::client::Peers;
use crate::types::{Raft, TypeConfig};

/// Most callers that may wait for a barrier.
const WAITING_MAX: usize = 65_536;

type Result = std::result::Result<(), BarrierError>;
type Question = oneshot::Sender<Result>;

/// The queue of read barrier requests.
#[derive(Clone)]
pub(crate) struct Barriers {
    waiting: mpsc::Sender<Question>,
    peers: Peers,
}

impl Barriers {
    /// A queue, and the task that answers it.
    pub(crate) fn new(
        raft: Raft,
        peers: Peers,
        quorum: watch::Receiver<Quorum>,
    ) -> (Self, impl Future<Output = ()>) {
        let (waiting, questions) = mpsc::channel(WAITING_MAX);
        (Self { waiting, peers: peers.clone() }, answer_in_rounds(raft, questions, peers, quorum))
    }

    /// Waits for a round that begins after this call.
    pub(crate) async fn pass(&self) -> Result {
        let (question, answer) = oneshot::channel();
        self.waiting.try_send(question).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => BarrierError::NoQuorum,
            mpsc::error::TrySendError::Closed(_) => BarrierError::Stopped,
        })?;
        // The round before this one and this one may both use up their time.
        match timeout(round_timeout(&self.peers) * 2, answer).await {
            Ok(answered) => answered.unwrap_or(Err(BarrierError::Stopped)),
            Err(_) => Err(BarrierError::NoQuorum),
        }
    }
}

/// A round waits for the heartbeat in flight, and then for its own.
fn round_timeout(peers: &Peers) -> Duration {
    Duration::from_millis(peers.timing().barrier_timeout_ms) + peers.slowness().longest_round_trip() * 3
}

async fn answer_in_rounds(
    raft: Raft,
    mut waiting: mpsc::Receiver<Question>,
    peers: Peers,
    mut quorum: watch::Receiver<Quorum>,
) {
    let mut questions = Vec::new();
    while waiting.recv_many(&mut questions, WAITING_MAX).await > 0 {
        // A round sends heartbeats, which a leader without a quorum must be able to pause.
        let passed = tokio::select! {
            biased;
            Ok(_) = quorum.wait_for(|quorum| *quorum == Quorum::Lost) => Err(BarrierError::NoQuorum),
            passed = timeout(round_timeout(&peers), round(&raft)) => passed.unwrap_or(Err(BarrierError::NoQuorum)),
        };
        for question in questions.drain(..) {
            // The caller may have stopped waiting.
            let _ = question.send(passed.clone());
        }
    }
}

async fn round(raft: &Raft) -> Result {
    match raft.ensure_linearizable(ReadPolicy::ReadIndex).await {
        Ok(_) => Ok(()),
        Err(RaftError::APIError(error)) => Err(refusal(raft, error)),
        Err(RaftError::Fatal(_)) => Err(BarrierError::Stopped),
    }
}

fn refusal(raft: &Raft, error: LinearizableReadError<TypeConfig>) -> BarrierError {
    match error {
        LinearizableReadError::ForwardToLeader(forward) => {
            BarrierError::NotLeader { leader: leader(raft, &forward) }
        }
        LinearizableReadError::QuorumNotEnough(_) => BarrierError::NoQuorum,
    }
}
