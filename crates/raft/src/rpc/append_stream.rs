//! Leader side of pipelined AppendEntries: a stream of entries or heartbeats to one peer.
//!
//! - Responses arrive in request order, with at most `IN_FLIGHT_MAX` outstanding.
//! - The stream fails if a response is overdue, or if the follower has lost entries that it acknowledged.
//! - A connection is reused only if that loses no response.
//! - A commit-only update waits briefly to piggyback on entries; one response then covers both.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::{Sink, Stream};
use openraft::raft::{AppendEntriesRequest, AppendResult};
use tokio::time::{Instant, Sleep};

use super::client::{CallError, Peers, Purpose, Target};
use super::connection::{Connection, ConnectionError, open_reply, seal_request};
use super::messages::{Addresses, AppendReply, Reply, Request};
use crate::types::TypeConfig;

/// Requests that may be unanswered.
const IN_FLIGHT_MAX: usize = 64;
/// How long a commit-only update waits to piggyback on entries. Under load this saves both sides a message
/// and its wake-ups.
const NEWS_WAIT: Duration = Duration::from_millis(5);

type Answer = Result<AppendResult<TypeConfig>, CallError>;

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
    /// The number of unanswered requests.
    in_flight: usize,
    /// How long the next response may take.
    timeout: Duration,
    /// Runs while an answer is owed.
    deadline: Pin<Box<Sleep>>,
    /// A commit-only update that waits to piggyback on entries.
    news: Option<AppendEntriesRequest<TypeConfig>>,
    /// The timer for sending `news` alone.
    news_wait: Pin<Box<Sleep>>,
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
        let timeout = match purpose {
            Purpose::Heartbeat => {
                peers.timing().heartbeat_timeout(peers.slowness().round_trip_to(target.node_id))
            }
            _ => peers.timing().answer_timeout(),
        };
        Self {
            peers,
            target,
            purpose,
            addresses,
            connection: Some(connection),
            input: Some(input),
            term: 0,
            in_flight: 0,
            timeout,
            deadline: Box::pin(tokio::time::sleep(timeout)),
            news: None,
            news_wait: Box::pin(tokio::time::sleep(NEWS_WAIT)),
        }
    }

    fn restart_deadline(&mut self) {
        self.deadline.as_mut().reset(Instant::now() + self.timeout);
    }

    /// Handles the response to the oldest request.
    fn take_answer(&mut self, reply: Reply) -> Result<AppendReply, CallError> {
        let Reply::Append(reply) = self.peers.checked(&self.target, reply)? else {
            return Err(CallError::Unexpected);
        };
        self.in_flight = self.in_flight.checked_sub(1).ok_or(CallError::Unexpected)?;

        if self.purpose == Purpose::Heartbeat {
            // One heartbeat is in flight at a time, and its deadline counts from its sending.
            let sent_at = self.deadline.deadline() - self.timeout;
            self.peers.slowness().note_round_trip(self.target.node_id, sent_at.elapsed());
        }

        self.restart_deadline();
        self.peers.acknowledged(&self.target, self.term, &reply)?;
        Ok(reply)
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
        while self.in_flight < IN_FLIGHT_MAX {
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
        let request = match self.purpose {
            Purpose::Heartbeat => Request::Heartbeat(request.into()),
            _ => Request::Append(request.into()),
        };
        Pin::new(&mut connection.frames).start_send(seal_request(self.addresses, &request))?;

        // The deadline belongs to the oldest unanswered request.
        if self.in_flight == 0 {
            self.restart_deadline();
        }
        self.in_flight += 1;
        Ok(())
    }

    /// The next answer to a request of this stream.
    fn poll_answer(&mut self, context: &mut Context<'_>) -> Poll<Result<Reply, ConnectionError>> {
        let Some(connection) = &mut self.connection else { return Poll::Ready(Err(ConnectionError::Closed)) };
        let message = ready!(Pin::new(&mut connection.frames).poll_next(context));
        Poll::Ready(open_reply(&message.ok_or(ConnectionError::Closed)??))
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
        if this.input.is_none() && this.news.is_none() && this.in_flight == 0 {
            return Poll::Ready(None);
        }

        match this.poll_answer(context) {
            Poll::Ready(Ok(reply)) => match this.take_answer(reply) {
                Ok(reply) => Poll::Ready(Some(Ok(reply.into()))),
                Err(error) => this.fail(error),
            },
            Poll::Ready(Err(error)) => this.fail(error.into()),
            Poll::Pending if this.in_flight > 0 => {
                ready!(this.deadline.as_mut().poll(context));
                this.fail(CallError::Timeout(this.timeout))
            }
            Poll::Pending => Poll::Pending,
        }
    }
}

impl<S> Drop for AppendStream<S> {
    fn drop(&mut self) {
        // A connection with unanswered requests would give their responses to the next stream.
        let is_finished = self.input.is_none() && self.in_flight == 0;
        if let Some(connection) = self.connection.take()
            && is_finished
        {
            self.peers.keep(&self.target, self.purpose, connection);
        }
    }
}

#[cfg(test)]
mod tests;
