//! Bytes on disk: the log in sled under a guard, the snapshots in plain files.
//!
//! The room keeps entries, a vote, a committed hint, an identity and snapshots, all opaque bytes to it; it knows
//! neither consensus nor the domain. It promises that what it acknowledged is there after a crash or a power cut, or
//! that opening says what is missing: loss is never silent, and damage is never repaired by cutting. It may use the
//! codec only. Every error is final for the process: nothing is retried.
//!
//! The way through the room: [`DataDir`] locks a directory and knows whose it is; [`LogStore`] opens the log in it;
//! [`SnapshotStore`] keeps snapshots beside it. Tested beside the code and in `tests/storage/`.

mod atomic_file;
mod chain;
mod data_dir;
mod disk;
mod error;
mod format;
mod log;
mod snapshot;
mod traits;

/// What threads meet with. `tests/concurrency` includes the queue with a scheduler of its own in this place.
mod sync {
    pub(super) use std::sync::{Condvar, Mutex, MutexGuard};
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

// Names of the first release.
#[doc(hidden)]
pub use self::{Salvage as Remains, SalvagedEntry as RemainingEntry};
