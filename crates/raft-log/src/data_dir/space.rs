//! Free disk space, and the floor below which the node refuses writes.
//!
//! sled cannot reopen on a full disk, so the node must stop writing early. The default floor is the larger of
//! 512 MiB and four times the size of the data. Below it, the directory does not open and the leader refuses
//! proposals.

use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::StorageError;
use crate::disk::{Disk, INODES_MIN};
use crate::log::sled::pre_open_backup;

const SMALLEST_FLOOR_BYTES: u64 = 512 << 20;
/// The results of a job take at least five inodes, so these free twice `INODES_MIN`.
const JOBS_TO_REMOVE: usize = 7;

/// What the free space allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpaceState {
    /// More than twice the floor is free.
    Ok,
    /// Less than twice the floor is free: tell the operator.
    Low,
    /// Less than the floor is free: take no new writes.
    Full,
}

/// The figures behind a [`SpaceState`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// Bytes free for this process.
    pub free_bytes: u64,
    /// Bytes that must stay free.
    pub floor_bytes: u64,
    /// Bytes that the data directory takes.
    pub data_bytes: u64,
}

impl Space {
    pub(crate) fn measure(
        disk: &dyn Disk,
        directory: &Path,
        floor_bytes: Option<u64>,
    ) -> Result<Space, StorageError> {
        let free_bytes = disk
            .free_bytes(directory)
            .map_err(|error| StorageError::io("measure free space", directory, &error))?;
        let left_bytes = pre_open_backup::left_bytes(&directory.join("log"));
        let (free_bytes, data_bytes) =
            (free_bytes.saturating_add(left_bytes), data_bytes(directory).saturating_sub(left_bytes));
        let floor_bytes =
            floor_bytes.unwrap_or_else(|| SMALLEST_FLOOR_BYTES.max(data_bytes.saturating_mul(4)));
        Ok(Space { free_bytes, floor_bytes, data_bytes })
    }

    /// The verdict on these figures.
    pub fn state(&self) -> SpaceState {
        if self.free_bytes < self.floor_bytes {
            SpaceState::Full
        } else if self.free_bytes < self.floor_bytes.saturating_mul(2) {
            SpaceState::Low
        } else {
            SpaceState::Ok
        }
    }
}

/// Names the results of the oldest jobs, which are the same on all servers.
pub(super) fn out_of_inodes(directory: &Path) -> StorageError {
    let entries =
        fs::read_dir(directory.join(super::STORE_FOLDER).join("jobs")).into_iter().flatten().flatten();
    let mut jobs: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    jobs.sort_by_cached_key(|path| (creation_of(path), path.clone()));

    let mut message = format!(
        "the disk has fewer than {INODES_MIN} free inodes (see `df -i`); enlarge it, or delete other files on it"
    );
    if !jobs.is_empty() {
        message += ", or move these logs and results of the oldest jobs to another disk, and delete old jobs \
                    once the cluster runs:";
        message.extend(jobs.iter().take(JOBS_TO_REMOVE).map(|path| format!(" {}", path.display())));
    }
    StorageError::io("creating files", directory, &io::Error::new(io::ErrorKind::StorageFull, message))
}

/// The name of a job's folder is `JOB@CREATED-TOKEN`.
fn creation_of(folder: &Path) -> Option<u64> {
    folder.to_str()?.rsplit_once('@')?.1.split_once('-')?.0.parse().ok()
}

/// Sizes of all files below a directory. Files come and go while this runs, so what cannot be read counts as
/// empty.
fn data_bytes(directory: &Path) -> u64 {
    let Ok(files) = fs::read_dir(directory) else { return 0 };
    files
        .flatten()
        .filter(|file| file.file_name() != super::STORE_FOLDER)
        .map(|file| match file.metadata() {
            Ok(metadata) if metadata.is_dir() => data_bytes(&file.path()),
            Ok(metadata) => metadata.len(),
            Err(_) => 0,
        })
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_follows_the_floor() {
        let space = |free_bytes| Space { free_bytes, floor_bytes: 100, data_bytes: 0 }.state();
        assert_eq!(space(99), SpaceState::Full);
        assert_eq!(space(100), SpaceState::Low);
        assert_eq!(space(199), SpaceState::Low);
        assert_eq!(space(200), SpaceState::Ok);
    }

    #[test]
    fn the_floor_grows_with_the_data() {
        let directory = tempfile::tempdir().unwrap();
        let nested = directory.path().join("nested");
        fs::create_dir(&nested).unwrap();
        fs::File::create(nested.join("file")).unwrap().set_len(200 << 20).unwrap();
        let space = Space::measure(&crate::RealDisk, directory.path(), None).unwrap();
        assert_eq!((space.data_bytes, space.floor_bytes), (200 << 20, 800 << 20));
        let space = Space::measure(&crate::RealDisk, directory.path(), Some(1)).unwrap();
        assert_eq!(space.floor_bytes, 1);
    }

    #[test]
    fn a_copy_that_a_killed_start_has_left_keeps_no_server_from_starting() {
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("log");
        fs::create_dir(&log).unwrap();
        let measure = || Space::measure(&crate::RealDisk, directory.path(), None).unwrap();
        for (name, data_bytes) in [("db", 200 << 20), ("db.kept", 200 << 20), ("db.original", 200 << 20)] {
            fs::File::create(log.join(name)).unwrap().set_len(200 << 20).unwrap();
            assert_eq!((measure().data_bytes, measure().floor_bytes), (data_bytes, 800 << 20), "{name}");
        }
    }
}
