//! The part of `src/http` that threads share and wait for, with the scheduler's atomics, and what must hold of it.

#[path = "../../../src/http/admission.rs"]
#[allow(dead_code)]
mod admission;
#[path = "../../../src/http/told.rs"]
mod told;

mod last_word;
mod places;

mod sync {
    use std::task::Waker;

    pub(super) use shuttle::sync::atomic::AtomicU8;
    pub(super) use shuttle::sync::{Mutex, MutexGuard};

    /// The scheduler sees nothing of the real one, and would let nobody speak between a look and the registration behind it.
    #[derive(Debug, Default)]
    pub(super) struct AtomicWaker(Mutex<Option<Waker>>);

    impl AtomicWaker {
        pub(super) fn register(&self, waker: &Waker) {
            *self.0.lock().unwrap() = Some(waker.clone());
        }

        pub(super) fn wake(&self) {
            let waker = self.0.lock().unwrap().take();
            if let Some(waker) = waker {
                waker.wake();
            }
        }
    }
}
