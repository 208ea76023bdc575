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

/// What thirty clients of a gateway ask together fits, and is answered in one piece: a read and a write cost
/// more than all between them.
const READ_BYTES: usize = 8 * 1024;
/// With so much read and not answered, nothing more is read.
const UNANSWERED_BYTES_MAX: usize = 2 * request::REQUEST_BYTES_MAX;
/// With so much to send, further answers wait.
const ANSWERS_BYTES: usize = 64 * 1024;
/// How long the rest of a request that has begun may take here. The ordinary way is patient and tells the
/// client what is wrong.
const REST_TIMEOUT: Duration = Duration::from_millis(100);
/// How long a client may take to close its end after the last answer.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// Serves a connection for as long as only express requests come; gives it back for the ordinary way, or
/// nothing if it has ended.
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
    /// What was read and is not answered: first the requests under way, then what has not begun.
    unanswered: BytesMut,
    /// Bytes of the requests under way.
    begun_bytes: usize,
    under_way: Queue<'a>,
    /// While requests are under way.
    serving: Option<Serving>,
    /// Until when the rest of the request that has begun to come has to be here.
    rest_until: Option<Instant>,
    /// Whether the client has ever sent a request without waiting for the answer to the one before. The
    /// ordinary way would serve one after the other.
    sends_on: bool,
    /// Whether such a client has closed its end.
    has_ended: bool,
    /// The last answers.
    answers: Vec<u8>,
}

/// What stands behind the requests under way.
#[derive(Debug, PartialEq, Eq)]
enum Behind {
    /// Nothing, or a part of a request.
    Unfinished,
    /// What may begin when something is answered.
    Waiting,
    /// What is for the ordinary way.
    Other,
}

/// How a connection goes on.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    GoOn,
    Ordinary,
    /// It ends because this server says so.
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
        // Who waits for the answer sends nothing meanwhile, and to see it go away takes no room.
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
                // Who sends on may close its end and still read.
                Ok(0) if !is_alone => {
                    self.has_ended = true;
                    Step::GoOn
                }
                _ => Step::End,
            },
        };
        self.answer(first).await
    }

    /// Begins what has come whole, in the order in which it came.
    async fn begin(&mut self) -> Behind {
        // What is here together came at one moment, and under one leader.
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

    /// Sends `first` and the answers behind it that are there too, in one piece.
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

    /// Reads on behind the last answer until the client has seen it: what nobody reads makes the kernel break
    /// the connection, and answers that are still on their way are lost with it (RFC 9112, 9.6). Where the
    /// last one was given long ago, none is.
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

    /// Reads more while nothing is under way. With a request that has begun to come, whatever comes in
    /// between is for the ordinary way to judge.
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

    /// Reads what is there and says how much; nothing at the end of the stream, or if it is broken.
    async fn read(&mut self) -> usize {
        if self.unanswered.is_empty() {
            // While nothing is asked, a connection keeps hardly any memory; the next one to be served finds
            // it warm.
            (self.unanswered, self.answers) = Default::default();
            self.stream.roused().await;
        }
        self.unanswered.reserve(self.read_bytes());
        self.stream.read_buf(&mut self.unanswered).await.unwrap_or(0)
    }

    /// Who sends on has more to say, and each look for the rest of it is a system call. The others may be
    /// many, and slow.
    fn read_bytes(&self) -> usize {
        if self.sends_on { READ_BYTES } else { READ_BYTES / 4 }
    }

    /// Sends the answers and says whether the client has taken them.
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
