//! Fast path: a minimal HTTP/1.1 server, with pipelining, for the few high-volume requests.
//!
//! For these requests hyper and the router cost more CPU than all the cluster's own work (ADR 16).
//!
//! - Only plainly simple requests are taken (`request`), and only on the leader.
//! - They reach the same handlers, under the same limits, with the same responses (`serving`, `answer`).
//! - Any other request, and any that was left undecided, falls back to hyper with all bytes read so far.
//! - Pipelined requests start in order, run concurrently, and are answered in order (`queue`, ADR 19).

mod answer;
mod queue;
mod request;
mod serving;

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use tokio::time::Instant;

use self::answer::{NodeFacts, Piece};
use self::queue::{Answer, Queue};
use self::request::Begun;
use super::App;
use super::server::activity_stream::ActivityStream;
use super::server::close_signal::CloseLevel;
use super::server::connection::{Activity, Serving};
use super::server::socket::Socket;

/// Fits the pipelined requests of thirty clients behind a gateway, which are then answered in one write. The
/// read and the write cost more than the processing between them.
const READ_BYTES: usize = 8 * 1024;
/// Reading pauses at this many bytes of unanswered requests.
const UNANSWERED_BYTES_MAX: usize = 2 * request::REQUEST_BYTES_MAX;
/// A batch of responses is sent once it reaches this size.
const ANSWERS_BYTES: usize = 64 * 1024;
/// How long to wait for the rest of a partial request. Then hyper takes over, which waits longer and reports
/// errors to the client.
const REST_TIMEOUT: Duration = Duration::from_millis(100);
/// How long a client may take to close its end after the last answer.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// Serves a connection while all its requests suit the fast path. Returns the stream for hyper, or `None` if
/// the connection has ended.
pub(crate) async fn serve(
    app: &App,
    stream: ActivityStream<Socket>,
    activity: &Arc<Activity>,
) -> Option<ActivityStream<Socket>> {
    let mut lane = FastPath {
        app,
        activity,
        stream,
        unanswered: BytesMut::new(),
        begun_bytes: 0,
        under_way: Queue::default(),
        serving: None,
        rest_until: None,
        sends_on: false,
        has_ended: false,
        answers: Vec::new(),
    };
    loop {
        match lane.go_on().await {
            Step::GoOn => {}
            Step::Ordinary => return Some(lane.stream.with_unread(lane.unanswered.into())),
            Step::Leave => {
                lane.take_leave().await;
                return None;
            }
            Step::End => return None,
        }
    }
}

/// One connection.
struct FastPath<'a> {
    app: &'a App,
    activity: &'a Arc<Activity>,
    stream: ActivityStream<Socket>,
    /// The bytes of unanswered requests: first those in flight, then those not yet started.
    unanswered: BytesMut,
    /// Bytes of the requests under way.
    begun_bytes: usize,
    under_way: Queue<'a>,
    /// Marks the connection as busy while requests are in flight.
    serving: Option<Serving>,
    /// The deadline for the rest of a partial request.
    rest_until: Option<Instant>,
    /// Whether the client has ever pipelined a request. hyper would serve such requests one at a time.
    sends_on: bool,
    /// Whether a pipelining client has closed its sending side.
    has_ended: bool,
    /// The buffer of the latest responses.
    answers: Vec<u8>,
}

/// What follows the in-flight requests in the read buffer.
#[derive(Debug, PartialEq, Eq)]
enum Behind {
    /// Nothing, or a part of a request.
    Unfinished,
    /// A request that must wait for earlier responses.
    Waiting,
    /// A request for hyper.
    Other,
}

/// The next step of a connection.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    GoOn,
    Ordinary,
    /// The server closes the connection gracefully.
    Leave,
    End,
}

