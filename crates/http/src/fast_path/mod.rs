//! Fast path: a minimal HTTP/1.1 server, with pipelining, for the few high-volume requests.
//!
//! For these requests hyper and the router cost more CPU than all the cluster's own work.
//!
//! - Only the leader uses it, and only for the simple requests that `request` accepts.
//! - They reach the same handlers, under the same limits, with the same responses (`serving`, `answer`).
//! - Any other request, and any that was left undecided, falls back to hyper with all bytes read so far.
//! - A heartbeat that needs the router leaves its connection on the fast path (`detour`).
//! - Pipelined requests start in order, run concurrently, and are answered in order (`queue`).

mod answer;
mod detour;
mod queue;
mod request;
mod serving;

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use axum::Router;
use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::Instant;

use self::answer::{NodeHeaders, ResponseBatch};
use self::queue::{Answer, Queue};
use self::request::{Parsed, Target};
use crate::App;
use crate::server::activity_stream::ActivityStream;
use crate::server::close_signal::CloseLevel;
use crate::server::connection::{Activity, Serving};
use crate::server::socket::Socket;

/// Fits the pipelined requests of thirty clients behind a gateway, which are then answered in one write. The
/// read and the write cost more than the processing between them.
const READ_BYTES: usize = 8 * 1024;
/// Reading pauses at this many bytes of unanswered requests.
const UNANSWERED_BYTES_MAX: usize = 2 * request::REQUEST_BYTES_MAX;
/// A batch of responses is sent once it reaches this size.
const ANSWERS_BYTES: usize = 64 * 1024;
/// How long to wait for the rest of a partial request. Then hyper takes over, which waits longer and reports
/// errors to the client.
const PARTIAL_TIMEOUT: Duration = Duration::from_millis(100);
/// How long a client may take to close its end after the last answer.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);

