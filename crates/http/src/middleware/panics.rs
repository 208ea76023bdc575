//! Panic isolation: a panic in a handler fails that request, not the process.
//!
//! `contain` turns a panic in its future into `Panicked`, and `is_contained` tells the panic hook about it.
//! Other tasks and threads are not covered: a panic in the round loop, the log or the replica must end the
//! process. Those modules mutate shared state on their own tasks, so a contained panic cannot leave it half
//! updated.

use std::cell::Cell;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;

thread_local! {
    /// Whether this thread is polling the future of a request.
    static IS_CONTAINED: Cell<bool> = const { Cell::new(false) };
}

/// The future of a request panicked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Panicked;

/// Whether a panic of this thread, now, would be the failure of one request.
pub fn is_contained() -> bool {
    IS_CONTAINED.get()
}

/// Runs the future of one request. A panic in it ends this future and nothing else.
///
/// # Errors
/// [`Panicked`]; the panic hook has told where and why.
pub async fn contain<T>(serving: impl Future<Output = T>) -> Result<T, Panicked> {
    let mut serving = pin!(serving);
    // After a panic the future is not polled again, only dropped.
    std::future::poll_fn(move |context| contain_now(|| serving.as_mut().poll(context))?.map(Ok)).await
}

/// Like `contain`, for synchronous work.
pub(crate) fn contain_now<T>(work: impl FnOnce() -> T) -> Result<T, Panicked> {
    let _mark = Mark { outer: IS_CONTAINED.replace(true) };
    catch_unwind(AssertUnwindSafe(work)).map_err(|_| Panicked)
}

/// Restores `IS_CONTAINED` when the poll ends, also after a panic.
struct Mark {
    outer: bool,
}

impl Drop for Mark {
    fn drop(&mut self) {
        IS_CONTAINED.set(self.outer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_what_the_request_itself_does_is_contained() {
        let seen = contain(async {
            let before = is_contained();
            tokio::task::yield_now().await;
            let elsewhere = tokio::spawn(async { is_contained() }).await.unwrap();
            let on_a_thread = tokio::task::spawn_blocking(is_contained).await.unwrap();
            (before, is_contained(), elsewhere, on_a_thread)
        });
        assert_eq!(seen.await, Ok((true, true, false, false)));
        assert!(!is_contained());
    }

    #[tokio::test]
    async fn a_panic_comes_back_and_takes_the_mark_away() {
        let panicked: Result<(), _> = contain(async {
            tokio::task::yield_now().await;
            panic!("meant");
        })
        .await;
        assert_eq!(panicked, Err(Panicked));
        assert!(!is_contained());
    }
}
