//! Wire messages of the peer protocol.
//!
//! - Every request names the cluster, the sender and the receiver, with the incarnations of their data
//!   directories. No node acts on a message meant for another incarnation.
//! - The encoding is positional, so variants may only be appended.
//! - Messages contain no openraft error types, which change between its releases.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use openraft::raft::{AppendError, AppendResult, TransferLeaderError, TransferLeaderResponse};
use serde::{Deserialize, Serialize};
use slotkeeper_state::codec::Format;
use slotkeeper_state::figures::WaitingRequests;
use slotkeeper_state::{ChainHash, FeatureLevel, Revision, StateHash};
use uuid::Uuid;

use super::match_index::Acknowledgement;
use super::wire::{AppendRequest, LogId, SnapshotMeta, TransferRequest, Vote, VoteRequest, VoteResponse};
use crate::fitness::report::Report;
use crate::store::messages::{CopyError, StoreReply, StoreRequest};
use crate::types::{NodeAddress, TypeConfig};

/// A request with its addresses.
pub(crate) const REQUEST_FORMAT: Format = Format { magic: *b"SKpq", version: 1 };
/// An answer to one.
pub(crate) const ANSWER_FORMAT: Format = Format { magic: *b"SKpa", version: 1 };

/// One side of a conversation. Node id 0 stands for a node that has none yet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Endpoint {
    pub(crate) node_id: u64,
    pub(crate) incarnation: Uuid,
}

impl fmt::Display for Endpoint {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "node {} ({})", self.node_id, self.incarnation)
    }
}

/// The cluster, sender and receiver of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Addresses {
    pub(crate) cluster_id: Uuid,
    pub(crate) from: Endpoint,
    pub(crate) to: Endpoint,
}

/// A request on its way. `B` is [`Request`] or a reference to one.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Envelope<B> {
    pub(crate) addresses: Addresses,
    pub(crate) body: B,
}

/// What a node asks of another. Append only.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Request {
    /// Entries; a connection that has carried some carries nothing else.
    Append(AppendRequest),
    /// A vote in an election.
    Vote(VoteRequest),
    /// Whether a vote would be given.
    PreVote(VoteRequest),
    /// The leader asks a follower to take over.
    TransferLeader(TransferRequest),
    /// A snapshot follows in pieces.
    SnapshotBegin(SnapshotBegin),
    /// The next piece of a snapshot.
    SnapshotPiece(Bytes),
    /// All pieces were sent.
    SnapshotEnd(SnapshotEnd),
    /// Asks for the receiver's identity. Answered regardless of membership.
    Hello,
    /// Become a member of this cluster.
    Adopt(Adoption),
    /// Asks for the receiver's progress and state hash.
    Report,
    /// The receiver is no longer a member; its id is never used again.
    Removed,
    /// Confirms leadership. Carries no entries, and is answered without waiting for the disk.
    Heartbeat(AppendRequest),
    /// Asks for the chain hash up to this revision. Cheap, whereas a report hashes the whole state.
    Chain(Revision),
    /// Asks the leader what the sender has acknowledged to it.
    Acknowledged,
    /// Asks whether the receiver has disk space for new writes.
    Room,
    /// Which release do you run? Answered like `Hello`.
    Release,
    /// The sender runs at this address now.
    Moved(NodeAddress),
    /// Which alarms do you raise?
    Alarms,
    /// Exchanges fitness reports.
    Fitness(Report),
    /// An operation on the receiver's copy of the store.
    Store(StoreRequest),
    /// From now on, the connection carries only `Store`, in messages up to the size of the largest object.
    AllowObjects,
    /// The requests that wait at the leader. Only sent from feature level 8 on.
    Waiting(WaitingRequests),
}

/// The head of a snapshot.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct SnapshotBegin {
    /// The leader's vote, which the receiver checks.
    pub(crate) vote: Vote,
    /// What the snapshot holds.
    pub(crate) meta: SnapshotMeta,
    /// Length of its body.
    pub(crate) body_bytes: u64,
}

/// The end of a snapshot.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct SnapshotEnd {
    /// CRC32C of the whole body.
    pub(crate) body_checksum: u32,
}

/// Assigns a cluster and a node id to the receiver.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Adoption {
    /// The cluster's id.
    pub(crate) cluster_id: Uuid,
    /// The receiver's new node id.
    pub(crate) node_id: u64,
    /// The members; includes the receiver when a cluster is founded.
    pub(crate) members: BTreeMap<u64, NodeAddress>,
    /// Whether the cluster is being founded, rather than joined.
    pub(crate) is_founding: bool,
}

/// The response to a request. Append only.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Reply {
    /// Answers an append, in the order of the requests.
    Append(AppendReply),
    /// Answers a vote or a pre-vote.
    Vote(VoteResponse),
    /// Answers a request to take over.
    TransferLeader(TransferReply),
    /// Answers a snapshot: the receiver's vote.
    Snapshot(Vote),
    /// Answers a hello.
    Hello(HelloReply),
    /// Answers an adoption or a notice.
    Done,
    /// Answers a report.
    Report(PeerReport),
    /// The request was not looked at.
    Refused(Refusal),
    /// The receiver could not answer.
    Failed(String),
    /// Answers a request for the chain; `None` if it is not remembered any more.
    Chain(Option<AppliedChain>),
    /// Answers a request for what was acknowledged; `None` if nothing was.
    Acknowledged(Option<Acknowledgement>),
    /// Whether the receiver has disk space for new writes.
    Room(bool),
    /// The release, and the incarnation of the data directory that it runs on.
    Release(Release, Uuid),
    /// The code and the text of each alarm.
    Alarms(Vec<(String, String)>),
    /// The receiver's fitness report.
    Fitness(Report),
    /// Answers an operation on the store.
    Store(Result<StoreReply, CopyError>),
}

