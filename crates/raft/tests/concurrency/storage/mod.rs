//! The shared-memory code of `src/storage`, compiled with shuttle's locks, and its tests.

#[path = "../../../src/storage/log/cache.rs"]
#[allow(dead_code)]
mod cache;
#[path = "../../../src/storage/error.rs"]
#[allow(dead_code)]
mod error;
#[path = "../../../src/storage/log/statistics.rs"]
mod statistics;
#[path = "../../../src/storage/log/write_queue.rs"]
#[allow(dead_code)]
mod write_queue;

mod log_queue;

pub(crate) use error::StorageError;
pub(crate) use slotkeeper_raft::storage::{LogBounds, LogEntry};
pub(crate) use statistics::LogStatistics;

pub(crate) type Done = Box<dyn FnOnce(Result<(), StorageError>) + Send>;

pub(crate) mod sync {
    pub(crate) use shuttle::sync::{Condvar, Mutex, MutexGuard};
}
