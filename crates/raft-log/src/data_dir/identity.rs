//! The identity and incarnation files of a data directory.
//!
//! - The incarnation is generated on first use and never changes, so a wiped and refilled directory differs
//!   from the original.
//! - The identity is written when the node joins a cluster. It contains the incarnation and replaces its
//!   file.
//! - Both files are checksummed and replaced atomically.
//! - Each save increments the identity's revision. The checkpoint repeats it, which exposes a stale file.
//!
//! `data_dir/mod.rs` and `log/mod.rs` decide what a mismatch means.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use slotkeeper_state::codec::{self, CodecError};
use uuid::Uuid;

use crate::disk::Disk;
use crate::{Damage, StorageError, atomic_file, format};

/// The owner of a data directory. Only `details` may change once it is saved.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The cluster; a restored cluster has a new one.
    pub cluster_id: Uuid,
    /// The node's id in consensus; never used again for another directory.
    pub node_id: u64,
    /// The directory's random id, see [`crate::DataDir::incarnation`].
    pub incarnation: Uuid,
    /// Bytes of the caller, opaque to storage.
    pub details: Vec<u8>,
}

/// An identity as it is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredIdentity {
    pub(crate) identity: Identity,
    /// Counts the saved identities of the directory, from 1.
    pub(crate) revision: u64,
}

pub(crate) fn identity_path(directory: &Path) -> PathBuf {
    directory.join("identity")
}

fn incarnation_path(directory: &Path) -> PathBuf {
    directory.join("incarnation")
}

pub(crate) fn read_identity(directory: &Path) -> Result<Option<StoredIdentity>, StorageError> {
    let path = identity_path(directory);
    let Some(content) = atomic_file::read(&path)? else { return Ok(None) };
    codec::open(format::IDENTITY, &content).map(Some).map_err(|error| unreadable(&path, error))
}

/// Durable when this returns. The incarnation file has served its purpose and goes.
pub(crate) fn write_identity(
    disk: &dyn Disk,
    directory: &Path,
    identity: &StoredIdentity,
) -> Result<(), StorageError> {
    let sealed = codec::seal(format::IDENTITY, identity)
        .map_err(|error| StorageError::refused(format!("the identity cannot be stored: {error}")))?;
    atomic_file::replace(disk, &identity_path(directory), &sealed)?;
    let path = incarnation_path(directory);
    match disk.remove_file(&path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(StorageError::io("remove", &path, &error))
        }
        _ => Ok(()),
    }
}

pub(crate) fn read_incarnation(directory: &Path) -> Result<Option<Uuid>, StorageError> {
    let path = incarnation_path(directory);
    let Some(content) = atomic_file::read(&path)? else { return Ok(None) };
    codec::open(format::INCARNATION, &content).map(Some).map_err(|error| unreadable(&path, error))
}

pub(crate) fn write_incarnation(
    disk: &dyn Disk,
    directory: &Path,
    incarnation: Uuid,
) -> Result<(), StorageError> {
    let sealed = codec::seal(format::INCARNATION, &incarnation).expect("an id always has an encoded form");
    atomic_file::replace(disk, &incarnation_path(directory), &sealed)
}

fn unreadable(path: &Path, error: CodecError) -> StorageError {
    match error {
        CodecError::NewerVersion { .. } | CodecError::OlderVersion { .. } => {
            StorageError::OtherRelease { path: path.to_owned(), reason: error.to_string() }
        }
        error => StorageError::quarantine(Damage::IdentityDamaged, format!("{}: {error}", path.display())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_layout_of_the_identity_does_not_change() {
        let identity = Identity {
            cluster_id: Uuid::from_u128(1),
            node_id: 300,
            incarnation: Uuid::from_u128(2),
            details: vec![9],
        };
        let stored = StoredIdentity { identity, revision: 4 };
        let id = |last| [&[16][..], &[0; 15], &[last]].concat();
        let golden = [id(1), vec![251, 44, 1], id(2), vec![1, 9, 4]].concat();
        assert_eq!(codec::encode(&stored).unwrap(), golden);
    }
}
