//! Follower side of pipelined AppendEntries: passes a stream of requests to openraft.
//!
//! - Requests and responses keep their order, with many in flight.
//! - A conflict or a higher vote is answered and then ends the stream, as the sender expects.
//! - Entries that no leader could send, or that need a later release, are neither passed on nor acknowledged.
//!   They would end the process.
//! - A stream cannot change its sender.

use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, BoxStream, SplitSink};
use futures::{SinkExt, Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use slotkeeper_base::logging;
use slotkeeper_state::codec::{check_version, sealed_bytes};
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::connection::{Connection, ConnectionError, Frames, open_request, seal_reply};
use super::messages::{Addresses, AppendReply, Envelope, Refusal, Reply, Request};
use super::receiver_context::ReceiverContext;
use super::wire::AppendRequest;
use crate::engine_state;
use crate::replica::RECORD_FORMAT;
use crate::types::{EntryPayload, Payload, Raft, TypeConfig};

/// Answers that are sent together if they are ready together.
const BATCH_MAX: usize = 64;
/// Delay before refusing entries of a later release, because the leader resends at once and only an upgrade
/// helps. Shorter than the answer timeout.
const UPGRADE_WAIT: Duration = Duration::from_secs(1);

/// Why entries do not reach openraft.
#[derive(Debug, PartialEq, Eq)]
enum Unfit {
    /// No leader can have sent them.
    Impossible(String),
    /// One of them holds what only a later release can apply.
    LaterRelease(String),
}

/// Serves the stream that `first` has opened until it ends.
pub(crate) async fn serve(
    context: &Arc<ReceiverContext>,
    raft: &Raft,
    connection: Connection,
    (addresses, first): (Addresses, AppendRequest),
) -> Result<(), ConnectionError> {
    let (mut answers, requests) = connection.frames.split();
    let counting = Arc::clone(context);
    let following = requests.scan((), move |(), message| {
        let message = message.inspect_err(|error| logging::debug!(%error, "a stream of entries broke")).ok();
        let next = message.and_then(|message| next_append(&addresses, &message));
        let next = next.inspect(|_| counting.received.count_append());
        std::future::ready(next)
    });
    let unfit = Arc::new(OnceLock::new());
    let found = Arc::clone(&unfit);
    let fit = stream::once(std::future::ready(first)).chain(following).scan((), move |(), append| {
        std::future::ready(admit(append).map_err(|reason| found.set(reason)).ok())
    });
    if !relay_all(raft, fit.boxed(), &mut answers).await? {
        return Ok(());
    }
    let Some(reason) = unfit.get() else { return Ok(()) };
    let refusal = refuse(context, &addresses, reason).await;
    Ok(answers.send(seal_reply(&refusal)).await?)
}

/// The answer to entries that end a stream, once it is due.
async fn refuse(context: &ReceiverContext, addresses: &Addresses, reason: &Unfit) -> Reply {
    let from = addresses.from;
    match reason {
        Unfit::Impossible(reason) => {
            logging::warn!(%from, reason, "a stream of entries is refused");
            Reply::Failed(reason.clone())
        }
        Unfit::LaterRelease(reason) => {
            if context.record_refusal(from.node_id, Refusal::LaterRelease) {
                logging::error!(
                    %from,
                    reason,
                    "upgrade this server: the leader runs a newer release and writes what this one can not apply. It takes no \
                     more entries, and stays behind, until the newer release is started on its data directory"
                );
            }
            sleep(UPGRADE_WAIT).await;
            Reply::Refused(Refusal::LaterRelease)
        }
    }
}

/// Relays requests to openraft and responses to the sender. Returns whether the stream continues.
async fn relay_all(
    raft: &Raft,
    mut requests: BoxStream<'static, AppendEntriesRequest<TypeConfig>>,
    answers: &mut SplitSink<Frames, Bytes>,
) -> Result<bool, ConnectionError> {
    // If openraft has stopped, the first request reports that.
    let known = engine_state::look(raft, |state| state.log_ids.last().map(|last| last.index)).await.flatten();
    // Submit requests without new entries one at a time. openraft defers their notification until earlier
    // writes finish. Newer entries would overtake it and fail openraft's own checks.
    while let Some(request) = requests.next().await {
        let is_new = last_index(&request) > known;
        let input = stream::once(std::future::ready(request));
        if is_new {
            return relay(raft, input.chain(requests), answers).await;
        }
        if !relay(raft, input, answers).await? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Relays `input` to openraft and responses to the sender. Returns whether the stream continues.
async fn relay(
    raft: &Raft,
    input: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + 'static,
    answers: &mut SplitSink<Frames, Bytes>,
) -> Result<bool, ConnectionError> {
    // openraft reads the input in a task of its own; it must not outlive this stream.
    let (_ended, end) = oneshot::channel::<()>();
    let mut batches = pin!(raft.stream_append(input.take_until(end)).ready_chunks(BATCH_MAX));
    while let Some(batch) = batches.next().await {
        for result in batch {
            let (reply, goes_on) = match result {
                Ok(result) => (Reply::Append(AppendReply::from(result.clone())), result.is_ok()),
                Err(fatal) => (Reply::Failed(fatal.to_string()), false),
            };
            answers.feed(seal_reply(&reply)).await?;
            if !goes_on {
                answers.flush().await?;
                return Ok(false);
            }
        }
        answers.flush().await?;
    }
    Ok(true)
}

/// Up to where the log is known to the leader after this request.
fn last_index(append: &AppendEntriesRequest<TypeConfig>) -> Option<u64> {
    append.entries.last().map(|entry| entry.log_id).or(append.prev_log_id).map(|last| last.index)
}

fn next_append(expected: &Addresses, message: &bytes::BytesMut) -> Option<AppendRequest> {
    match open_request(message) {
        Ok(Envelope { addresses, body: Request::Append(append) }) if addresses == *expected => Some(append),
        Ok(_) => {
            logging::warn!(from = %expected.from, "a stream of entries carried something else and is closed");
            None
        }
        Err(error) => {
            logging::warn!(from = %expected.from, %error, "a stream of entries is closed");
            None
        }
    }
}

/// Converts a request for openraft, if it passes [`check`].
fn admit(append: AppendRequest) -> Result<AppendEntriesRequest<TypeConfig>, Unfit> {
    let append =
        AppendEntriesRequest::try_from(append).map_err(|error| Unfit::Impossible(error.to_string()))?;
    check(&append)?;
    Ok(append)
}

/// Checks for consecutive indexes, possible terms, and complete envelopes of a readable version. An
/// envelope's content is checked when it is applied.
fn check(append: &AppendEntriesRequest<TypeConfig>) -> Result<(), Unfit> {
    let mut before = append.prev_log_id;
    for entry in &append.entries {
        let (index, term) = (entry.log_id.index, entry.log_id.leader_id.term);
        let follows = match before {
            None => index == 0,
            Some(before) => before.index.checked_add(1) == Some(index) && term >= before.leader_id.term,
        };
        if !follows || term > append.vote.leader_id.term {
            let reason = format!("no leader of {} sends {} after {before:?}", append.vote, entry.log_id);
            return Err(Unfit::Impossible(reason));
        }
        if let EntryPayload::Normal(Payload(bytes)) = &entry.payload {
            if sealed_bytes(bytes) != Some(bytes.len()) {
                let reason = format!("{} holds {} bytes that are no record", entry.log_id, bytes.len());
                return Err(Unfit::Impossible(reason));
            }
            check_version(RECORD_FORMAT, bytes)
                .map_err(|error| Unfit::LaterRelease(format!("entry {index}: {error}")))?;
        }
        before = Some(entry.log_id);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use slotkeeper_state::codec::{Format, seal_bytes};

    use super::*;
    use crate::types::{Entry, Vote, log_id};

    fn append(before: Option<(u64, u64)>, entries: &[(u64, u64)]) -> AppendEntriesRequest<TypeConfig> {
        let record = seal_bytes(RECORD_FORMAT, b"record");
        let entry = |(term, index): &(u64, u64)| Entry {
            log_id: log_id(*term, *index),
            payload: EntryPayload::Normal(Payload(record.clone())),
        };
        AppendEntriesRequest {
            vote: Vote::new_committed(5, 1),
            prev_log_id: before.map(|(term, index)| log_id(term, index)),
            entries: entries.iter().map(entry).collect(),
            leader_commit: None,
        }
    }

    #[test]
    fn what_a_leader_sends_passes() {
        assert_eq!(check(&append(None, &[(1, 0), (1, 1), (4, 2), (5, 3)])), Ok(()));
        assert_eq!(check(&append(Some((4, 9)), &[(4, 10), (5, 11)])), Ok(()));
        assert_eq!(check(&append(Some((4, 9)), &[])), Ok(()));
    }

    #[test]
    fn holes_reversed_ranges_and_terms_that_can_not_be_are_refused() {
        for (before, entries) in [
            (None, &[(1, 1)][..]),
            (Some((4, 9)), &[(4, 11)]),
            (Some((4, 9)), &[(4, 10), (4, 12)]),
            (Some((4, 9)), &[(4, 11), (4, 10)]),
            (Some((4, 9)), &[(4, 9)]),
            (Some((4, 9)), &[(3, 10)]),
            (Some((4, 9)), &[(5, 10), (4, 11)]),
            (Some((4, 9)), &[(6, 10)]),
            (Some((4, u64::MAX)), &[(4, 0)]),
        ] {
            assert!(check(&append(before, entries)).is_err(), "{entries:?} after {before:?}");
        }
    }

    #[test]
    fn an_entry_that_holds_no_whole_envelope_is_refused() {
        let whole = append(Some((4, 9)), &[(4, 10)]);
        for bytes in [Bytes::new(), Bytes::from_static(b"SKrc"), Bytes::from(vec![0; 1 << 20])] {
            let mut changed = whole.clone();
            changed.entries[0].payload = EntryPayload::Normal(Payload(bytes));
            let checked = check(&changed);
            assert!(matches!(&checked, Err(Unfit::Impossible(reason)) if reason.contains("no record")));
        }
    }

    #[test]
    fn an_entry_that_only_a_later_release_can_apply_is_refused_as_that() {
        let mut later = append(Some((4, 9)), &[(4, 10), (4, 11)]);
        let format = Format { version: RECORD_FORMAT.version + 1, ..RECORD_FORMAT };
        later.entries[1].payload = EntryPayload::Normal(Payload(seal_bytes(format, b"record")));
        let checked = check(&later);
        assert!(matches!(&checked, Err(Unfit::LaterRelease(reason)) if reason.contains("entry 11")));
    }
}
