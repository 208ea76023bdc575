//! Golden bytes of every peer message. Servers of the first release send and expect exactly these.

use std::collections::BTreeSet;

use openraft::raft;
use serde::de::DeserializeOwned;
use slotkeeper_state::codec;

use super::*;
use crate::types::{self, Entry, EntryPayload, Payload, StoredMembership, log_id};

/// Term 5, `Some(1)`, not committed.
const CANDIDATE: &[u8] = &[5, 1, 1, 0];
const LEADER: &[u8] = &[5, 1, 1, 1];
/// `Some`, term 4, index 9.
const LAST: &[u8] = &[1, 4, 9];
const UUID: &[u8] = &[16, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 7];

fn candidate() -> types::Vote {
    types::Vote::new(5, 1)
}

fn leader() -> types::Vote {
    types::Vote::new_committed(5, 1)
}

fn last() -> types::LogId {
    log_id(4, 9)
}

fn uuid() -> Uuid {
    Uuid::from_u128(7)
}

fn address() -> (NodeAddress, Vec<u8>) {
    let address = NodeAddress { api_addr: "a:1".into(), peer_addr: "b:2".into(), incarnation: uuid() };
    (address, [b"\x03a:1\x03b:2", UUID].concat())
}

/// A joint configuration of the voters {1} and {1, 2}, with learner 3.
fn membership() -> (openraft::Membership<u64, NodeAddress>, Vec<u8>) {
    let (address, bytes) = address();
    let nodes: BTreeMap<u64, NodeAddress> = (1..=3).map(|node_id| (node_id, address.clone())).collect();
    let membership = openraft::Membership::new(vec![BTreeSet::from([1]), BTreeSet::from([1, 2])], nodes);
    (membership.unwrap(), [&[2, 1, 1, 2, 1, 2, 3, 1], &bytes[..], &[2], &bytes, &[3], &bytes].concat())
}

/// Checks that `message` encodes to `parts`, and returns what those bytes decode to.
#[track_caller]
fn golden<T: Serialize + DeserializeOwned>(message: T, parts: &[&[u8]]) -> T {
    let bytes = parts.concat();
    assert_eq!(codec::encode(&message).unwrap(), bytes);
    let decoded = codec::decode(&bytes, bytes.len()).unwrap();
    assert_eq!(codec::encode(&decoded).unwrap(), bytes);
    decoded
}

#[test]
fn the_layout_of_appends_does_not_change() {
    let (membership, membership_bytes) = membership();
    let record = EntryPayload::Normal(Payload(Bytes::from_static(b"xy")));
    let payloads = [EntryPayload::Blank, record, EntryPayload::Membership(membership)];
    let entry = |(index, payload)| Entry { log_id: log_id(5, index), payload };
    let sent = raft::AppendEntriesRequest::<TypeConfig> {
        vote: leader(),
        prev_log_id: Some(last()),
        entries: (10..).zip(payloads).map(entry).collect(),
        leader_commit: Some(log_id(3, 300)),
    };
    let entries = [3, 5, 10, 0, 5, 11, 1, 2, b'x', b'y', 5, 12, 2];
    let parts = [&[0], LEADER, LAST, &entries, &membership_bytes, &[1, 3, 251, 44, 1]];
    let Request::Append(received) = golden(Request::Append(sent.clone().into()), &parts) else { panic!() };
    let received = raft::AppendEntriesRequest::<TypeConfig>::try_from(received).unwrap();
    assert_eq!(received.entries, sent.entries);
    assert_eq!(
        (received.vote, received.prev_log_id, received.leader_commit),
        (sent.vote, sent.prev_log_id, sent.leader_commit)
    );
    let heartbeat = raft::AppendEntriesRequest { entries: Vec::new(), leader_commit: None, ..sent };
    golden(Request::Heartbeat(heartbeat.into()), &[&[11], LEADER, LAST, &[0, 0]]);

    let results: [(AppendResult<TypeConfig>, &[&[u8]]); 4] = [
        (Ok(None), &[&[0, 0, 0]]),
        (Ok(Some(last())), &[&[0, 0], LAST]),
        (Err(AppendError::Conflict { log_id: last(), hint: None }), &[&[0, 1, 4, 9]]),
        (Err(AppendError::HigherVote(candidate())), &[&[0, 2], CANDIDATE]),
    ];
    for (sent, parts) in results {
        let Reply::Append(received) = golden(Reply::Append(sent.clone().into()), parts) else { panic!() };
        assert_eq!(AppendResult::<TypeConfig>::from(received), sent);
    }
}

