//! Close signal for a connection's task.
//!
//! The signal only escalates (`None` < `Drain` < `Abort`). No wake-up is lost, even if the signal is raised
//! while the task registers its waker.

use std::future;
use std::sync::atomic::Ordering;
use std::task::Poll;

use crate::http::sync::{AtomicU8, AtomicWaker};

/// What a connection is told.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CloseLevel {
    /// To go on.
    None,
    /// To end as soon as no request is on it.
    Drain,
    /// To end with what is on it.
    Abort,
}

/// The last word to a connection, and the task of the connection, which hears it.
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

    /// Resolves when more than `known` is told. Only one task may wait for this.
    pub(crate) async fn more_than(&self, known: CloseLevel) -> CloseLevel {
        future::poll_fn(|context| {
            // The order matters: what is told after the look wakes the task that is known by then.
            self.waker.register(context.waker());
            let close_level = self.close_level();
            if close_level > known { Poll::Ready(close_level) } else { Poll::Pending }
        })
        .await
    }
}
