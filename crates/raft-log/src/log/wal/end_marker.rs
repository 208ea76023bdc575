//! End marker of the write-ahead log: a separate file that records how far the WAL was written.
//!
//! A lost tail of the WAL looks like unacknowledged frames torn by a power cut. The marker tells them apart.
//!
//! - It is synced once, at creation. After that it is written after each frame's sync and never synced, so it
//!   adds no latency.
//! - It never overstates the end. It is exact after a process crash, and up to 30 s stale after a power cut.
//! - Only damage can remove it, so a directory with a missing or foreign marker is refused.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use slotkeeper_state::codec::{self, CodecError};

use crate::data_dir::owner::Owner;
use crate::disk::Disk;
use crate::{Damage, StorageError, atomic_file, format};

/// The file never grows: a power cut could leave it longer than what was written into it.
const FILE_BYTES: usize = 128;

/// A place in the WAL.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct End {
    /// The counter of the checkpoint after which the frames were written.
    pub(crate) tip_counter: u64,
    /// How many were durable.
    pub(crate) frames: u64,
}

/// The open file.
#[derive(Debug)]
pub(crate) struct EndMarker {
    file: File,
    owner: Owner,
}

impl EndMarker {
    fn path_in(directory: &Path) -> PathBuf {
        directory.join("journal-end")
    }

    /// Creates the file, durable when this returns.
    pub(crate) fn create(
        directory: &Path,
        disk: &dyn Disk,
        owner: Owner,
        end: End,
    ) -> Result<(), StorageError> {
        atomic_file::replace(disk, &EndMarker::path_in(directory), &sealed(owner, end))
    }

    /// The file's owner, if that can be read.
    pub(crate) fn owner_in(directory: &Path) -> Option<Owner> {
        let content = atomic_file::read(&EndMarker::path_in(directory)).ok()??;
        decode(&content).ok()?.0
    }

    /// Opens the file and gives what it says.
    ///
    /// # Errors
    /// As [`EndMarker::read`].
    pub(crate) fn open(directory: &Path, disk: &dyn Disk, owner: Owner) -> Result<(Self, End), StorageError> {
        let path = EndMarker::path_in(directory);
        let end = EndMarker::read(directory, owner)?;
        if path.metadata().is_ok_and(|metadata| metadata.len() != FILE_BYTES as u64) {
            EndMarker::create(directory, disk, owner, end)?;
        }
        let file = OpenOptions::new()
            .write(true)
            .open(&path)
            .map_err(|error| StorageError::io("open", &path, &error))?;
        Ok((Self { file, owner }, end))
    }

    /// What the file says.
    ///
    /// # Errors
    /// [`StorageError::Quarantine`] if it is missing, another directory's, or can not be read: a lost end of
    /// the WAL would not be seen.
    pub(crate) fn read(directory: &Path, owner: Owner) -> Result<End, StorageError> {
        let path = EndMarker::path_in(directory);
        let refused = |found: String| {
            let detail = format!("{} {found}, so the end of the journal is unknown", path.display());
            StorageError::quarantine(Damage::JournalDamaged, detail)
        };
        let content = atomic_file::read(&path)?.ok_or_else(|| refused("is missing".to_owned()))?;
        let (found, end) = decode(&content).map_err(|error| match error {
            CodecError::NewerVersion { .. } => {
                StorageError::OtherRelease { path: path.clone(), reason: error.to_string() }
            }
            error => refused(format!("can not be read ({error})")),
        })?;
        owner.check(&path, found.unwrap_or(owner))?;
        Ok(end)
    }

    /// Says that the WAL is durable up to here.
    pub(crate) fn note(&self, end: End) {
        // A failed write leaves the earlier end, which is safe.
        let _ = self.file.write_at(&sealed(self.owner, end), 0);
    }
}

