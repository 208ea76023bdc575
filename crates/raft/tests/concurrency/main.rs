//! Randomized interleaving tests with shuttle.
//!
//! The product's own files are included with shuttle's locks, and a failure prints a schedule that replays
//! it. The tests cover the log's write queue, the close signal and admission control. The write queue is the
//! only hand-written synchronization on the path to an acknowledgement; the rest uses tasks and tokio
//! channels. Weak memory orderings are not modelled.

mod http;
mod storage;

use slotkeeper::clock;

/// Interleavings of each test, unless `SLOTKEEPER_SCHEDULES` sets another number.
const SCHEDULES: usize = 500;

fn schedules() -> usize {
    std::env::var("SLOTKEEPER_SCHEDULES").ok().and_then(|count| count.parse().ok()).unwrap_or(SCHEDULES)
}
