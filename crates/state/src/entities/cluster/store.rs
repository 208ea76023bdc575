//! Which store is the cluster's own.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{LogicalTime, State};

/// The longest path that Linux takes.
const LOCATION_BYTES_MAX: usize = 4_096;

/// What the cluster knows of its store. Append only.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClusterStore {
    /// It has none, or has not recorded it yet after an upgrade.
    #[default]
    Unrecorded,
    /// It is new, and its leader is about to choose one.
    Undecided,
    Recorded {
        record: Arc<StoreRecord>,
        /// If a job that was created from this time on is not in the state, it has been deleted. An older one
        /// may only be missing from the backup that the cluster was restored from.
        knows_jobs_since: LogicalTime,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreRecord {
    /// The store's marker file repeats it.
    pub id: Uuid,
    pub place: StorePlace,
    /// The secret in the ids of private folders.
    pub salt: [u8; 32],
}

/// Append only.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StorePlace {
    /// In every server's data directory.
    Replicated,
    /// The absolute path of a folder, or `s3://BUCKET/PREFIX`.
    Shared(String),
}

/// As in the option `store`.
impl fmt::Display for StorePlace {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Replicated => "replicated",
            Self::Shared(location) => location,
        })
    }
}

impl StoreRecord {
    pub(crate) fn is_valid(&self) -> bool {
        match &self.place {
            StorePlace::Replicated => true,
            StorePlace::Shared(location) => (1..=LOCATION_BYTES_MAX).contains(&location.len()),
        }
    }
}

impl ClusterStore {
    pub fn record(&self) -> Option<&Arc<StoreRecord>> {
        match self {
            Self::Recorded { record, .. } => Some(record),
            Self::Unrecorded | Self::Undecided => None,
        }
    }
}

impl State {
    pub fn store(&self) -> &ClusterStore {
        &self.store
    }
}
