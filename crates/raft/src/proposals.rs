//! Pipelined proposals.
//!
//! - Records enter the log in call order, with many in flight.
//! - A refusal means that nothing was proposed. An unknown outcome means that the record may be in the log.
//! - No proposal waits forever. While a quorum answers, only the disks are slow, so a proposal waits longer.
//! - Nothing is retried, because a record proposed twice would be applied twice.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::{Oneshot, WatchReceiver};
use openraft::errors::{ClientWriteError, ForwardReason, ForwardToLeader};
use openraft::impls::OneshotResponder;
use openraft::raft::ClientWriteResult;
use openraft::type_config::alias::OneshotOf;
use slotkeeper_state::{Applied, limits};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::election::timer::Quorum;
use crate::errors::ProposeError;
use crate::status::Member;
use crate::types::{Answer, Payload, Raft, TypeConfig};

/// The maximum size of a record. Together with a preceding batch, it still fits into one message to a peer.
pub const RECORD_BYTES_MAX: usize = 4 << 20;
/// The capacity of the queue in front of openraft.
const WAITING_MAX: usize = 1_024;
const TIMEOUT_MAX: Duration = Duration::from_millis(limits::PROPOSAL_TIMEOUT_MAX_MS);

type Result<T> = std::result::Result<T, ProposeError>;
type Responder = OneshotResponder<TypeConfig, ClientWriteResult<TypeConfig>>;
type WriteReceiver = <OneshotOf<TypeConfig> as Oneshot>::Receiver<ClientWriteResult<TypeConfig>>;

struct Proposal {
    payload: Bytes,
    responder: Responder,
    /// Fires if openraft stops before it accepts the proposal.
    not_taken: oneshot::Sender<()>,
}

/// The queue of proposals.
#[derive(Clone)]
pub(crate) struct Proposals {
    raft: Raft,
    waiting: mpsc::Sender<Proposal>,
    timeout: Duration,
    quorum: watch::Receiver<Quorum>,
}

impl Proposals {
    /// Returns the queue, and the task that drains it into openraft.
    pub(crate) fn new(
        raft: Raft,
        timeout: Duration,
        quorum: watch::Receiver<Quorum>,
    ) -> (Self, impl Future<Output = ()>) {
        let (waiting, receiver) = mpsc::channel(WAITING_MAX);
        (Self { raft: raft.clone(), waiting, timeout, quorum }, submit_in_order(raft, receiver))
    }

    /// Proposes a record. This call fixes its order in the log and its deadline, before the result is
    /// awaited.
    pub(crate) fn propose(
        &self,
        payload: Bytes,
    ) -> impl Future<Output = Result<Arc<Applied>>> + Send + use<> {
        let (responder, written) = Responder::new_pair();
        let (not_taken, was_not_taken) = oneshot::channel();
        let queued = self.enqueue(Proposal { payload, responder, not_taken });
        let raft = self.raft.clone();
        let overdue = until_overdue(Instant::now(), self.timeout, self.quorum.clone());

        async move {
            queued?;
            // After the deadline, or if openraft stops after accepting the proposal, the outcome is unknown.
            tokio::select! {
                biased;
                result = wait_for_result(raft, written, was_not_taken) => result,
                () = overdue => Err(ProposeError::Unknown),
            }
        }
    }

    fn enqueue(&self, proposal: Proposal) -> Result<()> {
        let bytes = proposal.payload.len();
        if bytes > RECORD_BYTES_MAX {
            return Err(ProposeError::TooLarge { bytes, limit_bytes: RECORD_BYTES_MAX });
        }

        if *self.quorum.borrow() == Quorum::Lost {
            return Err(ProposeError::NoQuorum);
        }

        self.waiting.try_send(proposal).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => ProposeError::NoQuorum,
            mpsc::error::TrySendError::Closed(_) => ProposeError::Stopped,
        })
    }
}

async fn until_overdue(proposed_at: Instant, timeout: Duration, mut quorum: watch::Receiver<Quorum>) {
    sleep_until(proposed_at + timeout).await;
    let has_no_quorum = quorum.wait_for(|quorum| *quorum != Quorum::Answers);
    let _ = timeout_at(proposed_at + TIMEOUT_MAX, has_no_quorum).await;
}

/// Passes proposals to openraft. `client_write_ff` returns once a proposal is queued, so the loop keeps the
/// order without waiting for commits.
async fn submit_in_order(raft: Raft, mut waiting: mpsc::Receiver<Proposal>) {
    while let Some(Proposal { payload, responder, not_taken }) = waiting.recv().await {
        if raft.client_write_ff(Payload(payload), Some(responder)).await.is_err() {
            // The caller may have stopped waiting.
            let _ = not_taken.send(());
        }
    }
}

/// Awaits the result, waking the caller only once.
async fn wait_for_result(
    raft: Raft,
    written: WriteReceiver,
    was_not_taken: oneshot::Receiver<()>,
) -> Result<Arc<Applied>> {
    match written.await {
        Ok(Ok(response)) => applied(response.data),
        Ok(Err(error)) => Err(to_propose_error(&raft, error)),
        Err(_) if was_not_taken.await.is_ok() => Err(ProposeError::Stopped),
        Err(_) => Err(ProposeError::Unknown),
    }
}

fn applied(Answer(applied): Answer) -> Result<Arc<Applied>> {
    applied.ok_or(ProposeError::Unknown)
}

fn to_propose_error(raft: &Raft, error: ClientWriteError<TypeConfig>) -> ProposeError {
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

/// The leader that openraft's refusal names, unless that is this node.
pub fn leader(raft: &Raft, forward: &ForwardToLeader<TypeConfig>) -> Option<Member> {
    let node_id = forward.leader_id.filter(|leader| leader != raft.node_id())?;
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let address =
        forward.leader_node.as_ref().or_else(|| metrics.membership_config.membership().get_node(&node_id))?;
    Some(Member::new(node_id, address))
}
