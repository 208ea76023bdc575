//! Inbox of the round loop: two bounded queues, for internal commands and for client work.
//!
//! Internal commands have priority. A rejected submission is always answered.

use std::collections::VecDeque;

use tokio::sync::mpsc;

use super::submission::Work;
use crate::intent::SubmitError;
use crate::internal_queue::DUTIES_MAX;

/// The receiving ends.
#[derive(Debug)]
pub(crate) struct Inbox {
    work: mpsc::Receiver<Work>,
    internal_queue: mpsc::Receiver<Work>,
    /// Work that was taken from a queue and put back, the next first.
    carried: VecDeque<Work>,
}

/// The sending ends.
#[derive(Debug, Clone)]
pub(crate) struct InboxReceivers {
    pub(crate) work: mpsc::Sender<Work>,
    pub(crate) internal_queue: mpsc::Sender<Work>,
}

impl Inbox {
    /// Creates both queues. The clients' queue holds `queue_length` items.
    pub(crate) fn new(queue_length: usize) -> (Self, InboxReceivers) {
        let (work_end, work) = mpsc::channel(queue_length);
        let (duties_end, internal_queue) = mpsc::channel(DUTIES_MAX);
        (
            Self { work, internal_queue, carried: VecDeque::new() },
            InboxReceivers { work: work_end, internal_queue: duties_end },
        )
    }

    /// Waits for work. Never resolves once both queues are closed and empty.
    pub(crate) async fn arrival(&mut self) {
        if !self.carried.is_empty() {
            return;
        }
        let next = tokio::select! {
            biased;
            Some(next) = self.internal_queue.recv() => next,
            Some(next) = self.work.recv() => next,
            else => std::future::pending().await,
        };
        self.carried.push_back(next);
    }

    /// The next piece of work, if there is one now.
    pub(crate) fn take(&mut self) -> Option<Work> {
        let carried = self.carried.pop_front();
        carried.or_else(|| self.internal_queue.try_recv().ok()).or_else(|| self.work.try_recv().ok())
    }

    /// Puts back what was taken last; it is the next again.
    pub(crate) fn put_back(&mut self, work: Work) {
        self.carried.push_front(work);
    }

    /// How much of the clients' work waits.
    pub(crate) fn waiting(&self) -> usize {
        self.work.len() + self.carried.len()
    }

    /// Answers everything that waits with `error`.
    pub(crate) fn refuse_all(&mut self, error: &SubmitError) {
        while let Some(work) = self.take() {
            work.refuse(error.clone());
        }
    }

    /// Takes nothing more.
    pub(crate) fn close(&mut self) {
        self.work.close();
        self.internal_queue.close();
    }
}
