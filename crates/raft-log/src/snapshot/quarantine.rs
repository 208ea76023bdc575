//! Quarantine for damaged snapshot files.
//!
//! A damaged file is renamed, so that it no longer counts as the newest snapshot but remains available for a
//! bug report. At most two are kept.

use std::path::{Path, PathBuf};

use super::{files_of, parse_name};
use crate::StorageError;
use crate::disk::Disk;
use crate::disk::sync_directory;

const EXTENSION: &str = "damaged";
const KEPT: usize = 2;

/// Renames a damaged snapshot, and removes the oldest damaged ones beyond `KEPT`.
pub(crate) fn set_aside(disk: &dyn Disk, path: &Path) -> Result<(), StorageError> {
    let directory = path.parent().expect("a snapshot is in a directory");
    let aside = path.with_extension(EXTENSION);
    disk.rename(path, &aside).map_err(|error| StorageError::io("rename", path, &error))?;
    for older in list(directory)?.into_iter().rev().skip(KEPT) {
        disk.remove_file(&older).map_err(|error| StorageError::io("remove", &older, &error))?;
    }
    sync_directory(disk, directory)
}

/// The quarantined files, oldest first.
pub(crate) fn list(directory: &Path) -> Result<Vec<PathBuf>, StorageError> {
    let mut files = files_of(directory)?;
    files.retain(|path| path.extension().is_some_and(|extension| extension == EXTENSION));
    files.sort_by_key(|path| parse_name(path.with_extension("")));
    Ok(files)
}
