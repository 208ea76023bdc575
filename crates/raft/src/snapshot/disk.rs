//! Wrapper around the snapshot store that reports disk failures.
//!
//! A failed or corrupt snapshot is recorded as the reason for stopping, before openraft stops on the same
//! error.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::watch;

use crate::errors::StopReason;
use crate::stop::end;
use slotkeeper_raft_log::{NewBody, Snapshot, SnapshotId, SnapshotStorage, StorageError};

pub(crate) struct SnapshotDisk {
    snapshots: Arc<dyn SnapshotStorage>,
    stop: watch::Sender<Option<StopReason>>,
    failure: watch::Sender<Option<StorageError>>,
    newest_bytes: Arc<AtomicU64>,
}

impl SnapshotDisk {
    /// The snapshots of a node that ends its part in the cluster by `stop`.
    pub(crate) fn new(snapshots: Arc<dyn SnapshotStorage>, stop: watch::Sender<Option<StopReason>>) -> Self {
        let (failure, _) = watch::channel(None);
        Self { snapshots, stop, failure, newest_bytes: Arc::default() }
    }

    /// The first failure, known here before openraft can stop over it.
    pub(crate) fn failure(&self) -> watch::Receiver<Option<StorageError>> {
        self.failure.subscribe()
    }

    /// Bytes of the newest snapshot that was saved or read.
    pub(crate) fn newest_bytes(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.newest_bytes)
    }

    fn told<T>(&self, result: Result<T, StorageError>) -> Result<T, StorageError> {
        if let Err(error) = &result {
            self.failure.send_if_modified(|known| known.is_none() && known.replace(error.clone()).is_none());
            end(&self.stop, StopReason::Storage(error.clone()));
        }
        result
    }

    fn note_size(&self, body_bytes: u64) {
        self.newest_bytes.store(body_bytes, Ordering::Relaxed);
    }
}

impl SnapshotStorage for SnapshotDisk {
    fn save(&self, id: SnapshotId, meta: &[u8], body: &NewBody<'_>) -> Result<u64, StorageError> {
        let body_bytes = self.told(self.snapshots.save(id, meta, body))?;
        self.note_size(body_bytes);
        Ok(body_bytes)
    }

    fn newest_id(&self) -> Result<Option<SnapshotId>, StorageError> {
        self.told(self.snapshots.newest_id())
    }

    fn newest(&self, log_purged_through: Option<u64>) -> Result<Option<Snapshot>, StorageError> {
        let newest = self.told(self.snapshots.newest(log_purged_through))?;
        if let Some(snapshot) = &newest {
            self.note_size(snapshot.body.len() as u64);
        }
        Ok(newest)
    }
}