#[test]
fn the_layout_of_votes_does_not_change() {
    for flag in [false, true] {
        let ordinary = raft::VoteRequest::<TypeConfig>::new(candidate(), Some(last()));
        golden(Request::PreVote(ordinary.clone().into()), &[&[2], CANDIDATE, LAST, &[0]]);

        let former_leader = types::Vote::new_committed(4, 2);
        let sent = raft::VoteRequest { leadership_transfer_from: flag.then_some(former_leader), ..ordinary };
        let parts = [&[1], CANDIDATE, LAST, &[u8::from(flag)]];
        let Request::Vote(received) = golden(Request::Vote(sent.clone().into()), &parts) else { panic!() };
        assert_eq!(received.into_raft(Some(former_leader)), sent);

        let sent = raft::VoteResponse::<TypeConfig>::new(candidate(), Some(last()), flag);
        let parts = [&[1], CANDIDATE, &[u8::from(flag)], LAST];
        let Reply::Vote(received) = golden(Reply::Vote(sent.clone().into()), &parts) else { panic!() };
        assert_eq!(raft::VoteResponse::from(received), sent);
    }
}

#[test]
fn the_layout_of_leadership_transfers_does_not_change() {
    let sent = raft::TransferLeaderRequest::<TypeConfig>::new(leader(), 2, Some(last()));
    let received = golden(Request::TransferLeader(sent.clone().into()), &[&[3], LEADER, &[2], LAST]);
    let Request::TransferLeader(received) = received else { panic!() };
    assert_eq!(raft::TransferLeaderRequest::from(received), sent);

    let changed = TransferLeaderError::VoteChanged { expected: leader(), actual: candidate() };
    let behind = TransferLeaderError::LogNotFlushed { expected: Some(last()), actual: None };
    let responses: [(TransferLeaderResponse<TypeConfig>, &[&[u8]]); 3] = [
        (Ok(()), &[&[2, 0]]),
        (Err(changed), &[&[2, 1], LEADER, CANDIDATE]),
        (Err(behind), &[&[2, 2], LAST, &[0]]),
    ];
    for (sent, parts) in responses {
        let received = golden(Reply::TransferLeader(sent.clone().into()), parts);
        let Reply::TransferLeader(received) = received else { panic!() };
        assert_eq!(TransferLeaderResponse::<TypeConfig>::from(received), sent);
    }
}

#[test]
fn the_layout_of_snapshots_does_not_change() {
    let (membership, membership_bytes) = membership();
    let last_membership = StoredMembership::new(Some(log_id(1, 2)), membership);
    let meta = types::SnapshotMeta { last_log_id: Some(last()), last_membership };
    let begin = SnapshotBegin { vote: leader().into(), meta: meta.clone().into(), body_bytes: 77 };
    let parts = [&[4], LEADER, LAST, &[1, 1, 2], &membership_bytes, &[0, 77]];
    let Request::SnapshotBegin(received) = golden(Request::SnapshotBegin(begin), &parts) else { panic!() };
    assert_eq!(types::SnapshotMeta::try_from(received.meta), Ok(meta));
    golden(Request::SnapshotPiece(Bytes::from_static(b"xy")), &[&[5, 2], b"xy"]);
    golden(Request::SnapshotEnd(SnapshotEnd { body_checksum: 0x0403_0201 }), &[&[6, 252, 1, 2, 3, 4]]);
    golden(Reply::Snapshot(candidate().into()), &[&[3], CANDIDATE]);
}