/// Serves a connection while all its requests suit the fast path. Returns the stream for hyper, or `None` if
/// the connection has ended.
pub(crate) async fn serve(
    app: &App,
    router: &Router,
    stream: ActivityStream<Socket>,
    activity: &Arc<Activity>,
) -> Option<ActivityStream<Socket>> {
    let mut connection = FastPath {
        app,
        activity,
        stream,
        unanswered: BytesMut::new(),
        in_flight_bytes: 0,
        in_flight: Queue::default(),
        serving: None,
        partial_deadline: None,
        is_pipelining: false,
        confirms_pipelining: false,
        is_input_closed: false,
        answers: Vec::new(),
    };

    loop {
        match connection.step().await {
            Step::Continue => {}
            Step::FallBack if connection.has_only_heartbeat() => connection.start_detour(router),
            Step::FallBack => return Some(connection.stream.with_unread(connection.unanswered.into())),
            Step::Close => {
                connection.close_gracefully().await;
                return None;
            }
            Step::Abort => return None,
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
    /// Bytes of the requests in flight.
    in_flight_bytes: usize,
    in_flight: Queue<'a>,
    /// Marks the connection as busy while requests are in flight.
    serving: Option<Serving>,
    /// The deadline for the rest of a partial request.
    partial_deadline: Option<Instant>,
    /// Whether the client has ever pipelined a request. hyper would serve such requests one at a time.
    is_pipelining: bool,
    /// Whether the client has asked to learn which responses come from the fast path.
    confirms_pipelining: bool,
    /// Whether a pipelining client has closed its sending side.
    is_input_closed: bool,
    /// The buffer of the latest responses.
    answers: Vec<u8>,
}

/// What follows the in-flight requests in the read buffer.
#[derive(Debug, PartialEq, Eq)]
enum NextRequest {
    /// Nothing, or a part of a request.
    Partial,
    /// A request that must wait for earlier responses.
    Waiting,
    /// A request for hyper.
    NeedsHyper,
}

/// The next step of a connection.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    Continue,
    /// hyper takes over the connection.
    FallBack,
    /// The server closes the connection gracefully.
    Close,
    /// The server drops the connection at once.
    Abort,
}

impl FastPath<'_> {
    /// Starts the buffered requests. Then waits for a response to send, or for more input.
    async fn step(&mut self) -> Step {
        let next_request = self.start_requests().await;
        if self.in_flight.is_empty() {
            return if next_request == NextRequest::NeedsHyper {
                Step::FallBack
            } else {
                self.receive().await
            };
        }

        let is_alone = !self.is_pipelining && self.in_flight_bytes == self.unanswered.len();
        let has_room = self.unanswered.len() < UNANSWERED_BYTES_MAX;
        let may_read = next_request == NextRequest::Partial && has_room && !self.is_input_closed;
        // A client that does not pipeline sends nothing now, and one byte suffices to detect a disconnect.
        let read_bytes = if self.is_pipelining { READ_BYTES } else { 1 };

        let first = tokio::select! {
            biased;
            Some(first) = self.in_flight.next() => first,
            _ = self.activity.close_level_above(CloseLevel::Drain) => return Step::Abort,
            read = async {
                self.unanswered.reserve(read_bytes);
                self.stream.read_buf(&mut self.unanswered).await
            }, if may_read => return match read {
                Ok(1..) => Step::Continue,
                // A pipelining client may close its sending side and still read.
                Ok(0) if !is_alone => {
                    self.is_input_closed = true;
                    Step::Continue
                }
                _ => Step::Abort,
            },
        };
        self.respond(first).await
    }

    /// Starts the complete requests in the buffer, in order.
    async fn start_requests(&mut self) -> NextRequest {
        // Requests that were read together share one arrival time and one leadership check.
        let mut arrival = None;
        loop {
            if !self.in_flight.is_empty() && self.activity.close_level() > CloseLevel::None {
                return NextRequest::Waiting;
            }

            let rest = &self.unanswered[self.in_flight_bytes..];
            let request = match request::parse(rest, &self.app.options) {
                Parsed::Complete(request) if self.app.security.serves_host(request.host) => request,
                Parsed::Partial => return NextRequest::Partial,
                Parsed::Complete(_) | Parsed::NeedsHyper => return NextRequest::NeedsHyper,
            };
            let bytes = request.length;
            self.confirms_pipelining |= request.offers_pipelining;

            self.serving.get_or_insert_with(|| self.activity.serve());
            let time_and_leadership = || (self.app.services.clock.now(), self.app.leads());
            let (arrived, leads) = *arrival.get_or_insert_with(time_and_leadership);
            if !leads {
                return NextRequest::NeedsHyper;
            }

            let is_alone = self.in_flight.is_empty();
            self.is_pipelining |= !is_alone;
            if let Some(shed) = serving::shed_if_overloaded(self.app, &request, arrived) {
                self.in_flight.push_answered((bytes, shed));
            } else {
                let mut answering = match serving::start(self.app, &request, arrived, is_alone) {
                    Ok(answering) => answering,
                    Err(next_request) => return next_request,
                };

                // The first poll starts the request, so requests start in the order of their arrival.
                match futures::poll!(answering.as_mut()) {
                    Poll::Pending => self.in_flight.push_in_flight(bytes, answering),
                    Poll::Ready(answered) => self.in_flight.push_answered((bytes, answered)),
                }
            }
            self.in_flight_bytes += bytes;
        }
    }

    /// Whether the unanswered bytes are exactly one heartbeat, of a client that does not pipeline.
    fn has_only_heartbeat(&self) -> bool {
        let Parsed::Complete(request) = request::parse(&self.unanswered, &self.app.options) else {
            return false;
        };
        matches!(request.target, Target::Heartbeat { .. })
            && request.length == self.unanswered.len()
            && !self.is_pipelining
    }

    /// Passes the only unanswered request to the router.
    fn start_detour(&mut self, router: &Router) {
        self.serving.get_or_insert_with(|| self.activity.serve());
        self.in_flight_bytes = self.unanswered.len();
        let answering = Box::pin(detour::route(router.clone(), self.unanswered.to_vec()));
        self.in_flight.push_in_flight(self.in_flight_bytes, answering);
    }

    /// Sends `first` and the ready responses that follow it in one write.
    async fn respond(&mut self, first: Answer) -> Step {
        let mut next = Some(first);
        let mut step = Step::Continue;
        let mut answered_bytes = 0;
        let mut batch = ResponseBatch::new(
            std::mem::take(&mut self.answers),
            node_headers(self.app, self.confirms_pipelining),
        );

        while let Some((bytes, answered)) = next {
            let is_last_started = self.in_flight.is_empty();
            self.in_flight_bytes -= bytes;

            // The request stays in the buffer, so hyper reads it again and waits for the next leader.
            if answered.is_for_next_leader() && !self.is_pipelining {
                step = Step::FallBack;
                break;
            }

            answered_bytes += bytes;
            answered.count(self.app);
            let is_last = is_last_started && self.activity.close_level() > CloseLevel::None;
            if is_last || answered.ends_connection() {
                step = Step::Close;
            }
            batch.add(&answered, is_last);
            next = if batch.bytes.len() < ANSWERS_BYTES { self.next_ready().await } else { None };
        }

        serving::count_shed(self.app, batch.shed);
        self.answers = batch.bytes;
        self.unanswered.advance(answered_bytes);
        self.partial_deadline = None;

        let is_sent = self.send().await;
        if self.in_flight.is_empty() {
            self.serving = None;
        }
        if is_sent { step } else { Step::Abort }
    }

    async fn next_ready(&mut self) -> Option<Answer> {
        poll_fn(|context| Poll::Ready(self.in_flight.next_ready(context))).await
    }

    /// Lingering close: discards input until the client closes. Unread input makes the kernel reset the
    /// connection, which loses responses in transit (RFC 9112, 9.6). A long idle connection has none in
    /// transit, so it closes at once.
    async fn close_gracefully(&mut self) {
        let activity = self.activity;
        let timeout = LINGER_TIMEOUT.saturating_sub(activity.idle_for().unwrap_or_default());
        let discard_input = async {
            let _ = self.stream.shutdown().await;
            while self.read().await > 0 {
                self.unanswered.clear();
            }
        };
        tokio::select! {
            () = discard_input => {}
            () = tokio::time::sleep(timeout) => {}
            _ = activity.close_level_above(CloseLevel::Drain) => {}
        }
    }

    /// Reads while no request is in flight. If a partial request is interrupted, hyper takes over.
    async fn receive(&mut self) -> Step {
        if self.unanswered.is_empty() {
            let activity = self.activity;
            return tokio::select! {
                biased;
                read = self.read() => if read > 0 { Step::Continue } else { Step::Abort },
                _ = activity.close_level_above(CloseLevel::None) => Step::Close,
            };
        }

        let timeout = if self.is_pipelining { self.app.options.header_timeout } else { PARTIAL_TIMEOUT };
        let partial_deadline = *self.partial_deadline.get_or_insert_with(|| Instant::now() + timeout);
        let activity = self.activity;
        tokio::select! {
            biased;
            read = self.read() => if read > 0 { Step::Continue } else { Step::FallBack },
            _ = activity.close_level_above(CloseLevel::None) => Step::FallBack,
            () = tokio::time::sleep_until(partial_deadline) => Step::FallBack,
        }
    }

    /// Returns the number of bytes read; 0 at the end of the stream or after an error.
    async fn read(&mut self) -> usize {
        if self.unanswered.is_empty() {
            // An idle connection frees its buffers, so that the next one reuses memory that is still cached.
            self.unanswered = BytesMut::new();
            self.answers = Vec::new();
            self.stream.wait_for_input().await;
        }

        self.unanswered.reserve(self.read_bytes());
        self.stream.read_buf(&mut self.unanswered).await.unwrap_or(0)
    }

    /// The size of a read. A pipelining client gets a larger one, which saves system calls. Other clients may
    /// be many and slow, so they get less memory.
    fn read_bytes(&self) -> usize {
        if self.is_pipelining { READ_BYTES } else { READ_BYTES / 4 }
    }

    /// Sends the responses and returns whether the write succeeded.
    async fn send(&mut self) -> bool {
        tokio::select! {
            biased;
            sent = async {
                self.stream.write_all(&self.answers).await?;
                self.stream.flush().await
            } => sent.is_ok(),
            _ = self.activity.close_level_above(CloseLevel::Drain) => false,
            never = self.in_flight.keep_polling() => match never {},
        }
    }
}

fn node_headers(app: &App, confirms_pipelining: bool) -> NodeHeaders {
    NodeHeaders {
        revision: app.services.replica.revision(),
        node_id: app.node_id(),
        leader_id: app.leader_id(),
        wall_ms: app.services.clock.wall_ms(),
        confirms_pipelining,
        is_last: false,
    }
}

/// Whether `bytes` start with a request, for `chaos/fuzz/`. It must need all of its bytes and no later one.
#[cfg(fuzzing)]
pub fn is_fast_request(bytes: &[u8]) -> bool {
    let options = crate::HttpOptions::default();
    let Parsed::Complete(whole) = request::parse(bytes, &options) else { return false };
    let length = whole.length;
    assert!(!matches!(request::parse(&bytes[..length - 1], &options), Parsed::Complete(_)));
    assert_eq!(request::parse(&bytes[..length], &options), Parsed::Complete(whole));
    true
}
