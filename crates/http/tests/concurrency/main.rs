//! Randomized interleaving tests of the close signal and of admission control, with shuttle.
//!
//! The product's own files are included with shuttle's locks, and a failure prints a schedule that replays it.

#[path = "../../src/middleware/admission.rs"]
#[allow(dead_code)]
mod admission;
#[path = "../../src/server/close_signal.rs"]
mod close_signal;

mod places;
mod signal;

use slotkeeper_testkit::schedules;

pub(crate) mod sync {
    use std::task::Waker;

    pub(crate) use shuttle::sync::atomic::AtomicU8;
    pub(crate) use shuttle::sync::{Mutex, MutexGuard};

    /// Replaces the real `AtomicWaker`, which shuttle cannot see. Otherwise shuttle would never switch
    /// threads between a check and the registration that follows it.
    #[derive(Debug, Default)]
    pub(crate) struct AtomicWaker(Mutex<Option<Waker>>);

    impl AtomicWaker {
        pub(crate) fn register(&self, waker: &Waker) {
            *self.0.lock().unwrap() = Some(waker.clone());
        }

        pub(crate) fn wake(&self) {
            let waker = self.0.lock().unwrap().take();
            if let Some(waker) = waker {
                waker.wake();
            }
        }
    }
}
