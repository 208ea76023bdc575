//! openraft's type configuration.
//!
//! - The leader id is the standard one (one leader per term). It must never change for existing data.
//! - Entries are opaque, encoded once by the proposer and then shared.
//! - Responses share the replica's applied result.
//!
//! Golden bytes pin the stored and transmitted layouts of these types.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use openraft::RaftTypeConfig;
use openraft::impls::{InlineBatch, OneshotResponder, leader_id_std};
use openraft::type_config::alias;
use openraft::vote::RaftLeaderId;
use serde::{Deserialize, Serialize};
use slotkeeper_state::Applied;
use uuid::Uuid;

use crate::adapter::state_machine::StateMachine;

/// The choice of types for openraft.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TypeConfig;

impl RaftTypeConfig for TypeConfig {
    type D = Payload;
    type R = Answer;
    type NodeId = u64;
    type Node = NodeAddress;
    type Term = u64;
    type LeaderId = leader_id_std::LeaderId<u64, u64>;
    type Vote = openraft::Vote<Self::LeaderId>;
    type Membership = openraft::Membership<u64, NodeAddress>;
    type MembershipEdit = openraft::ChangeMembers<u64, NodeAddress>;
    type Payload = openraft::EntryPayload<Payload, Self::Membership>;
    type Entry = openraft::Entry<<Self::LeaderId as RaftLeaderId>::Committed, Self::Payload>;
    // openraft deprecates this alias in favour of another crate, which would have to be pinned too.
    #[allow(deprecated)]
    type AsyncRuntime = openraft::impls::TokioRuntime;
    type Responder<T>
        = OneshotResponder<Self, T>
    where
        T: openraft::OptionalSend + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: openraft::OptionalSend + 'static;
    type ErrorSource = openraft::AnyError;
}

/// openraft over our state machine.
pub(crate) type Raft = openraft::Raft<TypeConfig, StateMachine>;
pub(crate) type Vote = alias::VoteOf<TypeConfig>;
pub type Entry = alias::EntryOf<TypeConfig>;
pub(crate) type EntryPayload = alias::PayloadOf<TypeConfig>;
pub(crate) type LogId = alias::LogIdOf<TypeConfig>;
pub(crate) type StoredMembership = alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = alias::SnapshotMetaOf<TypeConfig>;
pub(crate) type Snapshot = alias::SmSnapshotOf<TypeConfig, StateMachine>;
pub type Metrics = openraft::RaftMetrics<TypeConfig>;

/// The log id of an entry of `term` at `index`.
pub(crate) fn log_id(term: u64, index: u64) -> LogId {
    LogId { leader_id: leader_id_std::LeaderId::new(term, 0).to_committed(), index }
}

/// Where a member is reached, and which data directory it has: what the log says about a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeAddress {
    /// Where clients and other nodes reach its API, as `host:port`.
    pub api_addr: String,
    /// Where other nodes reach its peer port, as `host:port`.
    pub peer_addr: String,
    /// The random id of its data directory. A wiped directory gets a new one.
    pub incarnation: Uuid,
}

impl fmt::Display for NodeAddress {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} (API {})", self.peer_addr, self.api_addr)
    }
}

/// A sealed record; openraft neither reads nor copies it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Payload(pub Bytes);

impl fmt::Display for Payload {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} bytes", self.0.len())
    }
}

/// What applying an entry gave: nothing for the entries that openraft writes for itself.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Answer(pub Option<Arc<Applied>>);
