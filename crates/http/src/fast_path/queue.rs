//! Pipelining queue: the in-flight requests of one connection, answered in request order.
//!
//! All run concurrently in the connection's task. An immediate response is only enqueued, which keeps load
//! shedding cheap. `FuturesOrdered` is not used because it wakes its own task after each push, which makes
//! the runtime wake another thread.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::poll_fn;
use std::task::{Context, Poll};

use super::serving::{Answered, Answering};

/// A response with the length of its request in bytes.
pub(super) type Answer = (usize, Answered);

/// The in-flight requests, each with its length in bytes. The connection's buffer bounds their number, so
/// every wake-up polls all of them.
#[derive(Default)]
pub(super) struct Queue<'a>(VecDeque<(usize, Progress<'a>)>);

/// The state of one request.
enum Progress<'a> {
    InFlight(Answering<'a>),
    Answered(Answered),
}

impl Progress<'_> {
    /// Polls the request and returns whether its response is ready.
    fn poll_is_answered(&mut self, context: &mut Context<'_>) -> bool {
        if let Self::InFlight(answering) = self
            && let Poll::Ready(answered) = answering.as_mut().poll(context)
        {
            *self = Self::Answered(answered);
        }
        matches!(self, Self::Answered(_))
    }
}

impl<'a> Queue<'a> {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Appends a request whose response is ready.
    pub(super) fn push_answered(&mut self, (bytes, answered): Answer) {
        self.0.push_back((bytes, Progress::Answered(answered)));
    }

    /// Appends a running request of length `bytes`.
    pub(super) fn push_in_flight(&mut self, bytes: usize, answering: Answering<'a>) {
        self.0.push_back((bytes, Progress::InFlight(answering)));
    }

    /// Waits for the next response; `None` if the queue is empty. Cancelling the call loses no response.
    pub(super) async fn next(&mut self) -> Option<Answer> {
        poll_fn(|context| match self.next_ready(context) {
            None if !self.is_empty() => self.poll_from(1, context),
            next => Poll::Ready(next),
        })
        .await
    }

    /// The next response, if it is ready. Does not poll later requests.
    pub(super) fn next_ready(&mut self, context: &mut Context<'_>) -> Option<Answer> {
        match self.0.pop_front_if(|(_, first)| first.poll_is_answered(context))? {
            (bytes, Progress::Answered(answered)) => Some((bytes, answered)),
            (_, Progress::InFlight(_)) => unreachable!("it was taken because it is answered"),
        }
    }

    /// Polls the in-flight requests while responses are written; never returns. They count towards the
    /// admission limit, so a client that does not read would otherwise block other clients.
    pub(super) async fn keep_polling(&mut self) -> Infallible {
        poll_fn(|context| self.poll_from(0, context)).await
    }

    /// Polls all requests from index `first`; always returns `Pending`.
    fn poll_from<T>(&mut self, first: usize, context: &mut Context<'_>) -> Poll<T> {
        for (_, request) in self.0.range_mut(first..) {
            request.poll_is_answered(context);
        }
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Wake, Waker};

    use tokio::sync::oneshot;

    use super::*;

    #[derive(Default)]
    struct Wakings(AtomicUsize);

    impl Wake for Wakings {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn answers_keep_their_order_and_nothing_but_an_answer_wakes_the_connection() {
        let (wakings, mut queue) = (Arc::new(Wakings::default()), Queue::default());
        let waker = Waker::from(Arc::clone(&wakings));
        let [first, second] = [1, 2].map(|bytes| {
            let (answer, answered) = oneshot::channel();
            queue.push_in_flight(bytes, Box::pin(async { answered.await.unwrap() }));
            answer
        });
        let mut next = || {
            let next = pin!(queue.next()).poll(&mut Context::from_waker(&waker));
            (next.map(|next| next.map(|(bytes, _)| bytes)), wakings.0.load(Ordering::Relaxed))
        };
        assert_eq!(next(), (Poll::Pending, 0));
        second.send(Answered::Shed { retry_after_ms: 1 }).unwrap();
        assert_eq!(next(), (Poll::Pending, 1));
        first.send(Answered::Shed { retry_after_ms: 1 }).unwrap();
        assert_eq!([next(), next(), next()], [Some(1), Some(2), None].map(|bytes| (Poll::Ready(bytes), 2)));
    }
}
