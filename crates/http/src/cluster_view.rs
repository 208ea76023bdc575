//! The `ClusterView` trait: the HTTP server's interface to leadership, read barriers and membership.
//!
//! It lets the HTTP tests run without Raft. Each error says whether the call may have taken effect. Writes go
//! through the leader module instead.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use slotkeeper_leader::{LeaderAddress, Leadership};
use slotkeeper_raft::{Fitness, Release};
use slotkeeper_state::{ClusterId, Revision, StateHash};
use tokio::sync::watch;

/// The longest silence of a leader, or of its quorum, that still counts as contact. It exceeds any gap
/// between heartbeats, and is below the two seconds within which `/readyz` must fail.
pub const CONTACT_AGE_MAX: Duration = Duration::from_millis(1_500);

/// A node of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterMember {
    /// Its id.
    pub node_id: u64,
    /// Where its API is, as `HOST:PORT`.
    pub api_addr: String,
    /// Where it speaks Raft, as `HOST:PORT`.
    pub peer_addr: String,
    /// Whether it has a vote.
    pub is_voter: bool,
}

/// The cluster as this node sees it, without asking anyone.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterPicture {
    /// The cluster's id; `None` before this node belongs to one.
    pub cluster_id: Option<ClusterId>,
    /// The term.
    pub term: u64,
    /// The leader of `term`, if this node has heard from it within [`CONTACT_AGE_MAX`]. It is read together
    /// with the term, so the two are consistent.
    pub leader_id: Option<u64>,
    /// Whether this node stands for election.
    pub is_candidate: bool,
    /// All members.
    pub members: Vec<ClusterMember>,
}

/// Statistics of this node's openraft instance and log, for its metrics.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterFigures {
    /// Index of the last log entry.
    pub last_log_index: u64,
    /// Index of the last entry that is known to be committed.
    pub committed_index: u64,
    /// Index of the last applied entry.
    pub applied_index: u64,
    /// Index of the last entry in the newest snapshot.
    pub snapshot_index: u64,
    /// Whether a leader has sent what only a later release can read.
    pub needs_upgrade: bool,
    /// Writes of the log that were made durable.
    pub log_syncs: u64,
    /// Bytes of all durable log writes.
    pub log_written_bytes: u64,
    /// Total time of all durable log writes.
    pub log_sync_time: Duration,
    /// Time of the longest durable log write.
    pub log_longest_sync: Duration,
    /// Memory of the part of the log that is held in memory.
    pub log_mirror_bytes: u64,
    /// Requests that wait for the writer of the log.
    pub log_queue_length: u64,
}

/// A member's replication progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberReport {
    /// Index of the last entry that it has applied.
    pub applied_index: u64,
    /// Index of the last entry of its log.
    pub last_log_index: u64,
    /// The revision of its state.
    pub revision: Revision,
    /// The hash of its state at that revision.
    pub state_hash: StateHash,
}

/// Why this node could not prove that it leads.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BarrierFailure {
    /// It does not lead.
    #[error("this node does not lead")]
    NotLeader,
    /// It does not reach a quorum, or not in time.
    #[error("the leader does not reach a quorum")]
    NoQuorum,
    /// It is stopping.
    #[error("this node is stopping")]
    Stopped,
}

/// Why the membership or the leader was not changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MembershipFailure {
    /// This node does not lead. Nothing was changed.
    #[error("this node does not lead")]
    NotLeader {
        /// The leader, if known.
        leader: Option<LeaderAddress>,
    },
    /// No member has this id.
    #[error("no member has the id {0}")]
    UnknownMember(u64),
    /// The change is unsafe or conflicts with another one. Holds the reason.
    #[error("{0}")]
    Conflict(String),
    /// The member cannot be replaced. Holds the reason.
    #[error("{0}")]
    PlaceTaken(String),
    /// It may or may not take effect.
    #[error("the outcome is not known: {0}")]
    Unknown(String),
    /// This node is stopping. Nothing was changed.
    #[error("this node is stopping")]
    Stopped,
}

/// The cluster, as this node sees it and can change it.
#[async_trait]
pub trait ClusterView: Send + Sync + 'static {
    /// This node; 0 before it has an id.
    fn node_id(&self) -> u64;

    /// Subscribes to leadership changes.
    fn leadership(&self) -> watch::Receiver<Leadership>;

    /// Whether the node that `leadership` names was heard within [`CONTACT_AGE_MAX`], or, if it is this node,
    /// its quorum was. Cheap: asked forevery answer.
    fn hears_leader(&self) -> bool;

    /// What this node knows now.
    fn picture(&self) -> ClusterPicture;

    /// On the leader: the ids of the members that have not answered for some seconds.
    fn unreachable_members(&self) -> Vec<u64> {
        Vec::new()
    }

    fn fitness(&self) -> Option<&Fitness> {
        None
    }

    /// The last change of leader that this node has seen.
    fn last_failover(&self) -> Option<slotkeeper_api::cluster::Failover> {
        None
    }

    /// Returns when the members change.
    async fn members_changed(&self) {
        std::future::pending().await
    }

    /// Statistics for the metrics; all zero by default.
    fn figures(&self) -> ClusterFigures {
        ClusterFigures::default()
    }

    /// Waits until this node has applied again what it had applied before it was started; the caller sets the
    /// deadline.
    ///
    /// # Errors
    /// `Stopped` if the node stops meanwhile.
    async fn recovered(&self) -> Result<(), BarrierFailure>;

    /// Proves that this node led at a moment after the call, with everything applied that was acknowledged
    /// before.
    async fn read_barrier(&self) -> Result<(), BarrierFailure>;

    /// Asks every member for its progress, with a time limit. Omits members that do not answer.
    async fn reports(&self) -> BTreeMap<u64, MemberReport>;

    /// Adds a learner.
    async fn add_member(&self, api_addr: &str, peer_addr: &str) -> Result<ClusterMember, MembershipFailure>;

    /// Makes a learner a voter, in the place of the member `replace` if there is one.
    async fn promote(&self, node_id: u64, replace: Option<u64>) -> Result<ClusterMember, MembershipFailure>;

    /// Removes a member and returns it.
    async fn remove(&self, node_id: u64) -> Result<ClusterMember, MembershipFailure>;

    /// Hands leadership over, to any voter if `to` is `None`, and gives the new leader.
    async fn transfer_leadership(&self, to: Option<u64>) -> Result<LeaderAddress, MembershipFailure>;

    /// Asks every member for its release, for a bounded time; `None` for a member that does not answer.
    async fn releases(&self) -> BTreeMap<u64, Option<Release>> {
        self.picture().members.iter().map(|member| (member.node_id, None)).collect()
    }

    /// Offers this node's alarms, as codes and texts. The leader gets those of the other members.
    async fn exchange_alarms(&self, _own: Vec<(String, String)>) -> BTreeMap<u64, Vec<(String, String)>> {
        BTreeMap::new()
    }

    /// On the leader: sends the waiting requests of its replica to the other members.
    async fn share_waiting_requests(&self) {}

    /// Keeps the membership as it is until the returned guard is dropped.
    async fn lock_membership(&self) -> Result<Box<dyn Send>, MembershipFailure> {
        Ok(Box::new(()))
    }
}
