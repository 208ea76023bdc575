//! Leader side of pipelined AppendEntries: a stream of entries or heartbeats to one peer.
//!
//! - Responses arrive in request order, with at most `IN_FLIGHT_MAX` outstanding.
//! - The stream fails if a response is overdue, or if the follower has lost entries that it acknowledged.
//! - A connection is reused only if that loses no response.
//! - A commit-only update waits briefly to piggyback on entries; one response then covers both.
//! - A response that took longer than a leader lease never counts as acknowledging such an update.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::{Sink, Stream};
use openraft::raft::{AppendEntriesRequest, StreamAppendResult};
use tokio::time::{Instant, Sleep};

use super::client::{CallError, Peers, Purpose, Target};
use super::connection::{Connection, ConnectionError, open_reply, seal_request};
use super::messages::{Addresses, AppendReply, Reply, Request};
use crate::consensus::types::TypeConfig;

/// Requests that may be unanswered.
const IN_FLIGHT_MAX: usize = 64;
/// How long a commit-only update waits to piggyback on entries. Under load this saves both sides a message
/// and its wake-ups.
const NEWS_WAIT: Duration = Duration::from_millis(5);
/// Most unanswered, abandoned heartbeats on a connection that is reused.
const OWED_MAX: usize = 16;

type Answer = Result<StreamAppendResult<TypeConfig>, CallError>;

/// A request whose answer is owed.
struct Sent {
    at: Instant,
    has_entries: bool,
}

/// Sends append requests to one peer and yields the responses.
pub(crate) struct AppendStream<S> {
    peers: Peers,
    target: Target,
    purpose: Purpose,
    addresses: Addresses,
    connection: Option<Connection>,
    /// The requests; `None` once they have ended.
    input: Option<S>,
    /// The term of the leader that sends; it is the same for the whole stream.
    term: u64,
    /// Unanswered requests of this stream, oldest first.
    in_flight: VecDeque<Sent>,
    /// Runs while an answer is owed.
    deadline: Pin<Box<Sleep>>,
    /// A commit-only update that waits to piggyback on entries.
    news: Option<AppendEntriesRequest<TypeConfig>>,
    /// The timer for sending `news` alone.
    news_wait: Pin<Box<Sleep>>,
    /// When the stream was created. Each heartbeat has its own stream, so this is no later than its send
    /// time.
    began_at: Instant,
}

impl<S> AppendStream<S> {
    pub(crate) fn new(
        peers: Peers,
        target: Target,
        purpose: Purpose,
        connection: Connection,
        input: S,
    ) -> Self {
        let addresses = peers.addresses_to(&target);
        let deadline = Box::pin(tokio::time::sleep(peers.timing().answer_timeout()));
        let (connection, input) = (Some(connection), Some(input));
        let news_wait = Box::pin(tokio::time::sleep(NEWS_WAIT));
        let (term, in_flight, news) = (0, VecDeque::new(), None);
        let mut stream = Self {
            peers,
            target,
            purpose,
            addresses,
            connection,
            input,
            term,
            in_flight,
            deadline,
            news,
            news_wait,
            began_at: Instant::now(),
        };
        stream.note_late_answer();
        stream
    }

    /// Records the late acceptance of an abandoned heartbeat. On a slow link all are late.
    fn note_late_answer(&mut self) {
        if let Some(sent_at) = self.connection.as_mut().and_then(|connection| connection.accepted_late.take())
        {
            self.peers.heartbeat_acks().note(self.target.node_id, sent_at);
        }
    }

    fn restart_deadline(&mut self) {
        let at = Instant::now() + self.peers.timing().answer_timeout();
        self.deadline.as_mut().reset(at);
    }

    /// Handles the response to the oldest request. Returns `None` if a later response will cover it.
    fn take_answer(&mut self, reply: Reply) -> Result<Option<AppendReply>, CallError> {
        let Reply::Append(reply) = self.peers.checked(&self.target, reply)? else {
            return Err(CallError::Unexpected);
        };
        let sent = self.in_flight.pop_front().ok_or(CallError::Unexpected)?;
        self.restart_deadline();
        let is_accepted = matches!(reply, AppendReply::Matched(_));
        if self.purpose == Purpose::Heartbeat && is_accepted {
            self.peers.heartbeat_acks().note(self.target.node_id, self.began_at);
        }
        self.peers.acknowledged(&self.target, self.term, &reply)?;
        Ok((!is_accepted || !self.would_pass_for_recent(&sent)).then_some(reply))
    }

    /// Whether openraft would mistake this late response for a recent one. It dates a response by the newest
    /// request that ends at the same entry, including commit-only updates. That would renew the lease just
    /// long enough to start another session, so a leader that cannot serve would never be replaced. If
    /// entries follow, the leader is serving and the response must not be delayed.
    fn would_pass_for_recent(&self, answered: &Sent) -> bool {
        let is_followed = self.news.is_some() || !self.in_flight.is_empty();
        is_followed
            && !self.in_flight.iter().any(|sent| sent.has_entries)
            && answered.at.elapsed() >= self.peers.timing().lease()
    }

    /// Ends the stream; the connection is dropped with it.
    fn fail(&mut self, error: CallError) -> Poll<Option<Answer>> {
        self.connection = None;
        self.input = None;
        Poll::Ready(Some(Err(error)))
    }
}