/// What came of an append.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum AppendReply {
    /// The log agrees up to here.
    Matched(Option<LogId>),
    /// The log does not have the entry before.
    Conflict(LogId),
    /// The receiver has seen a higher vote.
    HigherVote(Vote),
}

impl From<AppendResult<TypeConfig>> for AppendReply {
    fn from(result: AppendResult<TypeConfig>) -> Self {
        match result {
            Ok(matched) => Self::Matched(matched.map(Into::into)),
            Err(AppendError::Conflict { log_id, .. }) => Self::Conflict(log_id.into()),
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote.into()),
        }
    }
}

impl From<AppendReply> for AppendResult<TypeConfig> {
    fn from(reply: AppendReply) -> Self {
        match reply {
            AppendReply::Matched(matched) => Ok(matched.map(Into::into)),
            AppendReply::Conflict(log_id) => Err(AppendError::Conflict { log_id: log_id.into(), hint: None }),
            AppendReply::HigherVote(vote) => Err(AppendError::HigherVote(vote.into())),
        }
    }
}

/// What came of a request to take over.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum TransferReply {
    /// The receiver stands for election.
    Accepted,
    /// The receiver has seen another vote.
    VoteChanged {
        /// The vote that asked.
        expected: Vote,
        /// The vote that stands.
        actual: Vote,
    },
    /// The receiver's log is behind.
    NotFlushed {
        /// The leader's last entry.
        expected: Option<LogId>,
        /// The receiver's last durable entry.
        actual: Option<LogId>,
    },
}

impl From<TransferLeaderResponse<TypeConfig>> for TransferReply {
    fn from(response: TransferLeaderResponse<TypeConfig>) -> Self {
        match response {
            Ok(()) => Self::Accepted,
            Err(TransferLeaderError::VoteChanged { expected, actual }) => {
                Self::VoteChanged { expected: expected.into(), actual: actual.into() }
            }
            Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
                Self::NotFlushed { expected: expected.map(Into::into), actual: actual.map(Into::into) }
            }
        }
    }
}

impl From<TransferReply> for TransferLeaderResponse<TypeConfig> {
    fn from(reply: TransferReply) -> Self {
        match reply {
            TransferReply::Accepted => Ok(()),
            TransferReply::VoteChanged { expected, actual } => {
                Err(TransferLeaderError::VoteChanged { expected: expected.into(), actual: actual.into() })
            }
            TransferReply::NotFlushed { expected, actual } => Err(TransferLeaderError::LogNotFlushed {
                expected: expected.map(Into::into),
                actual: actual.map(Into::into),
            }),
        }
    }
}

/// A node's identity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HelloReply {
    /// Where it is reached, and which data directory it has.
    pub(crate) address: NodeAddress,
    /// Whether it belongs to a cluster.
    pub(crate) standing: PeerStanding,
}

/// Whether a node belongs to a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PeerStanding {
    /// It has an empty data directory.
    Empty,
    /// It has an id in a cluster that is being founded or that it is joining.
    Adopted {
        /// The cluster's id.
        cluster_id: Uuid,
        /// Its id.
        node_id: u64,
    },
    /// It has seen itself in the membership of a cluster.
    Member {
        /// The cluster's id.
        cluster_id: Uuid,
        /// Its id.
        node_id: u64,
    },
}

/// How far a node is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerReport {
    /// Index of the last entry that it has applied; 0 also for none.
    pub applied_index: u64,
    /// Index of the last entry of its log; 0 also for an empty log.
    pub last_log_index: u64,
    /// Revision of its state.
    pub revision: Revision,
    /// Hash of its state at this revision.
    pub state_hash: StateHash,
}

/// The program that a node runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    /// Its version.
    pub version: String,
    /// The highest feature level that it supports.
    pub feature_level_max: FeatureLevel,
}

/// What a node has applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppliedChain {
    /// The revision that was asked for, or the last one of a node that is not as far.
    pub revision: Revision,
    /// Hash of everything that was ever applied up to this revision.
    pub chain: ChainHash,
}

/// Why a node does not look at a request. Append only.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// The receiver belongs to no cluster yet, or is starting.
    #[error("the node is not a running member of a cluster yet")]
    NotReady,
    /// The receiver belongs to another cluster.
    #[error("the node belongs to another cluster")]
    WrongCluster,
    /// The receiver has another id.
    #[error("another node answers at this address")]
    WrongNode,
    /// The receiver's data directory is another one.
    #[error("the node's data directory was replaced since it joined")]
    WrongIncarnation,
    /// The sender's data directory is not the one that joined under its id.
    #[error("the sender's data directory is not the one that joined under its id")]
    ReplacedSender,
    /// The sender is no longer a member.
    #[error("the sender was removed from the cluster")]
    RemovedSender,
    /// The receiver was told to found a cluster with other members.
    #[error("the node was started with another list of initial members")]
    OtherInitialCluster,
    /// Too many connections are open.
    #[error("the node has too many connections")]
    Busy,
    /// The snapshot arrived whole and holds no state, or another one than it says.
    #[error("the snapshot holds no state that the node can take")]
    UnsoundSnapshot,
    /// What the leader sent can only be read by a later release than the receiver's.
    #[error("the node runs an earlier release, which can not read what is sent to it; upgrade it")]
    LaterRelease,
}

#[cfg(test)]
mod tests;
