//! Lets heartbeats go ahead of reads and new connections on a busy server.
//!
//! The runtime serves ready tasks in order, so a heartbeat would wait behind a whole burst of costly work.
//! Such work therefore starts one piece for each thread at a time. Before the next pieces start, the runtime
//! polls its sockets and runs whatever else is ready. Writes have their own limit, in `admission`.

use tokio::sync::Semaphore;

#[derive(Debug)]
pub(crate) struct Turns(Semaphore);

impl Default for Turns {
    fn default() -> Self {
        Self(Semaphore::new(std::thread::available_parallelism().map_or(1, usize::from)))
    }
}

impl Turns {
    /// Returns when the caller may start its work.
    pub(crate) async fn take(&self) {
        let _turn = self.0.acquire().await;
        tokio::task::yield_now().await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test]
    async fn other_work_overtakes_a_burst_that_takes_turns() {
        let turns = Arc::new(Turns(Semaphore::new(2)));
        let done = Arc::new(AtomicUsize::new(0));
        let mut burst = tokio::task::JoinSet::new();
        for _ in 0..100 {
            let (turns, done) = (Arc::clone(&turns), Arc::clone(&done));
            burst.spawn(async move {
                turns.take().await;
                done.fetch_add(1, Ordering::Relaxed);
            });
        }

        // A request needs several polls: to read it, to pass the barrier, and to answer.
        let seen = Arc::clone(&done);
        let heartbeat = tokio::spawn(async move {
            for _ in 0..3 {
                tokio::task::yield_now().await;
            }
            seen.load(Ordering::Relaxed)
        });
        assert!(heartbeat.await.unwrap() < 20);

        burst.join_all().await;
        assert_eq!(done.load(Ordering::Relaxed), 100);
    }
}