fn sealed(owner: Owner, end: End) -> Vec<u8> {
    let mut sealed =
        codec::seal(format::JOURNAL_END, &(owner, end)).expect("an end has only plain fields").to_vec();
    assert!(sealed.len() <= FILE_BYTES, "an end takes at most 76 bytes and its envelope");
    sealed.resize(FILE_BYTES, 0);
    sealed
}

/// Version 1 does not say whose it is.
fn decode(content: &[u8]) -> Result<(Option<Owner>, End), CodecError> {
    // The envelope is followed by zeros, or by the rest of an earlier, longer one.
    let length = codec::sealed_bytes(content).unwrap_or(usize::MAX).min(content.len());
    match codec::open_known(format::JOURNAL_END, &content[..length])? {
        (1, body) => Ok((None, codec::decode(body, body.len())?)),
        (_, body) => codec::decode(body, body.len()).map(|(owner, end)| (Some(owner), end)),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use uuid::Uuid;

    use super::*;
    use crate::{Identity, RealDisk};

    fn owner(node_id: u64) -> Owner {
        let (cluster_id, incarnation) = (Uuid::from_u128(1), Uuid::from_u128(3));
        Owner::of(&Identity { cluster_id, node_id, incarnation, details: Vec::new() })
    }

    #[test]
    fn what_was_noted_last_is_said_and_a_missing_or_damaged_file_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let path = EndMarker::path_in(directory.path());
        let opened = || EndMarker::open(directory.path(), &RealDisk, owner(2));
        let damage = || opened().unwrap_err().damage().cloned();
        assert_eq!(damage(), Some(Damage::JournalDamaged));
        let first = End::default();
        EndMarker::create(directory.path(), &RealDisk, owner(2), first).unwrap();
        let (file, said) = opened().unwrap();
        assert_eq!(said, first);
        // The second is shorter than the first.
        for end in [End { tip_counter: 900_000, frames: 300 }, End { tip_counter: 7, frames: 1 }] {
            file.note(end);
            assert_eq!(opened().unwrap().1, end);
        }
        let content = fs::read(&path).unwrap();
        let mut flipped = content.clone();
        flipped[codec::ENVELOPE_BYTES] ^= 1;
        for harmed in [&flipped[..], &content[..9], &[]] {
            fs::write(&path, harmed).unwrap();
            assert_eq!(damage(), Some(Damage::JournalDamaged));
        }
    }

    #[test]
    fn that_of_another_directory_is_refused_and_one_without_an_owner_gets_one() {
        let directory = tempfile::tempdir().unwrap();
        let path = EndMarker::path_in(directory.path());
        let end = End { tip_counter: 7, frames: 3 };
        fs::write(&path, codec::seal(codec::Format { version: 1, ..format::JOURNAL_END }, &end).unwrap())
            .unwrap();
        assert_eq!(EndMarker::owner_in(directory.path()), None);
        let (file, said) = EndMarker::open(directory.path(), &RealDisk, owner(2)).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().len(), FILE_BYTES as u64);
        assert_eq!(said, end);
        file.note(end);
        assert_eq!(EndMarker::owner_in(directory.path()), Some(owner(2)));
        assert_eq!(fs::metadata(&path).unwrap().len(), FILE_BYTES as u64);
        let refused = EndMarker::open(directory.path(), &RealDisk, owner(9)).unwrap_err();
        assert_eq!(refused.damage(), Some(&Damage::ForeignFile));
    }

    #[test]
    fn the_layout_does_not_change() {
        let id = |last| [&[16][..], &[0; 15], &[last]].concat();
        let golden = [id(1), vec![2], id(3), vec![7, 3]].concat();
        let sealed = sealed(owner(2), End { tip_counter: 7, frames: 3 });
        let (encoded, rest) = sealed[codec::ENVELOPE_BYTES..].split_at(golden.len());
        assert_eq!(encoded, golden);
        assert!(rest.iter().all(|byte| *byte == 0));
    }
}
