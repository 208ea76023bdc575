//! Leader side of InstallSnapshot: streams a snapshot to a peer that is behind the start of the log.
//!
//! It sends the length, bounded chunks and the checksum on a dedicated connection, so entries and heartbeats
//! never wait behind it. openraft handles retries.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;

use crate::rpc::client::{CallError, Peers, Purpose, Target};
use crate::rpc::connection::{Connection, seal_request};
use crate::rpc::messages::{Reply, Request, SnapshotBegin, SnapshotEnd};
use crate::types::{SnapshotMeta, Vote};

/// Bytes of one piece. Each has a time limit, and a slow link must be able to keep it.
const PIECE_BYTES: usize = 128 << 10;

/// Base timeout for installing a snapshot, plus one second per `BYTES_PER_SECOND_LEAST`. A receiver that dies
/// meanwhile closes the connection.
const INSTALLED_WITHIN: Duration = Duration::from_secs(60);
const BYTES_PER_SECOND_LEAST: usize = 4 << 20;

/// Sends the snapshot under the leader's vote and gives the receiver's vote. Each step of sending has
/// `within` to finish.
pub async fn send(
    peers: &Peers,
    target: &Target,
    (vote, meta, body): (Vote, SnapshotMeta, Bytes),
    within: Duration,
) -> Result<Vote, CallError> {
    let (mut connection, _) = peers.connection(target, Purpose::Snapshot).await?;
    let addresses = peers.addresses_to(target);
    let begin = SnapshotBegin { vote: vote.into(), meta: meta.into(), body_bytes: body.len() as u64 };
    let mut sent =
        send_step(&mut connection, seal_request(addresses, &Request::SnapshotBegin(begin)), within).await;
    let mut body_checksum = 0;
    for start in (0..body.len()).step_by(PIECE_BYTES) {
        if sent.is_err() {
            break;
        }
        let piece = body.slice(start..body.len().min(start + PIECE_BYTES));
        body_checksum = crc32c::crc32c_append(body_checksum, &piece);
        sent =
            send_step(&mut connection, seal_request(addresses, &Request::SnapshotPiece(piece)), within).await;
    }
    let end = SnapshotEnd { body_checksum };
    if sent.is_ok() {
        sent = send_step(&mut connection, seal_request(addresses, &Request::SnapshotEnd(end)), within).await;
    }
    // A receiver that refuses closes early; its reason tells more than the broken connection.
    let installed_within =
        INSTALLED_WITHIN + Duration::from_secs((body.len() / BYTES_PER_SECOND_LEAST) as u64);
    let answer_within = if sent.is_ok() { installed_within } else { within };
    let answered = timeout(answer_within, connection.next_reply()).await;
    let reply = match (answered, sent) {
        (Ok(Ok(reply)), _) => reply,
        (_, Err(error)) => return Err(error),
        (Ok(Err(error)), Ok(())) => return Err(error.into()),
        (Err(_), Ok(())) => return Err(CallError::Timeout(answer_within)),
    };
    match peers.checked(target, reply)? {
        Reply::Snapshot(vote) => {
            peers.keep(target, Purpose::Snapshot, connection);
            Ok(vote.into())
        }
        _ => Err(CallError::Unexpected),
    }
}

async fn send_step(connection: &mut Connection, message: Bytes, within: Duration) -> Result<(), CallError> {
    match timeout(within, connection.send(message)).await {
        Ok(sent) => Ok(sent?),
        Err(_) => Err(CallError::Timeout(within)),
    }
}
