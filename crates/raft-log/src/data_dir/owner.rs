//! Ownership check: detects a file that was copied in from another data directory.
//!
//! The identity, the checkpoint, the write-ahead log, its end marker and the log each name their owner. A
//! foreign file disagrees with the others.

use std::fmt;
use std::path::Path;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::identity::Identity;
use crate::{Damage, StorageError};

/// A directory's cluster, node and incarnation, which never change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Owner {
    pub(super) cluster_id: Uuid,
    pub(super) node_id: u64,
    pub(super) incarnation: Uuid,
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
