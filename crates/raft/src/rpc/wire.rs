//! Raft's values as they appear in peer messages, with conversions from and to openraft's types.
//!
//! openraft changes the serialized form of its types between releases. These types keep the form of the first
//! release of Slotkeeper, so servers of different releases can form one cluster.
//!
//! - The encoding is positional: fields and variants keep their order.
//! - Conversions move entry payloads and never copy them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use openraft::raft;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::types::{self, NodeAddress, TypeConfig};

/// A received membership that openraft does not accept.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("the membership is invalid: {0}")]
pub(crate) struct InvalidMembership(String);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Vote {
    pub(crate) term: u64,
    #[serde(with = "always_some")]
    pub(crate) voted_for: u64,
    /// Whether a quorum has granted the vote.
    pub(crate) committed: bool,
}

impl From<types::Vote> for Vote {
    fn from(types::Vote { leader_id, committed }: types::Vote) -> Self {
        Self { term: leader_id.term, voted_for: leader_id.voted_for, committed }
    }
}

impl From<Vote> for types::Vote {
    fn from(Vote { term, voted_for, committed }: Vote) -> Self {
        Self { committed, ..Self::new(term, voted_for) }
    }
}

/// Encodes a node id as an `Option` that must be `Some`.
mod always_some {
    use serde::de::Error as _;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(node_id: &u64, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_some(node_id)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
        Option::deserialize(deserializer)?.ok_or_else(|| D::Error::custom("a vote names no node"))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogId {
    pub(crate) term: u64,
    pub(crate) index: u64,
}

impl From<types::LogId> for LogId {
    fn from(log_id: types::LogId) -> Self {
        Self { term: log_id.leader_id.term, index: log_id.index }
    }
}

impl From<LogId> for types::LogId {
    fn from(LogId { term, index }: LogId) -> Self {
        types::log_id(term, index)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Membership {
    /// One set of voters, or two during joint consensus.
    voters: Vec<BTreeSet<u64>>,
    /// Voters and learners.
    nodes: BTreeMap<u64, NodeAddress>,
}

type RaftMembership = openraft::Membership<u64, NodeAddress>;

impl From<&RaftMembership> for Membership {
    fn from(membership: &RaftMembership) -> Self {
        let nodes = membership.nodes().map(|(node_id, address)| (*node_id, address.clone())).collect();
        Self { voters: membership.get_joint_config().clone(), nodes }
    }
}

impl TryFrom<Membership> for RaftMembership {
    type Error = InvalidMembership;

    fn try_from(Membership { voters, nodes }: Membership) -> Result<Self, InvalidMembership> {
        Self::new(voters, nodes).map_err(|error| InvalidMembership(error.to_string()))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    log_id: LogId,
    payload: Payload,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum Payload {
    Blank,
    Record(Bytes),
    Membership(Membership),
}

impl From<types::Entry> for Entry {
    fn from(entry: types::Entry) -> Self {
        let payload = match entry.payload {
            types::EntryPayload::Blank => Payload::Blank,
            types::EntryPayload::Normal(types::Payload(record)) => Payload::Record(record),
            types::EntryPayload::Membership(membership) => Payload::Membership((&membership).into()),
        };
        Self { log_id: entry.log_id.into(), payload }
    }
}

impl Entry {
    fn into_raft(self) -> Result<types::Entry, InvalidMembership> {
        let payload = match self.payload {
            Payload::Blank => types::EntryPayload::Blank,
            Payload::Record(record) => types::EntryPayload::Normal(types::Payload(record)),
            Payload::Membership(membership) => types::EntryPayload::Membership(membership.try_into()?),
        };
        Ok(types::Entry { log_id: self.log_id.into(), payload })
    }
}

/// Raft's `AppendEntries`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AppendRequest {
    pub(crate) vote: Vote,
    pub(crate) prev_log_id: Option<LogId>,
    pub(crate) entries: Vec<Entry>,
    pub(crate) leader_commit: Option<LogId>,
}

impl From<raft::AppendEntriesRequest<TypeConfig>> for AppendRequest {
    fn from(request: raft::AppendEntriesRequest<TypeConfig>) -> Self {
        Self {
            vote: request.vote.into(),
            prev_log_id: request.prev_log_id.map(Into::into),
            entries: request.entries.into_iter().map(Into::into).collect(),
            leader_commit: request.leader_commit.map(Into::into),
        }
    }
}

impl TryFrom<AppendRequest> for raft::AppendEntriesRequest<TypeConfig> {
    type Error = InvalidMembership;

    fn try_from(request: AppendRequest) -> Result<Self, InvalidMembership> {
        Ok(Self {
            vote: request.vote.into(),
            prev_log_id: request.prev_log_id.map(Into::into),
            entries: request.entries.into_iter().map(Entry::into_raft).collect::<Result<_, _>>()?,
            leader_commit: known_commit(request.vote, request.leader_commit).map(Into::into),
        })
    }
}

/// Drops a commit position that the leader of `vote` cannot know. With it, the follower would commit entries
/// that a later leader has replaced.
fn known_commit(vote: Vote, leader_commit: Option<LogId>) -> Option<LogId> {
    leader_commit.filter(|commit| commit.term <= vote.term)
}

/// Raft's `RequestVote`, also used for a pre-vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VoteRequest {
    pub(crate) vote: Vote,
    pub(crate) last_log_id: Option<LogId>,
    /// The leader of the term before `vote` asked for this election, so its lease does not block the vote.
    pub(crate) leadership_transfer: bool,
}

impl From<raft::VoteRequest<TypeConfig>> for VoteRequest {
    fn from(request: raft::VoteRequest<TypeConfig>) -> Self {
        let raft::VoteRequest { vote, last_log_id, leadership_transfer_from } = request;
        let leadership_transfer = leadership_transfer_from.is_some();
        Self { vote: vote.into(), last_log_id: last_log_id.map(Into::into), leadership_transfer }
    }
}

impl VoteRequest {
    /// The request for a voter whose vote is `own`. openraft wants the vote of the leader that asked for a
    /// transfer, which the message lacks. A term has one leader, so it is `own` if that is a leader's vote of
    /// the term before. A delayed request therefore cannot override the lease of a later leader.
    pub(crate) fn into_raft(self, own: Option<types::Vote>) -> raft::VoteRequest<TypeConfig> {
        let has_asked = |own: &types::Vote| {
            self.leadership_transfer
                && own.committed
                && own.leader_id.term.checked_add(1) == Some(self.vote.term)
        };
        raft::VoteRequest {
            vote: self.vote.into(),
            last_log_id: self.last_log_id.map(Into::into),
            leadership_transfer_from: own.filter(has_asked),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VoteResponse {
    vote: Vote,
    granted: bool,
    last_log_id: Option<LogId>,
}

impl From<raft::VoteResponse<TypeConfig>> for VoteResponse {
    fn from(response: raft::VoteResponse<TypeConfig>) -> Self {
        let raft::VoteResponse { vote, vote_granted, last_log_id } = response;
        Self { vote: vote.into(), granted: vote_granted, last_log_id: last_log_id.map(Into::into) }
    }
}

impl From<VoteResponse> for raft::VoteResponse<TypeConfig> {
    fn from(VoteResponse { vote, granted, last_log_id }: VoteResponse) -> Self {
        Self { vote: vote.into(), vote_granted: granted, last_log_id: last_log_id.map(Into::into) }
    }
}

/// Raft's `TimeoutNow`. The leader sends it to every voter, and the named one starts an election.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TransferRequest {
    from_leader: Vote,
    to_node_id: u64,
    last_log_id: Option<LogId>,
}

impl From<raft::TransferLeaderRequest<TypeConfig>> for TransferRequest {
    fn from(request: raft::TransferLeaderRequest<TypeConfig>) -> Self {
        Self {
            from_leader: (*request.from_leader()).into(),
            to_node_id: *request.to_node_id(),
            last_log_id: request.last_log_id().copied().map(Into::into),
        }
    }
}

impl From<TransferRequest> for raft::TransferLeaderRequest<TypeConfig> {
    fn from(TransferRequest { from_leader, to_node_id, last_log_id }: TransferRequest) -> Self {
        Self::new(from_leader.into(), to_node_id, last_log_id.map(Into::into))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotMeta {
    last_log_id: Option<LogId>,
    membership_log_id: Option<LogId>,
    membership: Membership,
    /// Sent empty and ignored on receipt.
    snapshot_id: String,
}

impl From<types::SnapshotMeta> for SnapshotMeta {
    fn from(meta: types::SnapshotMeta) -> Self {
        Self {
            last_log_id: meta.last_log_id.map(Into::into),
            membership_log_id: meta.last_membership.log_id().map(Into::into),
            membership: meta.last_membership.membership().into(),
            snapshot_id: String::new(),
        }
    }
}

impl TryFrom<SnapshotMeta> for types::SnapshotMeta {
    type Error = InvalidMembership;

    fn try_from(meta: SnapshotMeta) -> Result<Self, InvalidMembership> {
        let last_membership =
            types::StoredMembership::new(meta.membership_log_id.map(Into::into), meta.membership.try_into()?);
        Ok(Self { last_log_id: meta.last_log_id.map(Into::into), last_membership })
    }
}

#[cfg(test)]
mod tests {
    use slotkeeper_state::codec;

    use super::*;

    #[test]
    fn a_record_is_not_copied_in_either_direction() {
        let record = Bytes::from(vec![7; 100]);
        let payload = types::EntryPayload::Normal(types::Payload(record.clone()));
        let sent = Entry::from(types::Entry { log_id: types::log_id(1, 2), payload });
        let received = sent.into_raft().unwrap();
        let types::EntryPayload::Normal(types::Payload(moved)) = received.payload else { panic!() };
        assert_eq!(moved.as_ptr(), record.as_ptr());
    }

    #[test]
    fn a_commit_of_a_later_term_than_the_vote_is_not_accepted() {
        let vote = types::Vote::new_committed(5, 1);
        for (term, is_kept) in [(4, true), (5, true), (6, false)] {
            let commit = types::log_id(term, 9);
            let sent = AppendRequest::from(raft::AppendEntriesRequest::<TypeConfig> {
                vote,
                prev_log_id: None,
                entries: Vec::new(),
                leader_commit: Some(commit),
            });
            let received = raft::AppendEntriesRequest::<TypeConfig>::try_from(sent).unwrap();
            assert_eq!(received.leader_commit, is_kept.then_some(commit));
        }
    }

    #[test]
    fn a_transfer_overrides_only_the_lease_of_the_leader_of_the_term_before() {
        let vote = types::Vote::new(5, 1).into();
        let request = VoteRequest { vote, last_log_id: None, leadership_transfer: true };
        let former = types::Vote::new_committed(4, 2);
        assert_eq!(request.into_raft(Some(former)).leadership_transfer_from, Some(former));
        for own in
            [types::Vote::new(4, 2), types::Vote::new_committed(3, 2), types::Vote::new_committed(5, 2)]
        {
            assert_eq!(request.into_raft(Some(own)).leadership_transfer_from, None, "{own}");
        }
    }

    #[test]
    fn a_vote_without_a_node_and_a_voter_without_an_address_are_errors() {
        assert!(codec::decode::<Vote>(&[5, 0, 1], 3).is_err());
        let membership = Membership { voters: vec![BTreeSet::from([1])], nodes: BTreeMap::new() };
        assert!(RaftMembership::try_from(membership).is_err());
    }
}
