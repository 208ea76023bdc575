//! Snapshot catalog: the snapshots on disk, with cached metadata of the newest.
//!
//! openraft applies nothing while it waits for the state machine to return a snapshot, and reading one of a
//! million slots takes half a second. So openraft gets only the metadata, and the bytes are read on demand.
//!
//! - No snapshot older than the newest known one is returned, because the log may start after it.
//! - A snapshot found corrupt is not offered again. Only the state machine can build a replacement.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use slotkeeper_base::sync::locked;
use slotkeeper_state::codec;

use crate::types::SnapshotMeta;
use slotkeeper_raft_log::SnapshotStorage;

/// The snapshots of this node.
pub(crate) struct SnapshotCatalog {
    pub(crate) disk: Arc<dyn SnapshotStorage>,
    newest: Mutex<Option<Newest>>,
}

struct Newest {
    meta: SnapshotMeta,
    /// False once the snapshot is found corrupt.
    is_whole: bool,
}

impl SnapshotCatalog {
    pub(crate) fn new(disk: Arc<dyn SnapshotStorage>) -> Arc<Self> {
        Arc::new(Self { disk, newest: Mutex::default() })
    }

    /// Records that this snapshot is intact on disk.
    pub(crate) fn note(&self, meta: &SnapshotMeta) {
        let mut newest = self.newest();
        if newest.as_ref().is_none_or(|newest| newest.meta.last_log_id <= meta.last_log_id) {
            *newest = Some(Newest { meta: meta.clone(), is_whole: true });
        }
    }

    /// Whether this process has ever written or read one.
    pub(crate) fn has_known_any(&self) -> bool {
        self.newest().is_some()
    }

    /// The newest one, unless it is known to be damaged.
    pub(crate) fn described(&self) -> Option<SnapshotMeta> {
        self.newest().as_ref().filter(|newest| newest.is_whole).map(|newest| newest.meta.clone())
    }

    /// The newest whole snapshot on the disk, if it covers what the newest one did before this call. Blocks.
    pub(crate) fn read_newest(&self) -> io::Result<Option<(SnapshotMeta, Bytes)>> {
        // A snapshot saved concurrently does not invalidate the one being read.
        let covered = self.newest().as_ref().and_then(|newest| newest.meta.last_log_id);
        if let Some(stored) = self.disk.newest(None)? {
            let meta: SnapshotMeta = codec::decode(&stored.meta, stored.meta.len())
                .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
            if meta.last_log_id >= covered {
                self.note(&meta);
                return Ok(Some((meta, stored.body)));
            }
        }
        if let Some(newest) = self.newest().as_mut().filter(|newest| newest.meta.last_log_id == covered) {
            newest.is_whole = false;
        }
        Ok(None)
    }

    /// The bytes of what was `described`. Blocks.
    ///
    /// # Errors
    /// Also if the snapshot is damaged or superseded. The caller can ask the state machine for another.
    pub(crate) fn read(&self, described: &SnapshotMeta) -> io::Result<Bytes> {
        let found = self.read_newest()?.filter(|(meta, _)| meta.last_log_id == described.last_log_id);
        let gone =
            || io::Error::other(format!("the snapshot {described} is not the newest whole one any more"));
        found.map(|(_, sealed)| sealed).ok_or_else(gone)
    }

    fn newest(&self) -> MutexGuard<'_, Option<Newest>> {
        locked(&self.newest)
    }
}
