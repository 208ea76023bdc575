//! Recovers the identity of a damaged data directory by a majority vote of its files.

use std::path::Path;

use super::identity::{self, Identity};
use super::owner::Owner;
use crate::log::wal::Wal;
use crate::log::wal::checkpoint;
use crate::log::wal::end_marker::EndMarker;

/// The identity that most files of a damaged directory name. It has no details if the identity file is lost.
pub(crate) fn identity_said_by_most(directory: &Path) -> Option<Identity> {
    let stored = identity::read_identity(directory).ok().flatten().map(|stored| stored.identity);
    let said = [
        EndMarker::owner_in(directory),
        Wal::owner_in(directory),
        checkpoint::remaining(directory).map(|(owner, _, _)| owner),
        stored.as_ref().map(Owner::of),
    ];
    let said: Vec<Owner> = said.into_iter().flatten().collect();
    // On a tie, the later one in the list wins.
    let owner = *said.iter().max_by_key(|owner| said.iter().filter(|other| other == owner).count())?;
    stored.filter(|identity| Owner::of(identity) == owner).or_else(|| {
        let Owner { cluster_id, node_id, incarnation } = owner;
        Some(Identity { cluster_id, node_id, incarnation, details: Vec::new() })
    })
}
