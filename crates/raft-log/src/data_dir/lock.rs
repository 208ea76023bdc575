//! Exclusive file lock on a data directory.
//!
//! Dropping the value releases the lock, even if a child process inherited the descriptor. The lock file is
//! never replaced, because a running server recognises its directory by that file.

use std::fs::{File, OpenOptions, TryLockError};
use std::path::{Path, PathBuf};

use slotkeeper_base::logging;

use crate::StorageError;

/// A directory's lock. Released on drop, also when opening fails.
pub struct Lock {
    pub(crate) file: File,
    path: PathBuf,
}

impl Drop for Lock {
    fn drop(&mut self) {
        // Closing is not enough: a forked child holds a copy of the descriptor until it calls `exec`.
        if let Err(error) = self.file.unlock() {
            logging::warn!(%error, path = %self.path.display(), "the lock of the data directory was not released");
        }
    }
}

pub fn lock_path(directory: &Path) -> PathBuf {
    directory.join("lock")
}

/// Takes the lock.
///
/// # Errors
/// [`StorageError::Locked`] if another process has it, [`StorageError::Io`].
pub fn lock(directory: &Path) -> Result<Lock, StorageError> {
    let path = lock_path(directory);
    let file = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .open(&path)
        .map_err(|error| StorageError::io("open", &path, &error))?;
    match file.try_lock() {
        Ok(()) => Ok(Lock { file, path }),
        Err(TryLockError::WouldBlock) => Err(StorageError::Locked { path }),
        Err(TryLockError::Error(error)) => Err(StorageError::io("lock", &path, &error)),
    }
}
