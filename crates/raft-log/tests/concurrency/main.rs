//! Randomized interleaving tests with shuttle.
//!
//! The product's own files are included with shuttle's locks, and a failure prints a schedule that replays
//! it. The log's write queue is the only hand-written synchronization on the path to an acknowledgement; the
//! rest uses tasks and tokio channels. Weak memory orderings are not modelled.

#[path = "../../src/log/cache.rs"]
#[allow(dead_code)]
mod cache;
#[path = "../../src/error.rs"]
#[allow(dead_code)]
mod error;
#[path = "../../src/log/statistics.rs"]
mod statistics;
#[path = "../../src/log/write_queue.rs"]
#[allow(dead_code)]
mod write_queue;

mod log_queue;

use slotkeeper_testkit::schedules;

pub(crate) use error::StorageError;
pub(crate) use slotkeeper_raft_log::{LogBounds, LogEntry};
pub(crate) use statistics::LogStatistics;

pub(crate) type Done = Box<dyn FnOnce(Result<(), StorageError>) + Send>;

pub(crate) mod sync {
    pub(crate) use shuttle::sync::{Condvar, Mutex, MutexGuard};
}
