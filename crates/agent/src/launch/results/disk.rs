//! The free space of the work directory's disk, and whether that directory can take new work.

use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use indicatif::HumanBytes;

/// By default, `min_free_disk` is the disk's size divided by this, and at most `DEFAULT_BYTES_MAX`.
const RESERVE_DIVISOR: u64 = 20;
const DEFAULT_BYTES_MAX: u64 = 1 << 30;
/// The same fraction of the inodes stays free, up to this number. Small files exhaust inodes before space.
const INODES_MAX: u64 = 10_000;

pub(super) struct Disk {
    work_dir: PathBuf,
    min_free_bytes: Option<u64>,
    /// Whether the retention has nothing left to remove.
    is_exhausted: AtomicBool,
    /// The size of the results that the retention keeps.
    kept_bytes: AtomicU64,
}

/// Free bytes and inodes, and their minimums.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Room {
    bytes: u64,
    bytes_min: u64,
    inodes: u64,
    inodes_min: u64,
}

impl Room {
    pub(super) fn lacking_bytes(self) -> u64 {
        self.bytes_min.saturating_sub(self.bytes)
    }

    pub(super) fn is_short(self) -> bool {
        self.lacking_bytes() > 0 || self.lacks_inodes()
    }

    pub(super) fn lacks_inodes(self) -> bool {
        self.inodes < self.inodes_min
    }
}

impl Disk {
    pub(super) fn new(work_dir: PathBuf, min_free_bytes: Option<u64>) -> Self {
        Self { work_dir, min_free_bytes, is_exhausted: AtomicBool::new(false), kept_bytes: AtomicU64::new(0) }
    }

    pub(super) fn set_kept_bytes(&self, bytes: u64) {
        self.kept_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(super) fn kept_bytes(&self) -> u64 {
        self.kept_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn set_exhausted(&self, is_exhausted: bool) {
        self.is_exhausted.store(is_exhausted, Ordering::Relaxed);
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.is_exhausted.load(Ordering::Relaxed)
    }

    /// Measures the disk. A disk that does not report its size counts as having enough room.
    pub(super) fn room(&self) -> Room {
        let stats = rustix::fs::statvfs(&self.work_dir).ok().filter(|stats| stats.f_blocks > 0);
        let Some(stats) = stats else { return Room::default() };

        let size = stats.f_blocks.saturating_mul(stats.f_frsize);
        let bytes_min = self.min_free_bytes.unwrap_or(DEFAULT_BYTES_MAX.min(size / RESERVE_DIVISOR));
        Room {
            bytes: stats.f_bavail.saturating_mul(stats.f_frsize),
            bytes_min,
            inodes: stats.f_favail,
            inodes_min: if bytes_min == 0 { 0 } else { INODES_MAX.min(stats.f_files / RESERVE_DIVISOR) },
        }
    }

    /// The reason why the work directory cannot take new work, if any.
    pub(super) fn unfit_cause(&self) -> Option<String> {
        let path = self.work_dir.display();
        let room = self.room();
        let is_short = room.is_short();
        if is_short && self.is_exhausted() {
            let shortage = if room.lacks_inodes() {
                format!("only {} free inodes", room.inodes)
            } else {
                let wanted = HumanBytes(room.bytes_min);
                format!("{} of free space, less than `min_free_disk` ({wanted})", HumanBytes(room.bytes))
            };
            return Some(format!(
                "the disk of `{path}` has {shortage}, and no old results are left to remove"
            ));
        }

        match self.probe().err()? {
            // The next start creates a deleted work directory again.
            error if error.kind() == io::ErrorKind::NotFound => None,
            // The retention is about to make room.
            error if is_short && error.kind() == io::ErrorKind::StorageFull => None,
            error => Some(format!("the work directory `{path}` cannot be written: {error}")),
        }
    }

    fn probe(&self) -> io::Result<()> {
        let path = self.work_dir.join("probe");
        let written = fs::write(&path, "1");
        written.and(fs::remove_file(path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_disk_is_unfit_only_when_nothing_is_left_to_remove() {
        let dir = tempfile::tempdir().unwrap();
        let disk = Disk::new(dir.path().to_owned(), Some(u64::MAX));
        assert_eq!(disk.unfit_cause(), None);
        disk.set_exhausted(true);
        assert!(disk.unfit_cause().unwrap().contains("less than `min_free_disk`"));
    }

    #[test]
    fn a_directory_that_takes_no_file_is_unfit() {
        let dir = tempfile::tempdir().unwrap();
        let cause = |name: &str| Disk::new(dir.path().join(name), Some(0)).unfit_cause();
        fs::write(dir.path().join("file"), "").unwrap();
        assert_eq!((cause(""), cause("deleted")), (None, None));
        assert!(cause("file").unwrap().contains("cannot be written"));
    }
}
