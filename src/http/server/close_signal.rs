//! What a connection is told while it serves, reads or waits.
//!
//! What it promises: what is told later is never less; the task of the connection wakes for every word that is more than it knows, also for
//! one that comes while it lies down. What it must not do: know why. Tested in `server/connection.rs`, and with thousands of interleavings in
//! `tests/concurrency`.

use std::future;
use std::sync::atomic::Ordering;
use std::task::Poll;

use crate::http::sync::{AtomicU8, AtomicWaker};

/// What a connection is told.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Told {
    /// To go on.
    Nothing,
    /// To end as soon as no request is on it.
    ToGo,
    /// To end with what is on it.
    ToClose,
}

/// The last word to a connection, and the task of the connection, which hears it.
#[derive(Debug, Default)]
pub(crate) struct LastWord {
    /// A [`Told`].
    told: AtomicU8,
    hearing: AtomicWaker,
}

impl LastWord {
    pub(crate) fn tell(&self, what: Told) {
        self.told.fetch_max(what as u8, Ordering::AcqRel);
        self.hearing.wake();
    }

    pub(crate) fn told(&self) -> Told {
        match self.told.load(Ordering::Acquire) {
            0 => Told::Nothing,
            1 => Told::ToGo,
            _ => Told::ToClose,
        }
    }

    /// Resolves when more than `known` is told. Only one task may wait for this.
    pub(crate) async fn more_than(&self, known: Told) -> Told {
        future::poll_fn(|context| {
            // The order matters: what is told after the look wakes the task that is known by then.
            self.hearing.register(context.waker());
            let told = self.told();
            if told > known { Poll::Ready(told) } else { Poll::Pending }
        })
        .await
    }
}
