//! Superseded marker: the file `succeeded`, which says that a recovery replaced this directory's cluster.
//!
//! It is written by a recovery from this directory, or by a server that learns of a recovery from another
//! one.
//!
//! - In a recovery from this directory, the marker is durable before the new cluster can exist.
//! - It stores the new restore epoch, so a second recovery from the directory reissues no ids or tokens.
//! - The crate `raft` refuses to start a server on a marked directory.

use std::path::PathBuf;

use slotkeeper_state::codec;

use crate::{DataDir, StorageError, atomic_file, format};

/// An operator may remove this file if the new cluster is known never to have served.
const FILE_NAME: &str = "succeeded";

impl DataDir {
    fn succession_path(&self) -> PathBuf {
        self.path().join(FILE_NAME)
    }

    /// The restore epoch of the last recovery that superseded this directory's cluster, if any.
    ///
    /// # Errors
    /// [`StorageError::Io`], [`StorageError::Refused`] for a mark that can not be read.
    pub fn successor_epoch(&self) -> Result<Option<u64>, StorageError> {
        let path = self.succession_path();
        let Some(content) = atomic_file::read(&path)? else { return Ok(None) };
        let epoch = codec::open(format::SUCCESSION, &content);
        epoch.map(Some).map_err(|error| StorageError::refused(format!("{}: {error}", path.display())))
    }

    /// Notes that a new cluster takes the place of this directory's own; durable when this returns.
    pub fn note_successor(&self, restore_epoch: u64) -> Result<(), StorageError> {
        let sealed =
            codec::seal(format::SUCCESSION, &restore_epoch).expect("a number always has an encoded form");
        atomic_file::replace(self.disk().as_ref(), &self.succession_path(), &sealed)
    }
}
