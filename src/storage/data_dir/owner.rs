//! Ownership check: detects a file that was copied in from another data directory.
//!
//! The identity, the checkpoint, the write-ahead log, its end marker and the log each name their owner. A
//! foreign file disagrees with the others.

use std::fmt;
use std::path::Path;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::identity::{self, Identity};
use crate::storage::log::wal::Wal;
use crate::storage::log::wal::checkpoint;
use crate::storage::log::wal::end_marker::EndMarker;
use crate::storage::{Damage, StorageError};

/// A directory's cluster, node and life; the same for as long as it exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Owner {
    cluster_id: Uuid,
    node_id: u64,
    incarnation: Uuid,
}

impl fmt::Display for Owner {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Owner { cluster_id, node_id, incarnation } = self;
        write!(formatter, "node {node_id} of cluster {cluster_id}, incarnation {incarnation}")
    }
}

impl Owner {
    pub(crate) fn of(identity: &Identity) -> Owner {
        let Identity { cluster_id, node_id, incarnation, .. } = *identity;
        Owner { cluster_id, node_id, incarnation }
    }

    /// Whether both are directories of one cluster.
    pub(crate) fn is_of_cluster_of(self, other: Owner) -> bool {
        self.cluster_id == other.cluster_id
    }

    /// Refuses a file that names another directory than this one, in which it is.
    pub(crate) fn check(self, path: &Path, found: Owner) -> Result<(), StorageError> {
        if found == self {
            return Ok(());
        }
        let detail = format!("{} names {found}; the directory is that of {self}", path.display());
        Err(StorageError::quarantine(Damage::ForeignFile, detail))
    }
}

/// The identity of a damaged directory, as most of its files say; without its details where its own file is lost.
pub(crate) fn identity_said_by_most(directory: &Path) -> Option<Identity> {
    let stored = identity::read_identity(directory).ok().flatten().map(|stored| stored.identity);
    let said = [
        EndMarker::owner_in(directory),
        Wal::owner_in(directory),
        checkpoint::remaining(directory).map(|(owner, _, _)| owner),
        stored.as_ref().map(Owner::of),
    ];
    let said: Vec<Owner> = said.into_iter().flatten().collect();
    // Of two that are named as often the later one counts.
    let owner = *said.iter().max_by_key(|owner| said.iter().filter(|other| other == owner).count())?;
    stored.filter(|identity| Owner::of(identity) == owner).or_else(|| {
        let Owner { cluster_id, node_id, incarnation } = owner;
        Some(Identity { cluster_id, node_id, incarnation, details: Vec::new() })
    })
}
