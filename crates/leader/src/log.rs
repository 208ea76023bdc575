//! The `Log` trait: the leader's interface to consensus.
//!
//! The round loop, the leases and the timers use only this trait, so they also run against an in-memory log
//! in tests and simulation. It exposes no openraft types, and terms serve only to tell leaderships apart.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use slotkeeper_state::{Applied, ClusterId, FeatureLevel};
use tokio::sync::watch;

use slotkeeper_raft::OutdatedMember;

/// The node that leads and where its API is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderAddress {
    /// The node.
    pub node_id: u64,
    /// `HOST:PORT` of its API.
    pub api_addr: String,
}

/// Why a payload was not committed and applied, as far as is known.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposalError {
    /// It was not taken into the log and never will be; with the reason for the log.
    #[error("not taken: {0}")]
    NotTaken(String),
    /// It may be in the log and may still be committed; with the reason for the log.
    #[error("not known: {0}")]
    Unknown(String),
}

/// This node could not prove that it leads; with the reason for the log.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BarrierFailed(pub String);

/// This node's view of the leadership.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The term that this node leads in; `None` if it does not lead. Two stretches of leadership never share
    /// a term.
    pub term: Option<u64>,
    /// The leader, which may be this node; `None` if it is unknown.
    pub leader: Option<LeaderAddress>,
}

/// The identity of this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeIdentity {
    /// The cluster.
    pub cluster: ClusterId,
    /// The node.
    pub node_id: u64,
}

/// The leader's interface to the replicated log.
pub trait Log: Send + Sync + 'static {
    /// Puts `payload` into the log. The order of the calls is the order in the log, whenever the futures are
    /// polled; each resolves after the payload is committed and applied on this node.
    fn propose(&self, payload: Bytes) -> BoxFuture<'static, Result<Arc<Applied>, ProposalError>>;

    /// Resolves to `Ok` if this node led at a moment after the call, with everything applied that was
    /// acknowledged before that moment.
    fn read_barrier(&self) -> BoxFuture<'static, Result<(), BarrierFailed>>;

    /// Subscribes to changes of the leadership.
    fn leadership(&self) -> watch::Receiver<Leadership>;

    /// This node's identity; `None` until it belongs to a cluster.
    fn identity(&self) -> Option<NodeIdentity>;

    /// The highest feature level that every member supports. The first leader founds the cluster at it. If a
    /// member is outdated, this node hands the leadership to it.
    fn common_feature_level(&self) -> BoxFuture<'static, Result<FeatureLevel, OutdatedMember>>;
}
