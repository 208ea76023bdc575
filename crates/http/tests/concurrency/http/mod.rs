//! The shared-memory code of `src/http`, compiled with shuttle's atomics, and its tests.

#[path = "../../../src/http/middleware/admission.rs"]
#[allow(dead_code)]
mod admission;
#[path = "../../../src/http/server/close_signal.rs"]
mod close_signal;

mod places;
mod signal;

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
