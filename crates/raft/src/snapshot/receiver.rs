//! Follower side of InstallSnapshot: receives and validates one snapshot at a time.
//!
//! openraft stops the node on an invalid snapshot, so such a snapshot is refused here and the node keeps its
//! state. A snapshot is passed on only if:
//! - Its length and checksum are as announced.
//! - The sender's vote could have produced it.
//! - It decodes to the state that it names, and that state is not older than the one it would replace.

use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use slotkeeper_base::logging;
use slotkeeper_state::Revision;
use slotkeeper_state::codec::{CodecError, LARGEST_DECODABLE_BYTES};
use tokio::time::timeout;

use crate::adapter::state_machine::SnapshotBody;
use crate::replica::{PreparedState, ReplicaError};
use crate::rpc::connection::{Connection, ConnectionError};
use crate::rpc::messages::{Addresses, Refusal, Reply, Request, SnapshotBegin, SnapshotEnd};
use crate::rpc::receiver_context::ReceiverContext;
use crate::types::{LogId, Raft, Snapshot, SnapshotMeta, Vote};
use slotkeeper_base::background;

/// A sender that is silent for so long has given up.
const PIECE_WITHIN: Duration = Duration::from_secs(30);
/// Most bytes reserved in advance for an announced snapshot: about seven million slots.
const BELIEVED_BYTES_MAX: u64 = 1 << 30;

/// A [`SnapshotBegin`] in openraft's types.
struct Announced {
    vote: Vote,
    meta: SnapshotMeta,
    body_bytes: u64,
}

/// Receives what `begin` announces and gives the answer to it.
pub(crate) async fn receive(
    context: &ReceiverContext,
    raft: &Raft,
    connection: &mut Connection,
    (addresses, begin): (Addresses, SnapshotBegin),
) -> Result<Reply, ConnectionError> {
    let Ok(_slot) = context.snapshot_slot.try_acquire() else { return Ok(Reply::Refused(Refusal::Busy)) };
    let begin = match SnapshotMeta::try_from(begin.meta) {
        Ok(meta) => Announced { vote: begin.vote.into(), meta, body_bytes: begin.body_bytes },
        Err(error) => return Ok(Reply::Failed(error.to_string())),
    };
    if let Err(reason) = check(&begin, committed(raft)) {
        return Ok(Reply::Failed(reason));
    }
    logging::info!(from = %addresses.from, meta = %begin.meta, bytes = begin.body_bytes, "receiving a snapshot");
    let revision = context.replica.revision();
    let body = match receive_body(connection, &addresses, begin.body_bytes).await? {
        Ok(body) => body,
        Err(reason) => return Ok(Reply::Failed(reason)),
    };
    // openraft installs the state that is decoded here, so it is in memory only once.
    let (replica, sealed) = (context.replica.clone(), body.clone());
    let prepared = match background::run(move || replica.prepare(&sealed)).await {
        Ok(opened) => opened.and_then(|prepared| check_age(raft, &begin, revision, prepared)),
        Err(panicked) => return Ok(Reply::Failed(panicked.to_string())),
    };
    let body = match prepared {
        // openraft will skip this snapshot. Free the state in the background, not on openraft's thread.
        Ok(prepared) if begin.meta.last_log_id <= committed(raft) => {
            drop(background::run(move || drop(prepared)));
            SnapshotBody::own(body)
        }
        Ok(prepared) => SnapshotBody::received(body, prepared),
        Err(error) => return Ok(refuse(context, &addresses, &begin, &error)),
    };
    let snapshot = Snapshot { meta: begin.meta, snapshot: body };
    // openraft answers once everything that the snapshot covers is durable here.
    Ok(match raft.install_full_snapshot(begin.vote, snapshot).await {
        Ok(response) => Reply::Snapshot(response.vote.into()),
        Err(error) => Reply::Failed(error.to_string()),
    })
}

