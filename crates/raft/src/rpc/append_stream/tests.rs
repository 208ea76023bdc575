//! Tests of when an append stream sends requests and yields responses.

use std::sync::Arc;

use futures::StreamExt;
use tokio::sync::mpsc;
use tokio::time::timeout;
use uuid::Uuid;

use super::super::connection::seal_reply;
use super::super::dialer::Dialer;
use super::super::messages::Endpoint;
use super::super::transport::TcpTransport;
use super::*;
use crate::timing::Timing;
use crate::types::{Entry, EntryPayload, NodeAddress, Vote, log_id};

fn append(before: u64, entries: u64, committed: u64) -> AppendEntriesRequest<TypeConfig> {
    let entry = |index| Entry { log_id: log_id(1, index), payload: EntryPayload::Blank };
    AppendEntriesRequest {
        vote: Vote::new_committed(1, 1),
        prev_log_id: Some(log_id(1, before)),
        entries: (before + 1..=before + entries).map(entry).collect(),
        leader_commit: Some(log_id(1, committed)),
    }
}

type Requests = mpsc::UnboundedSender<AppendEntriesRequest<TypeConfig>>;

/// A stream that goes on by itself: where its requests go in, its other end, and what it tells openraft.
fn stream(purpose: Purpose) -> (Requests, Connection, mpsc::UnboundedReceiver<Answer>) {
    let (near, far) = tokio::io::duplex(1 << 16);
    let (connection, follower) = (Connection::new(Box::new(near)), Connection::new(Box::new(far)));
    let me = Endpoint { node_id: 1, incarnation: Uuid::nil() };
    let names = (Uuid::nil(), me);
    let peers =
        Peers::new(Dialer::new(Arc::new(TcpTransport)), names, Timing::LAN, Arc::default(), Arc::default());
    let address = NodeAddress { api_addr: "a:1".into(), peer_addr: "a:2".into(), incarnation: Uuid::nil() };
    let ((requests, mut wanted), (tell, told)) = (mpsc::unbounded_channel(), mpsc::unbounded_channel());
    let input = futures::stream::poll_fn(move |context| wanted.poll_recv(context));
    let stream = AppendStream::new(peers, Target { node_id: 2, address }, purpose, connection, input);
    tokio::spawn(stream.map(move |answer| tell.send(answer)).count());
    (requests, follower, told)
}

#[tokio::test(start_paused = true)]
async fn a_heartbeat_waits_for_a_late_answer_but_not_as_long_as_entries_do() {
    let timing = Timing::LAN;
    let (requests, mut follower, mut told) = stream(Purpose::Heartbeat);
    requests.send(append(5, 0, 5)).unwrap();
    tokio::time::sleep(timing.lease() * 2).await;
    let answer = Reply::Append(AppendReply::Matched(Some(log_id(1, 5).into())));
    follower.send(seal_reply(&answer)).await.unwrap();
    assert_eq!(told.recv().await, Some(Ok(Ok(Some(log_id(1, 5))))));

    for (purpose, waited) in
        [(Purpose::Heartbeat, timing.lease() * 4), (Purpose::Log, timing.answer_timeout())]
    {
        let (requests, _follower, mut told) = stream(purpose);
        requests.send(append(5, 0, 5)).unwrap();
        assert_eq!(told.recv().await, Some(Err(CallError::Timeout(waited))));
    }
}

#[tokio::test(start_paused = true)]
async fn news_of_what_is_committed_go_with_the_next_entries_or_alone_after_a_moment() {
    let (requests, mut follower, _told) = stream(Purpose::Log);
    let mut received = async || match follower.next_request().await.unwrap().unwrap().body {
        Request::Append(append) => (append.entries.len(), append.leader_commit.unwrap().index),
        other => panic!("{other:?}"),
    };
    requests.send(append(5, 1, 4)).unwrap();
    assert_eq!(received().await, (1, 4));
    requests.send(append(6, 0, 5)).unwrap();
    requests.send(append(6, 0, 6)).unwrap();
    assert!(timeout(NEWS_WAIT / 2, received()).await.is_err(), "the news do not wait");
    requests.send(append(6, 2, 7)).unwrap();
    assert_eq!(received().await, (2, 7), "the news went alone");
    requests.send(append(8, 0, 8)).unwrap();
    assert_eq!(received().await, (0, 8), "nobody says what is committed");
}
