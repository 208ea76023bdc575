//! The free blocks and inodes that a store leaves to the log, if both are on one disk.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use slotkeeper_raft::store::Room;

/// The inodes divided by this stay free, up to `INODES_MAX`. Small results use them up before the blocks.
const INODES_DIVISOR: u64 = 20;
const INODES_MAX: u64 = 10_000;
/// Well above the log's own floor.
const INODES_MIN: u64 = 64;
/// An object and the folders above it.
const INODES_PER_WRITE: u64 = 5;

/// Clones share it.
#[derive(Debug, Clone)]
pub struct Reserve {
    pub(crate) data_dir: PathBuf,
    least_bytes: u64,
    floor_bytes: Arc<AtomicU64>,
}

impl Reserve {
    pub fn new(data_dir: &Path, least_bytes: u64) -> Self {
        Self { data_dir: data_dir.to_owned(), least_bytes, floor_bytes: Arc::default() }
    }

    /// The log's default floor grows with its data.
    pub fn note_floor(&self, floor_bytes: u64) {
        self.floor_bytes.store(floor_bytes, Ordering::Relaxed);
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.least_bytes.max(self.floor_bytes.load(Ordering::Relaxed).saturating_mul(2))
    }

    /// Blocks.
    pub(crate) fn applies_to(&self, folder: &Path) -> io::Result<bool> {
        Ok(folder.metadata()?.dev() == self.data_dir.metadata()?.dev())
    }

    /// What the store may still write to `folder`. Blocks.
    pub(crate) fn room_in(&self, folder: &Path) -> io::Result<Room> {
        let space = rustix::fs::statvfs(folder)?;
        let (kept_bytes, kept_inodes) = if self.applies_to(folder)? {
            (self.bytes(), (space.f_files / INODES_DIVISOR).clamp(INODES_MIN, INODES_MAX))
        } else {
            (0, INODES_PER_WRITE)
        };

        // A file system without a fixed number of inodes reports none in all.
        if space.f_files > 0 && space.f_favail < kept_inodes {
            return Ok(Room::NoInodes);
        }
        Ok(Room::Bytes(space.f_bavail.saturating_mul(space.f_frsize).saturating_sub(kept_bytes)))
    }
}
