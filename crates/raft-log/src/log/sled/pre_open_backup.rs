//! Backup of sled's file, taken before sled opens it.
//!
//! sled treats everything after the first corruption in its newest segment as a torn write and zeroes it on
//! opening. The backup is kept until the log is verified. If data is missing the backup is restored, so that
//! `log/salvage.rs` can read the intact entries after the corruption.
//!
//! A kill during startup loses nothing:
//! - The backup gets its final name only when it is complete and durable.
//! - The next start restores it first.
//! - It is deleted before any new write.
//! - Without space for a backup, sled is not opened.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::StorageError;
use crate::disk::Disk;
use crate::disk::sync_directory;

/// A copy of the file. Dropped, it stays for the next start.
pub(crate) struct PreOpenBackup {
    file: PathBuf,
    copy: PathBuf,
    disk: Arc<dyn Disk>,
}

impl PreOpenBackup {
    /// Backs up sled's file; `None` if it does not exist. First restores a backup left by a killed start.
    ///
    /// # Errors
    /// [`StorageError::Io`], also if there is no room for a second one.
    pub(crate) fn keep(file: PathBuf, disk: Arc<dyn Disk>) -> Result<Option<PreOpenBackup>, StorageError> {
        let original = PreOpenBackup { copy: copy_of(&file), file, disk };
        if original.copy.exists() {
            original.put_back()?;
        }
        let beside = original.file.with_extension("original");
        match original.copy_by_way_of(&beside) {
            Ok(()) => Ok(Some(original)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => {
                // Half a copy takes room that others may need. Where it can not be removed, the next start
                // writes over it.
                let _ = fs::remove_file(&beside);
                Err(StorageError::io("copy", &original.file, &error))
            }
        }
    }

    fn copy_by_way_of(&self, beside: &Path) -> io::Result<()> {
        fs::copy(&self.file, beside)?;
        self.disk.sync_data(&fs::File::open(beside)?, beside)?;
        self.disk.rename(beside, &self.copy)?;
        self.disk.sync_directory(folder_of(&self.file))
    }

    /// Gives sled's file its former content, durably. sled must not be used any more.
    pub(crate) fn put_back(&self) -> Result<(), StorageError> {
        let renamed = self.disk.rename(&self.copy, &self.file);
        renamed.map_err(|error| StorageError::io("rename", &self.copy, &error))?;
        sync_directory(self.disk.as_ref(), folder_of(&self.file))
    }

    /// Removes the copy, durably: nothing is missing, and what is written from now on is not in it.
    pub(crate) fn discard(self) -> Result<(), StorageError> {
        self.remove(&self.copy)?;
        sync_directory(self.disk.as_ref(), folder_of(&self.file))
    }

    fn remove(&self, path: &Path) -> Result<(), StorageError> {
        self.disk.remove_file(path).map_err(|error| StorageError::io("remove", path, &error))
    }
}

fn copy_of(file: &Path) -> PathBuf {
    file.with_extension("kept")
}

/// Bytes of the backups left by a killed start. The next start replaces or removes them.
pub(crate) fn left_bytes(log_directory: &Path) -> u64 {
    let copies = ["db.kept", "db.original"].map(|name| fs::metadata(log_directory.join(name)));
    copies.into_iter().flatten().map(|file| file.len()).sum()
}

/// Where the content of sled's file is: in the copy, if a start was killed that had one.
pub(crate) fn whole_or_copy(file: &Path) -> PathBuf {
    let copy = copy_of(file);
    if copy.exists() { copy } else { file.to_owned() }
}

fn folder_of(file: &Path) -> &Path {
    file.parent().expect("the engine's file is in a folder")
}
