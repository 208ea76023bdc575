//! The Raft log on disk: sled behind a write-ahead log, and snapshots in plain files.
//!
//! - An acknowledged write survives a crash or power cut, or else opening reports what is missing.
//! - Corruption is never repaired by truncation.
//! - Every error is fatal for the process; nothing is retried.
//! - Payloads are opaque bytes. The crate does not know Raft's rules, and uses only the `codec` of `state`.
//!
//! `data_dir` locks and identifies a directory, `log` and `snapshot` are the two stores in it, and `traits`
//! abstracts them for the simulation. `format`, `chain`, `atomic_file`, `disk` and `error` support all of
//! them.
//!
//! This crate may use `base` and `state`. It is internal, so any release may change it.

mod atomic_file;
mod chain;
pub mod data_dir;
pub mod disk;
mod error;
mod format;
mod log;
mod snapshot;
mod traits;

/// Synchronization primitives. `tests/concurrency` replaces them to run the queue under its own scheduler.
mod sync {
    pub(crate) use std::sync::{Condvar, Mutex, MutexGuard};
}

pub use data_dir::identity::Identity;
pub use data_dir::space::{Space, SpaceState};
pub use data_dir::{DataDir, DataDirOptions};
pub use disk::{Disk, RealDisk};
pub use error::{Damage, Quarantine, StorageError};
pub use log::salvage::{Salvage, SalvagedEntry};
pub use log::sled::record::RECORD_CAP_BYTES;
pub use log::statistics::LogStatistics;
#[cfg(fuzzing)]
pub use log::wal::checkpoint::is_tip;
#[cfg(fuzzing)]
pub use log::wal::frames::is_frame;
pub use log::{Done, LogBounds, LogEntry, LogOptions, LogStore};
pub use snapshot::{
    IncomingSnapshot, NewBody, SavedSnapshot, Snapshot, SnapshotId, SnapshotStore, WriteBody,
};
pub use traits::{DiskStores, LogStorage, OpenStores, SnapshotStorage, Stores};

pub use data_dir::STORE_FOLDER;