fn committed(raft: &Raft) -> Option<LogId> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    metrics.local_committed.max(metrics.last_applied)
}

/// Rejects a snapshot that is too large, is of a later term than the sender's vote, or contradicts the
/// committed log. openraft would end the process on the last two.
fn check(begin: &Announced, committed: Option<LogId>) -> Result<(), String> {
    if begin.body_bytes > LARGEST_DECODABLE_BYTES as u64 {
        return Err(format!("a snapshot of {} bytes is more than can be read", begin.body_bytes));
    }
    match begin.meta.last_log_id {
        Some(last) if last.leader_id.term > begin.vote.leader_id.term => {
            Err(format!("a leader of term {} has no entry of {last}", begin.vote.leader_id.term))
        }
        Some(last) if committed.is_some_and(|known| last > known && last.index <= known.index) => {
            Err(format!("{last} is not what is committed there"))
        }
        _ => Ok(()),
    }
}

/// Rejects a snapshot that is ahead of the committed log but older than `revision`, the local revision when
/// the transfer began. openraft skips snapshots that are not ahead.
fn check_age(
    raft: &Raft,
    begin: &Announced,
    revision: Revision,
    prepared: PreparedState,
) -> Result<PreparedState, ReplicaError> {
    let snapshot = prepared.revision();
    if begin.meta.last_log_id > committed(raft) && snapshot < revision {
        return Err(ReplicaError::OlderSnapshot { snapshot, current: revision });
    }
    Ok(prepared)
}

fn refuse(
    context: &ReceiverContext,
    addresses: &Addresses,
    begin: &Announced,
    error: &ReplicaError,
) -> Reply {
    let refusal = match error {
        ReplicaError::State(CodecError::NewerVersion { .. }) => Refusal::LaterRelease,
        _ => Refusal::UnsoundSnapshot,
    };
    if context.record_refusal(addresses.from.node_id, refusal) {
        logging::error!(
            from = %addresses.from,
            meta = %begin.meta,
            %error,
            "the leader's snapshot is refused; this node keeps its state and stays behind. If the leader runs a newer release, \
             start that here; if not, let another member lead (`slotkeeper transfer-leadership`) and replace the one that \
             sent this"
        );
    }
    Reply::Refused(refusal)
}

/// Reserves virtual memory for the body, to avoid a copy each time the buffer doubles.
fn room_for(body_bytes: u64) -> Vec<u8> {
    let mut body = Vec::new();
    // The announced size may be wrong. If reserving fails, the buffer grows on demand.
    let _ = body.try_reserve_exact(usize::try_from(body_bytes.min(BELIEVED_BYTES_MAX)).unwrap_or_default());
    body
}

async fn receive_body(
    connection: &mut Connection,
    expected: &Addresses,
    body_bytes: u64,
) -> Result<Result<Bytes, String>, ConnectionError> {
    let mut body = room_for(body_bytes);
    loop {
        let next = timeout(PIECE_WITHIN, connection.next_request()).await;
        let envelope = next.map_err(|_| ConnectionError::Closed)??.ok_or(ConnectionError::Closed)?;
        if envelope.addresses != *expected {
            return Ok(Err("the sender changed within a snapshot".to_owned()));
        }
        match envelope.body {
            Request::SnapshotPiece(piece) if (body.len() + piece.len()) as u64 <= body_bytes => {
                body.extend_from_slice(&piece);
            }
            Request::SnapshotPiece(_) => return Ok(Err("the snapshot is longer than announced".to_owned())),
            Request::SnapshotEnd(SnapshotEnd { body_checksum }) => {
                let is_whole = body.len() as u64 == body_bytes && crc32c::crc32c(&body) == body_checksum;
                let damaged = || "the snapshot arrived damaged".to_owned();
                return Ok(is_whole.then(|| body.into()).ok_or_else(damaged));
            }
            _ => return Ok(Err("a snapshot was interrupted by another message".to_owned())),
        }
    }
}

#[cfg(test)]
mod tests;
