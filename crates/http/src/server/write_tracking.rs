//! Tracking of response bytes that the client has not read yet, for the slow-reader timeout.
//!
//! An HTTP/2 client can keep its flow-control window closed and still answer pings. The socket then looks
//! healthy while responses stay in memory.
//!
//! A chunk is pending until its last byte is written or it is dropped. A response is pending until its last
//! chunk is taken. `connection.rs` applies the timeout.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use bytes::{Buf, Bytes};
use hyper::body::{Frame, SizeHint};
use slotkeeper_base::sync::locked;

use super::connection::Activity;

/// The pending responses and chunks of one connection.
#[derive(Debug, Default)]
pub(crate) struct WriteTracker(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    next: u64,
    /// Responses that may have more chunks.
    unfinished: usize,
    /// When each chunk last made progress, in milliseconds since the connection began.
    moved_at_ms: BTreeMap<u64, u64>,
}

impl WriteTracker {
    pub(crate) fn is_empty(&self) -> bool {
        let book = self.book();
        book.unfinished == 0 && book.moved_at_ms.is_empty()
    }

    /// The longest time for which a pending chunk has made no progress; zero if there is none.
    pub(crate) fn stalled_for(&self, now_ms: u64) -> Duration {
        let since_ms = self.book().moved_at_ms.values().min().copied();
        Duration::from_millis(since_ms.map_or(0, |since_ms| now_ms.saturating_sub(since_ms)))
    }

    fn begin(&self, now_ms: u64) -> u64 {
        let mut book = self.book();
        book.next += 1;
        let number = book.next;
        book.moved_at_ms.insert(number, now_ms);
        number
    }

    fn moved(&self, number: u64, now_ms: u64) {
        self.book().moved_at_ms.insert(number, now_ms);
    }

    fn end(&self, number: u64) {
        self.book().moved_at_ms.remove(&number);
    }

    fn book(&self) -> MutexGuard<'_, Table> {
        locked(&self.0)
    }
}

/// The body of an answer.
pub(crate) struct Answer {
    body: Body,
    activity: Arc<Activity>,
}

impl Answer {
    pub(crate) fn new(body: Body, activity: Arc<Activity>) -> Self {
        activity.write_tracker().book().unfinished += 1;
        Self { body, activity }
    }
}

impl Drop for Answer {
    fn drop(&mut self) {
        self.activity.write_tracker().book().unfinished -= 1;
    }
}

impl hyper::body::Body for Answer {
    type Data = Piece;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Piece>, axum::Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(context);
        polled.map_ok(|frame| frame.map_data(|bytes| Piece::new(bytes, &self.activity)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A piece of an answer, which the connection holds until it is written.
pub(crate) struct Piece {
    bytes: Bytes,
    number: u64,
    activity: Arc<Activity>,
}

impl Piece {
    fn new(bytes: Bytes, activity: &Arc<Activity>) -> Self {
        let number = activity.write_tracker().begin(activity.now_ms());
        Self { bytes, number, activity: Arc::clone(activity) }
    }
}

impl Buf for Piece {
    fn remaining(&self) -> usize {
        self.bytes.remaining()
    }

    fn chunk(&self) -> &[u8] {
        self.bytes.chunk()
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
        self.activity.write_tracker().moved(self.number, self.activity.now_ms());
    }
}

impl Drop for Piece {
    fn drop(&mut self) {
        self.activity.write_tracker().end(self.number);
    }
}

#[cfg(test)]
mod tests {
    use slotkeeper_base::clock::{Clock, ManualClock};

    use super::*;

    #[test]
    fn a_piece_is_on_its_way_from_its_last_byte_that_moved_until_it_is_written_or_given_up() {
        let clock = Arc::new(ManualClock::new(0));
        let activity = Activity::new(Arc::clone(&clock) as Arc<dyn Clock>);
        let stalled_for = || activity.write_tracker().stalled_for(activity.now_ms());
        let mut first = Piece::new(Bytes::from_static(b"answer"), &activity);
        clock.advance(Duration::from_secs(2));
        let second = Piece::new(Bytes::from_static(b"answer"), &activity);
        clock.advance(Duration::from_secs(3));
        assert!(!activity.is_idle());
        assert_eq!(stalled_for(), Duration::from_secs(5));
        first.advance(1);
        assert_eq!((stalled_for(), first.chunk()), (Duration::from_secs(3), &b"nswer"[..]));
        drop(second);
        assert_eq!(stalled_for(), Duration::ZERO);
        drop(first);
        assert!(activity.write_tracker().is_empty() && activity.is_idle());
    }

    #[test]
    fn an_answer_whose_next_piece_is_not_there_yet_is_on_its_way_and_the_client_is_not_to_blame() {
        let clock = Arc::new(ManualClock::new(0));
        let activity = Activity::new(Arc::clone(&clock) as Arc<dyn Clock>);
        let answer = Answer::new(Body::empty(), Arc::clone(&activity));
        clock.advance(Duration::from_secs(2));
        assert!(!activity.is_idle());
        assert_eq!(activity.write_tracker().stalled_for(activity.now_ms()), Duration::ZERO);
        drop(answer);
        assert!(activity.is_idle());
    }
}
