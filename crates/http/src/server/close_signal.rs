//! Close signal for a connection's task.
//!
//! The signal only escalates (`None` < `Drain` < `Abort`). No wake-up is lost, even if the signal is raised
//! while the task registers its waker.

use std::future;
use std::sync::atomic::Ordering;
use std::task::Poll;

use crate::sync::{AtomicU8, AtomicWaker};

/// How urgently a connection must close.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CloseLevel {
    /// Stay open.
    None,
    /// Close once no request is in flight.
    Drain,
    /// Close at once, and drop the requests in flight.
    Abort,
}

/// A connection's close level, and the waker of its task.
#[derive(Debug, Default)]
pub(crate) struct CloseSignal {
    /// A [`CloseLevel`].
    close_level: AtomicU8,
    waker: AtomicWaker,
}

impl CloseSignal {
    pub(crate) fn raise(&self, what: CloseLevel) {
        self.close_level.fetch_max(what as u8, Ordering::AcqRel);
        self.waker.wake();
    }

    pub(crate) fn close_level(&self) -> CloseLevel {
        match self.close_level.load(Ordering::Acquire) {
            0 => CloseLevel::None,
            1 => CloseLevel::Drain,
            _ => CloseLevel::Abort,
        }
    }

    /// Resolves when the close level exceeds `known`. Only the connection's task may wait for this.
    pub(crate) async fn more_than(&self, known: CloseLevel) -> CloseLevel {
        future::poll_fn(|context| {
            // Register before reading the level, so that a later raise wakes this task.
            self.waker.register(context.waker());
            let close_level = self.close_level();
            if close_level > known { Poll::Ready(close_level) } else { Poll::Pending }
        })
        .await
    }
}
