//! Fault injection point for the file operations that determine durability.
//!
//! Through `Disk`, tests record the order of these operations, fail one or delay one, while sled stays real.
//! It is not a file system abstraction: reads, and writes that one of these operations later makes durable,
//! use `std::fs` directly.

use std::fmt::Debug;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, FileExt, OpenOptionsExt as _};
use std::path::Path;

use crate::StorageError;

/// Operations that make bytes durable. `path` names the file for recording; it is not opened again.
pub trait Disk: Debug + Send + Sync + 'static {
    /// Writes `bytes` at `offset` of an open file.
    fn write_at(&self, file: &File, path: &Path, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Makes the content of an open file durable.
    fn sync_data(&self, file: &File, path: &Path) -> io::Result<()>;
    /// Makes the entries of a directory durable.
    fn sync_directory(&self, path: &Path) -> io::Result<()>;
    /// Gives a file another name in the same directory, replacing what has that name.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file.
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    /// Bytes that this process may still write to the file system of `path`; none if it lacks inodes.
    fn free_bytes(&self, path: &Path) -> io::Result<u64>;
}

/// The disk of the operating system.
#[derive(Debug, Clone, Copy, Default)]
pub struct RealDisk;

impl Disk for RealDisk {
    fn write_at(&self, file: &File, _path: &Path, offset: u64, bytes: &[u8]) -> io::Result<()> {
        file.write_all_at(bytes, offset)
    }

    fn sync_data(&self, file: &File, _path: &Path) -> io::Result<()> {
        file.sync_data()
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        File::open(path)?.sync_all()
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        if lacks_inodes(path) {
            return Ok(0);
        }
        let file_system = rustix::fs::statvfs(path)?;
        Ok(file_system.f_bavail.saturating_mul(file_system.f_frsize))
    }
}

/// Snapshots and the log create a few files at a time.
pub(crate) const INODES_MIN: u64 = 16;

/// A file system without a fixed number of inodes reports none in all.
pub(crate) fn lacks_inodes(path: &Path) -> bool {
    rustix::fs::statvfs(path).is_ok_and(|found| found.f_files > 0 && found.f_favail < INODES_MIN)
}

/// Options to write a file that, if it is new, only this user can read.
pub(crate) fn private_file() -> fs::OpenOptions {
    let mut options = fs::OpenOptions::new();
    options.write(true).mode(0o600);
    options
}

/// Creates a directory for this user alone, and those above it. Makes each new name durable in its parent.
pub fn create_durably(disk: &dyn Disk, path: &Path) -> Result<(), StorageError> {
    create_with_mode(disk, path, 0o700)
}

fn create_with_mode(disk: &dyn Disk, path: &Path, mode: u32) -> Result<(), StorageError> {
    if path.is_dir() {
        return Ok(());
    }
    let parent = path.parent();
    if let Some(parent) = parent {
        create_with_mode(disk, parent, 0o777)?;
    }
    match fs::DirBuilder::new().mode(mode).create(path) {
        Err(error) if !path.is_dir() => return Err(StorageError::io("create", path, &error)),
        _ => {}
    }
    parent.map_or(Ok(()), |parent| sync_directory(disk, parent))
}

pub(crate) fn sync_directory(disk: &dyn Disk, path: &Path) -> Result<(), StorageError> {
    disk.sync_directory(path).map_err(|error| StorageError::io("sync", path, &error))
}
