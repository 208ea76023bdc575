//! Adapter from consensus to the leader's `Log` trait, and the ids that the leader generates for consensus.
//!
//! A proposal that consensus certainly did not accept maps to `NotTaken`. Every other error is an unknown
//! outcome.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt};
use slotkeeper_base::logging;
use slotkeeper_state::{Applied, ClusterId, Command, FeatureLevel, Reply};
use tokio::sync::watch;
use uuid::Uuid;

use crate::handle::Leader;
use crate::intent::{Intent, Submission};
use crate::log::{BarrierFailed, LeaderAddress, Leadership, Log, NodeIdentity, ProposalError};
use crate::weak_handle::WeakLeader;
use slotkeeper_raft::{Consensus, NodeIdMinter, OutdatedMember, ProposeError, Status};

/// The log of a running node.
pub struct ConsensusLog {
    consensus: Consensus,
    leadership: watch::Receiver<Leadership>,
}

impl ConsensusLog {
    /// Follows `consensus` until openraft stops.
    pub fn new(consensus: Consensus) -> Arc<Self> {
        let mut status = consensus.watch_status();
        let (published, leadership) = watch::channel(leadership_of(&status.borrow_and_update()));
        tokio::spawn(
            async move {
                while status.changed().await.is_ok() {
                    let now = leadership_of(&status.borrow_and_update());
                    published.send_if_modified(|before| {
                        let is_new = *before != now;
                        *before = now;
                        is_new
                    });
                }
                published.send_replace(Leadership::default());
                // Keeps the last value readable until all receivers are dropped.
                published.closed().await;
            }
            .boxed(),
        );
        Arc::new(Self { consensus, leadership })
    }
}

fn leadership_of(status: &Status) -> Leadership {
    let leader = status.leader.as_ref();
    Leadership {
        term: status.is_leader().then_some(status.term),
        leader: leader
            .map(|leader| LeaderAddress { node_id: leader.node_id, api_addr: leader.api_addr.clone() }),
    }
}

impl Log for ConsensusLog {
    fn propose(&self, payload: Bytes) -> BoxFuture<'static, Result<Arc<Applied>, ProposalError>> {
        let proposed = self.consensus.propose(payload);
        async move {
            proposed.await.map_err(|error| match &error {
                ProposeError::NotLeader { .. }
                | ProposeError::NoQuorum
                | ProposeError::TooLarge { .. }
                | ProposeError::Stopped => ProposalError::NotTaken(error.to_string()),
                ProposeError::Unknown => ProposalError::Unknown(error.to_string()),
            })
        }
        .boxed()
    }

    fn read_barrier(&self) -> BoxFuture<'static, Result<(), BarrierFailed>> {
        let consensus = self.consensus.clone();
        async move { consensus.read_barrier().await.map_err(|error| BarrierFailed(error.to_string())) }
            .boxed()
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.clone()
    }

    fn identity(&self) -> Option<NodeIdentity> {
        let status = self.consensus.status();
        Some(NodeIdentity { cluster: ClusterId(status.cluster_id), node_id: status.node_id })
    }

    fn common_feature_level(&self) -> BoxFuture<'static, Result<FeatureLevel, OutdatedMember>> {
        let consensus = self.consensus.clone();
        async move {
            let common = consensus.common_feature_level().await;
            if let Err(outdated) = &common {
                logging::warn!(%outdated, "this server declines to lead");
                // A learner cannot lead. The cluster then waits for the operator.
                let _ = consensus.transfer_leadership(Some(outdated.node_id)).await;
            }
            common
        }
        .boxed()
    }
}

/// Mints node ids through the leader's rounds. Consensus holds it and the leader holds consensus, so it must
/// not keep the leader alive.
#[derive(Clone)]
pub struct LogMinter {
    leader: WeakLeader,
}

impl LogMinter {
    /// Mints through `leader`, which must be this node's.
    pub fn new(leader: &Leader) -> Arc<Self> {
        Arc::new(Self { leader: leader.downgrade() })
    }
}

#[async_trait]
impl NodeIdMinter for LogMinter {
    async fn mint(&self, peer_addr: &str, incarnation: Uuid) -> Result<u64, String> {
        let command = Command::MintNodeId { peer_addr: peer_addr.into(), incarnation };
        let leader = self.leader.upgrade().ok_or("this node is stopping")?;
        let submitted = leader.submit(Submission::unkeyed(Intent::Command(command))).await;
        let outcome = submitted.map_err(|error| error.to_string())?;
        match &*outcome.result {
            Ok(Reply::NodeId(node_id)) => Ok(*node_id),
            Ok(_) => Err("the state gave no id".to_owned()),
            Err(rejection) => Err(rejection.to_string()),
        }
    }
}
