//! Atomic replacement of small, checksummed files.
//!
//! The new content is written to a temporary file, synced and renamed over the old one; then the directory is
//! synced. A reader sees the old or the new content, never a mixture, even after a power cut. The two syncs
//! make this too slow for frequent writes.

use std::fs;
use std::io::{ErrorKind, Write};
use std::path::Path;

use crate::StorageError;
use crate::disk::{Disk, private_file};

/// Replaces the file at `path` by one that holds `content`, durable when this returns.
pub(crate) fn replace(disk: &dyn Disk, path: &Path, content: &[u8]) -> Result<(), StorageError> {
    let directory = path.parent().expect("a file of the data directory has a parent");
    let beside = path.with_extension("tmp");
    let mut file = private_file()
        .create(true)
        .truncate(true)
        .open(&beside)
        .map_err(|error| StorageError::io("create", &beside, &error))?;
    file.write_all(content).map_err(|error| StorageError::io("write", &beside, &error))?;
    disk.sync_data(&file, &beside).map_err(|error| StorageError::io("sync", &beside, &error))?;
    disk.rename(&beside, path).map_err(|error| StorageError::io("rename", path, &error))?;
    disk.sync_directory(directory).map_err(|error| StorageError::io("sync", directory, &error))
}

/// The content of a file, or nothing if there is no such file.
pub fn read(path: &Path) -> Result<Option<Vec<u8>>, StorageError> {
    match fs::read(path) {
        Ok(content) => Ok(Some(content)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(StorageError::io("read", path, &error)),
    }
}
