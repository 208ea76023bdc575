//! Pipelined proposals.
//!
//! - Records enter the log in call order, with many in flight.
//! - A refusal means that nothing was proposed. An unknown outcome means that the record may be in the log.
//! - No proposal waits forever.
//! - Nothing is retried, because a record proposed twice would be applied twice.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::{Oneshot, WatchReceiver};
use openraft::errors::{ClientWriteError, ForwardReason, ForwardToLeader};
use openraft::impls::OneshotResponder;
use openraft::raft::ClientWriteResult;
use openraft::type_config::alias::OneshotOf;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use bytes::Bytes;

use super::errors::ProposeError;
use super::status::Member;
use super::types::{Answer, Payload, Raft, TypeConfig};
use crate::domain::Applied;

/// Bytes of one record: with a batch before it, it still fits into one message to a peer.
pub const RECORD_BYTES_MAX: usize = 4 << 20;
/// Proposals that openraft has not taken yet.
const WAITING_MAX: usize = 1_024;

type Result<T> = std::result::Result<T, ProposeError>;
type Responder = OneshotResponder<TypeConfig, ClientWriteResult<TypeConfig>>;
type Written = <OneshotOf<TypeConfig> as Oneshot>::Receiver<ClientWriteResult<TypeConfig>>;

struct Proposal {
    payload: Bytes,
    responder: Responder,
    /// Told if openraft has ended before it took the proposal.
    not_taken: oneshot::Sender<()>,
}

/// The queue of proposals.
#[derive(Clone)]
pub(crate) struct Proposals {
    raft: Raft,
    waiting: mpsc::Sender<Proposal>,
    within: Duration,
}

impl Proposals {
    /// A queue, and the task that empties it into openraft.
    pub(crate) fn new(raft: Raft, within: Duration) -> (Self, impl Future<Output = ()>) {
        let (waiting, taken) = mpsc::channel(WAITING_MAX);
        (Self { raft: raft.clone(), waiting, within }, submit_in_order(raft, taken))
    }

    /// Proposes. The place in the log and the deadline are fixed by this call, not by awaiting the result.
    pub(crate) fn propose(
        &self,
        payload: Bytes,
    ) -> impl Future<Output = Result<Arc<Applied>>> + Send + use<> {
        let ((responder, written), (not_taken, was_not_taken)) = (Responder::new_pair(), oneshot::channel());
        let queued = self.queue(Proposal { payload, responder, not_taken });
        let (raft, deadline) = (self.raft.clone(), Instant::now() + self.within);
        async move {
            queued?;
            // After the deadline, or if openraft stops after accepting the proposal, the outcome is unknown.
            timeout_at(deadline, outcome(raft, written, was_not_taken))
                .await
                .unwrap_or(Err(ProposeError::Unknown))
        }
    }
}

impl Proposals {
    fn queue(&self, proposal: Proposal) -> Result<()> {
        let bytes = proposal.payload.len();
        if bytes > RECORD_BYTES_MAX {
            return Err(ProposeError::TooLarge { bytes, limit_bytes: RECORD_BYTES_MAX });
        }
        self.waiting.try_send(proposal).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => ProposeError::NoQuorum,
            mpsc::error::TrySendError::Closed(_) => ProposeError::Stopped,
        })
    }
}

/// openraft takes a proposal within the call, so the loop keeps the order without waiting for any result.
async fn submit_in_order(raft: Raft, mut waiting: mpsc::Receiver<Proposal>) {
    while let Some(Proposal { payload, responder, not_taken }) = waiting.recv().await {
        if raft.client_write_ff(Payload(payload), Some(responder)).await.is_err() {
            // The caller may have stopped waiting.
            let _ = not_taken.send(());
        }
    }
}

/// Awaits the result, waking the caller only once.
async fn outcome(raft: Raft, written: Written, was_not_taken: oneshot::Receiver<()>) -> Result<Arc<Applied>> {
    match written.await {
        Ok(Ok(response)) => applied(response.data),
        Ok(Err(error)) => Err(refusal(&raft, error)),
        Err(_) if was_not_taken.await.is_ok() => Err(ProposeError::Stopped),
        Err(_) => Err(ProposeError::Unknown),
    }
}

fn applied(Answer(applied): Answer) -> Result<Arc<Applied>> {
    applied.ok_or(ProposeError::Unknown)
}

fn refusal(raft: &Raft, error: ClientWriteError<TypeConfig>) -> ProposeError {
    match error {
        ClientWriteError::ForwardToLeader(ForwardToLeader {
            reason: ForwardReason::LeaseExpired, ..
        }) => ProposeError::NoQuorum,
        ClientWriteError::ForwardToLeader(forward) => {
            ProposeError::NotLeader { leader: leader(raft, &forward) }
        }
        _ => ProposeError::Unknown,
    }
}

/// The member to turn to, unless it is this node.
pub fn leader(raft: &Raft, forward: &ForwardToLeader<TypeConfig>) -> Option<Member> {
    let node_id = forward.leader_id.filter(|leader| leader != raft.node_id())?;
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let address =
        forward.leader_node.as_ref().or_else(|| metrics.membership_config.membership().get_node(&node_id))?;
    Some(Member::new(node_id, address))
}