impl<S> AppendStream<S>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
{
    /// Moves requests from the input to the connection, as far as both allow.
    fn poll_send(&mut self, context: &mut Context<'_>) -> Result<(), ConnectionError> {
        while self.in_flight.len() < IN_FLIGHT_MAX {
            let Some(connection) = &mut self.connection else { break };
            match Sink::<Bytes>::poll_ready(Pin::new(&mut connection.frames), context) {
                Poll::Pending => break,
                Poll::Ready(ready) => ready?,
            }
            let Poll::Ready(Some(request)) = self.poll_request(context) else { break };
            self.start_send(request)?;
        }
        if let Some(connection) = &mut self.connection {
            // Pending only means that some bytes still wait; the next poll goes on.
            let frames = Pin::new(&mut connection.frames);
            if let Poll::Ready(flushed) = Sink::<Bytes>::poll_flush(frames, context) {
                flushed?;
            }
        }
        Ok(())
    }

    /// The next request that goes out now, or `None` after the last one.
    fn poll_request(&mut self, context: &mut Context<'_>) -> Poll<Option<AppendEntriesRequest<TypeConfig>>> {
        while let Some(input) = &mut self.input {
            match Pin::new(input).poll_next(context) {
                Poll::Ready(Some(request)) if self.can_wait(&request) => {
                    if self.news.replace(request).is_none() {
                        self.news_wait.as_mut().reset(Instant::now() + NEWS_WAIT);
                    }
                }
                // This request carries a newer commit position.
                Poll::Ready(Some(request)) => {
                    self.news = None;
                    return Poll::Ready(Some(request));
                }
                Poll::Ready(None) => self.input = None,
                Poll::Pending if self.news.is_none() => return Poll::Pending,
                Poll::Pending => {
                    ready!(self.news_wait.as_mut().poll(context));
                    break;
                }
            }
        }
        Poll::Ready(self.news.take())
    }

    /// Whether the request is a commit-only update, and not the first on this stream.
    fn can_wait(&self, request: &AppendEntriesRequest<TypeConfig>) -> bool {
        self.purpose == Purpose::Log && self.term != 0 && request.entries.is_empty()
    }

    fn start_send(&mut self, request: AppendEntriesRequest<TypeConfig>) -> Result<(), ConnectionError> {
        let Some(connection) = &mut self.connection else { return Err(ConnectionError::Closed) };
        self.term = request.vote.leader_id.term;
        let sent = Sent { at: Instant::now(), has_entries: !request.entries.is_empty() };
        let request = match self.purpose {
            Purpose::Heartbeat => Request::Heartbeat(request.into()),
            _ => Request::Append(request.into()),
        };
        Pin::new(&mut connection.frames).start_send(seal_request(self.addresses, &request))?;
        if self.in_flight.is_empty() {
            self.restart_deadline();
        }
        self.in_flight.push_back(sent);
        Ok(())
    }

    /// The next answer to a request of this stream.
    fn poll_answer(&mut self, context: &mut Context<'_>) -> Poll<Result<Reply, ConnectionError>> {
        loop {
            let Some(connection) = &mut self.connection else {
                return Poll::Ready(Err(ConnectionError::Closed));
            };
            let message = match ready!(Pin::new(&mut connection.frames).poll_next(context)) {
                Some(message) => message?,
                None => return Poll::Ready(Err(ConnectionError::Closed)),
            };
            if !connection.owed.is_empty() {
                connection.settle(&message);
                self.note_late_answer();
                continue;
            }
            return Poll::Ready(open_reply(&message));
        }
    }
}

impl<S> Stream for AppendStream<S>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
{
    type Item = Answer;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Answer>> {
        let this = self.get_mut();
        if this.connection.is_none() {
            return Poll::Ready(None);
        }
        if let Err(error) = this.poll_send(context) {
            return this.fail(error.into());
        }
        if this.input.is_none() && this.news.is_none() && this.in_flight.is_empty() {
            return Poll::Ready(None);
        }
        match this.poll_answer(context) {
            Poll::Ready(Ok(reply)) => match this.take_answer(reply) {
                Ok(Some(reply)) => Poll::Ready(Some(Ok(reply.into()))),
                Ok(None) => {
                    context.waker().wake_by_ref();
                    Poll::Pending
                }
                Err(error) => this.fail(error),
            },
            Poll::Ready(Err(error)) => this.fail(error.into()),
            Poll::Pending if !this.in_flight.is_empty() => {
                ready!(this.deadline.as_mut().poll(context));
                let waited = this.peers.timing().answer_timeout();
                this.fail(CallError::Timeout(waited))
            }
            Poll::Pending => Poll::Pending,
        }
    }
}

impl<S> Drop for AppendStream<S> {
    fn drop(&mut self) {
        let Some(mut connection) = self.connection.take() else { return };
        let is_finished = self.input.is_none() && self.in_flight.is_empty();
        // A heartbeat that is given up after its interval leaves its answer owed; tearing the connection down
        // for it would make a slow follower slower.
        let is_heartbeat =
            self.purpose == Purpose::Heartbeat && connection.owed.len() + self.in_flight.len() <= OWED_MAX;
        if is_finished || is_heartbeat {
            connection.owed.extend(std::iter::repeat_n(self.began_at, self.in_flight.len()));
            self.peers.keep(&self.target, self.purpose, connection);
        }
    }
}

#[cfg(test)]
mod tests;
