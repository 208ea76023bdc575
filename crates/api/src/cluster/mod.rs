//! JSON types for cluster status, membership and leadership transfer.

pub mod settings;
pub mod store;

use serde::{Deserialize, Serialize};
use slotkeeper_state::ids::{ClusterId, Revision};
use utoipa::ToSchema;

use crate::tolerant::{self, Fallback};
use crate::units::Timestamp;

/// Whether a member votes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum MemberRole {
    /// It counts for the quorum.
    Voter,
    /// It receives the log and does not count.
    Learner,
}

impl Fallback for MemberRole {
    /// The member is not counted on for a quorum.
    const FALLBACK: Self = Self::Learner;
}

/// What a member is doing, as far as the answering node knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum MemberState {
    /// It leads.
    Leader,
    /// It follows.
    Follower,
    /// It asks for votes.
    Candidate,
    /// It receives the log without a vote.
    Learner,
    /// It did not answer in time.
    Unreachable,
}

impl Fallback for MemberState {
    /// The member is not taken to be healthy.
    const FALLBACK: Self = Self::Unreachable;
}

/// One member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Member {
    /// Its id, never used again.
    pub node_id: u64,
    /// Its API address.
    pub api_addr: String,
    /// Its peer (Raft) address.
    pub peer_addr: String,
    /// Whether it votes.
    #[serde(deserialize_with = "tolerant::value")]
    pub role: MemberRole,
    /// What it is doing.
    #[serde(deserialize_with = "tolerant::value")]
    pub state: MemberState,
    /// The last log entry that it has applied; null if it did not answer.
    pub applied_index: Option<u64>,
    /// Its last log entry; null if it did not answer.
    pub last_log_index: Option<u64>,
    /// Log entries that it is behind the leader's last one; null if it did not answer.
    pub lag: Option<u64>,
    /// The hash of its state, with the revision that it belongs to; null if it did not answer.
    pub state_hash: Option<StateHash>,
    /// The version of the program that it runs; null if it did not answer.
    pub release: Option<String>,
    /// The highest feature level that it supports; null if it did not answer.
    pub feature_level_max: Option<u16>,
}

/// A hash of the whole state; equal on two replicas at one revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StateHash {
    /// The hash in hexadecimal.
    pub hash: String,
    /// The revision that it belongs to.
    #[schema(value_type = u64)]
    pub revision: Revision,
}

/// The cluster as the answering node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Cluster {
    /// The cluster's id; null before the first leader.
    #[schema(value_type = Option<uuid::Uuid>)]
    pub cluster_id: Option<ClusterId>,
    /// The leader's node id, if known.
    pub leader_id: Option<u64>,
    /// The term.
    pub term: u64,
    /// The stored formats and features in use. It rises only through `POST /v1/cluster/finalize-upgrade`.
    pub feature_level: u16,
    /// All members, by node id.
    pub members: Vec<Member>,
    /// The last change of leader that the answering node has seen since it started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub last_failover: Option<Failover>,
}

impl Cluster {
    /// The level to which `finalize-upgrade` would raise the cluster, once every member supports a higher
    /// one.
    pub fn finalizable_level(&self) -> Option<u16> {
        let common = self.members.iter().map(|member| member.feature_level_max).min()??;
        (common > self.feature_level).then_some(common)
    }
}

/// A change of leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Failover {
    /// When the new leader was known.
    #[schema(value_type = String, format = DateTime)]
    pub at: Timestamp,
    /// The node that led before.
    pub previous_leader_id: u64,
    /// The node that took over.
    pub leader_id: u64,
    /// The time since the last contact with the previous leader, accurate to about 100 ms.
    pub duration_ms: u64,
}

impl Failover {
    pub fn new(at: Timestamp, previous_leader_id: u64, leader_id: u64, duration_ms: u64) -> Self {
        Self { at, previous_leader_id, leader_id, duration_ms }
    }
}

impl std::fmt::Display for Failover {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { previous_leader_id, leader_id, duration_ms, .. } = self;
        write!(formatter, "node {leader_id} took over from node {previous_leader_id} in {duration_ms} ms")
    }
}

/// The cluster is at the newest feature level.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UpgradeFinalized {
    /// The level now.
    pub feature_level: u16,
    /// The level before this request; the same if there was nothing to do.
    pub previous_feature_level: u16,
}

/// A node that is to join as a learner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"api_addr": "10.0.0.4:7400", "peer_addr": "10.0.0.4:7401"}))]
pub struct AddMember {
    /// Its API address.
    pub api_addr: String,
    /// Its peer (Raft) address.
    pub peer_addr: String,
}

/// Gives a learner a vote.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(example = json!({"replace": 2}))]
pub struct PromoteMember {
    /// An unreachable member to replace, which the same change removes. If missing, the cluster gains a
    /// voter.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replace: Option<u64>,
}

/// A member after a change of the membership.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MemberChanged {
    /// Its id.
    pub node_id: u64,
    /// Its API address.
    pub api_addr: String,
    /// Its peer (Raft) address.
    pub peer_addr: String,
    /// Whether it votes; null if it is no member any more.
    #[serde(default, deserialize_with = "tolerant::optional_value")]
    pub role: Option<MemberRole>,
}

/// Hands leadership over.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(example = json!({"to": 2}))]
pub struct TransferLeadership {
    /// The new leader's node id; by default the most up-to-date voter.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<u64>,
}

/// Leadership is handed over, and the new leader serves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LeadershipTransferred {
    /// The new leader.
    pub leader_id: u64,
    /// Its API address.
    pub api_addr: String,
}

/// Whether a node is fit to serve.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Readiness {
    /// Whether the node is ready.
    pub ready: bool,
    /// Why the node is not ready; empty if it is.
    pub reasons: Vec<String>,
    /// The answering node.
    pub node_id: u64,
    /// The leader's node id, if known.
    pub leader_id: Option<u64>,
    /// The applied revision.
    #[schema(value_type = u64)]
    pub revision: Revision,
}

/// The CAs that a pool's workers trust.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClusterAuthorities {
    /// Certificates as PEM, at most 32 KiB; empty without TLS.
    pub pem: String,
}

/// What a backup has beside the state.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ConfirmBackup {
    /// Whether it has the store. A cluster with a replicated store counts no other backup.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub with_store: bool,
}

/// The cluster has noted a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct BackupConfirmed {
    /// The date from which the age of the last backup counts.
    #[schema(value_type = String, format = DateTime)]
    pub confirmed_at: Timestamp,
}

impl BackupConfirmed {
    pub fn new(confirmed_at: Timestamp) -> Self {
        Self { confirmed_at }
    }
}