impl FastPath<'_> {
    async fn go_on(&mut self) -> Step {
        let behind = self.begin().await;
        if self.under_way.is_empty() {
            return if behind == Behind::Other { Step::Ordinary } else { self.receive().await };
        }
        let is_alone = !self.sends_on && self.begun_bytes == self.unanswered.len();
        let has_room = self.unanswered.len() < UNANSWERED_BYTES_MAX;
        let may_read = behind == Behind::Unfinished && has_room && !self.has_ended;
        // A client that does not pipeline sends nothing now, and one byte suffices to detect a disconnect.
        let read_bytes = if self.sends_on { READ_BYTES } else { 1 };
        let first = tokio::select! {
            biased;
            Some(first) = self.under_way.next() => first,
            _ = self.activity.told_more_than(CloseLevel::Drain) => return Step::End,
            read = async {
                self.unanswered.reserve(read_bytes);
                self.stream.read_buf(&mut self.unanswered).await
            }, if may_read => return match read {
                Ok(1..) => Step::GoOn,
                // A pipelining client may close its sending side and still read.
                Ok(0) if !is_alone => {
                    self.has_ended = true;
                    Step::GoOn
                }
                _ => Step::End,
            },
        };
        self.answer(first).await
    }

    /// Starts the complete requests in the buffer, in order.
    async fn begin(&mut self) -> Behind {
        // Requests that were read together share one arrival time and one leadership check.
        let mut arrival = None;
        loop {
            if !self.under_way.is_empty() && self.activity.close_level() > CloseLevel::None {
                return Behind::Waiting;
            }
            let rest = &self.unanswered[self.begun_bytes..];
            let request = match request::read(rest, &self.app.options) {
                Begun::Whole(request) => request,
                Begun::Unfinished => return Behind::Unfinished,
                Begun::Other => return Behind::Other,
            };
            let bytes = request.length;
            self.serving.get_or_insert_with(|| self.activity.serve());
            let look = || (self.app.services.clock.now(), self.app.leads());
            let (arrived, leads) = *arrival.get_or_insert_with(look);
            if !leads {
                return Behind::Other;
            }
            let is_alone = self.under_way.is_empty();
            self.sends_on |= !is_alone;
            if let Some(turned_away) = serving::turn_away(self.app, &request, arrived) {
                self.under_way.push_answered((bytes, turned_away));
            } else {
                let mut answering = match serving::take_on(self.app, &request, arrived, is_alone) {
                    Ok(answering) => answering,
                    Err(behind) => return behind,
                };
                match futures::poll!(answering.as_mut()) {
                    Poll::Pending => self.under_way.push_begun(bytes, answering),
                    Poll::Ready(answered) => self.under_way.push_answered((bytes, answered)),
                }
            }
            self.begun_bytes += bytes;
        }
    }

    /// Sends `first` and the ready responses that follow it in one write.
    async fn answer(&mut self, first: Answer) -> Step {
        let (mut next, mut step, mut answered_bytes) = (Some(first), Step::GoOn, 0);
        let mut piece = Piece::new(std::mem::take(&mut self.answers), node_facts(self.app));
        while let Some((bytes, answered)) = next {
            let is_last_begun = self.under_way.is_empty();
            self.begun_bytes -= bytes;
            if answered.is_for_next_leader() && !self.sends_on {
                step = Step::Ordinary;
                break;
            }
            answered_bytes += bytes;
            answered.count(self.app);
            let is_last = is_last_begun && self.activity.close_level() > CloseLevel::None;
            if is_last {
                step = Step::Leave;
            }
            piece.add(&answered, is_last);
            next = if piece.bytes.len() < ANSWERS_BYTES { self.next_that_is_there().await } else { None };
        }
        serving::count_turned_away(self.app, piece.turned_away);
        self.answers = piece.bytes;
        self.unanswered.advance(answered_bytes);
        self.rest_until = None;
        let is_sent = self.send().await;
        if self.under_way.is_empty() {
            self.serving = None;
        }
        if is_sent { step } else { Step::End }
    }

    async fn next_that_is_there(&mut self) -> Option<Answer> {
        poll_fn(|context| Poll::Ready(self.under_way.next_that_is_there(context))).await
    }

    /// Lingering close: discards input until the client closes. Unread input makes the kernel reset the
    /// connection, which loses responses in transit (RFC 9112, 9.6). A long idle connection has none in
    /// transit, so it closes at once.
    async fn take_leave(&mut self) {
        let activity = self.activity;
        let patience = LEAVE_TIMEOUT.saturating_sub(activity.idle_for().unwrap_or_default());
        let until_it_has_gone = async {
            let _ = self.stream.shutdown().await;
            while self.read().await > 0 {
                self.unanswered.clear();
            }
        };
        tokio::select! {
            () = until_it_has_gone => {}
            () = tokio::time::sleep(patience) => {}
            _ = activity.told_more_than(CloseLevel::Drain) => {}
        }
    }

    /// Reads while no request is in flight. If a partial request is interrupted, hyper takes over.
    async fn receive(&mut self) -> Step {
        if self.unanswered.is_empty() {
            let activity = self.activity;
            return tokio::select! {
                biased;
                read = self.read() => if read > 0 { Step::GoOn } else { Step::End },
                _ = activity.told_more_than(CloseLevel::None) => Step::Leave,
            };
        }
        let patience = if self.sends_on { self.app.options.header_timeout } else { REST_TIMEOUT };
        let rest_until = *self.rest_until.get_or_insert_with(|| Instant::now() + patience);
        let activity = self.activity;
        tokio::select! {
            biased;
            read = self.read() => if read > 0 { Step::GoOn } else { Step::Ordinary },
            _ = activity.told_more_than(CloseLevel::None) => Step::Ordinary,
            () = tokio::time::sleep_until(rest_until) => Step::Ordinary,
        }
    }

    /// Returns the number of bytes read; 0 at the end of the stream or after an error.
    async fn read(&mut self) -> usize {
        if self.unanswered.is_empty() {
            // An idle connection frees its buffers, so that the next one reuses memory that is still cached.
            (self.unanswered, self.answers) = Default::default();
            self.stream.roused().await;
        }
        self.unanswered.reserve(self.read_bytes());
        self.stream.read_buf(&mut self.unanswered).await.unwrap_or(0)
    }

    /// The size of a read. A pipelining client gets a larger one, which saves system calls. Other clients may
    /// be many and slow, so they get less memory.
    fn read_bytes(&self) -> usize {
        if self.sends_on { READ_BYTES } else { READ_BYTES / 4 }
    }

    /// Sends the responses and returns whether the write succeeded.
    async fn send(&mut self) -> bool {
        tokio::select! {
            biased;
            sent = async {
                self.stream.write_all(&self.answers).await?;
                self.stream.flush().await
            } => sent.is_ok(),
            _ = self.activity.told_more_than(CloseLevel::Drain) => false,
            never = self.under_way.go_on() => match never {},
        }
    }
}

fn node_facts(app: &App) -> NodeFacts {
    NodeFacts {
        revision: app.services.replica.revision(),
        node_id: app.node_id(),
        leader_id: app.leader_id(),
        wall_ms: app.services.clock.wall_ms(),
        is_last: false,
    }
}

/// Whether `bytes` start with a request, for `fuzz/`. It must need all of its bytes and no later one.
#[cfg(fuzzing)]
pub fn is_fast_request(bytes: &[u8]) -> bool {
    let options = super::HttpOptions::default();
    let Begun::Whole(whole) = request::read(bytes, &options) else { return false };
    let length = whole.length;
    assert!(!matches!(request::read(&bytes[..length - 1], &options), Begun::Whole(_)));
    assert_eq!(request::read(&bytes[..length], &options), Begun::Whole(whole));
    true
}
