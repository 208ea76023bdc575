//! Durable storage: the Raft log in sled behind a write-ahead log, and snapshots in plain files.

pub use slotkeeper_raft::storage::{
    Damage, DataDir, DataDirOptions, Disk, DiskStores, Done, Identity, IncomingSnapshot, LogBounds, LogEntry,
    LogOptions, LogStatistics, LogStorage, LogStore, NewBody, OpenStores, Quarantine, RECORD_CAP_BYTES,
    RealDisk, Salvage, SalvagedEntry, SavedSnapshot, Snapshot, SnapshotId, SnapshotStorage, SnapshotStore,
    Space, SpaceState, StorageError, Stores, WriteBody,
};

// Names of an earlier release.
#[doc(hidden)]
pub use slotkeeper_raft::storage::{RemainingEntry, Remains};