#[test]
fn the_layout_of_other_requests_does_not_change() {
    let endpoint = |node_id| Endpoint { node_id, incarnation: uuid() };
    let addresses = Addresses { cluster_id: uuid(), from: endpoint(1), to: endpoint(2) };
    golden(Envelope { addresses, body: Request::Hello }, &[UUID, &[1], UUID, &[2], UUID, &[7]]);
    let (address, address_bytes) = address();
    let adoption =
        Adoption { cluster_id: uuid(), node_id: 2, members: [(3, address)].into(), is_founding: true };
    golden(Request::Adopt(adoption), &[&[8], UUID, &[2, 1, 3], &address_bytes, &[1]]);
    golden(Request::Report, &[&[9]]);
    golden(Request::Removed, &[&[10]]);
    golden(Request::Chain(Revision(8)), &[&[12, 8]]);
    golden(Request::Acknowledged, &[&[13]]);
    golden(Request::Room, &[&[14]]);
    let slots = [("j".parse().unwrap(), 3)].into_iter().collect();
    let waiting = WaitingRequests { session: slotkeeper_state::SessionNumber(7), slots };
    golden(Request::Waiting(waiting), &[&[21, 7, 1, 1], b"j", &[3]]);
}

#[test]
fn the_layout_of_other_replies_does_not_change() {
    let (address, address_bytes) = address();
    let hello = |standing| Reply::Hello(HelloReply { address: address.clone(), standing });
    let (cluster_id, node_id) = (uuid(), 3);
    golden(hello(PeerStanding::Empty), &[&[4], &address_bytes, &[0]]);
    golden(hello(PeerStanding::Adopted { cluster_id, node_id }), &[&[4], &address_bytes, &[1], UUID, &[3]]);
    golden(hello(PeerStanding::Member { cluster_id, node_id }), &[&[4], &address_bytes, &[2], UUID, &[3]]);
    golden(Reply::Done, &[&[5]]);
    let (revision, state_hash) = (Revision(3), StateHash([6; 32]));
    let report = PeerReport { applied_index: 1, last_log_index: 2, revision, state_hash };
    golden(Reply::Report(report), &[&[6, 1, 2, 3], &[6; 32]]);
    let refusals = [
        Refusal::NotReady,
        Refusal::WrongCluster,
        Refusal::WrongNode,
        Refusal::WrongIncarnation,
        Refusal::ReplacedSender,
        Refusal::RemovedSender,
        Refusal::OtherInitialCluster,
        Refusal::Busy,
        Refusal::UnsoundSnapshot,
        Refusal::LaterRelease,
    ];
    for (tag, refusal) in (0..).zip(refusals) {
        golden(Reply::Refused(refusal), &[&[7, tag]]);
    }
    golden(Reply::Failed("no".to_owned()), &[&[8, 2], b"no"]);
    golden(Reply::Chain(Some(AppliedChain { revision, chain: ChainHash([6; 32]) })), &[&[9, 1, 3], &[6; 32]]);
    let acknowledged = Acknowledgement { term: 5, log_id: last().into() };
    golden(Reply::Acknowledged(Some(acknowledged)), &[&[10, 1, 5, 4, 9]]);
    golden(Reply::Room(true), &[&[11, 1]]);
}

#[test]
fn the_fuzz_seeds_have_readable_messages_of_the_store() {
    let seeds =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../chaos/fuzz/seeds/raft_rpc.txt"));
    let is_of_store = |line: &&str| {
        let byte = |at| u8::from_str_radix(&line[at..at + 2], 16).unwrap();
        let bytes: Vec<u8> = (0..line.len()).step_by(2).map(byte).collect();
        matches!(codec::decode(&bytes, bytes.len()), Ok(Envelope { body: Request::Store(_), .. }))
            || matches!(codec::decode(&bytes, bytes.len()), Ok(Reply::Store(_)))
    };
    assert_eq!(seeds.unwrap().lines().filter(is_of_store).count(), 14);
}
