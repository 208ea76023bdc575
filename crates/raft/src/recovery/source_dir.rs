//! Recovery source: a surviving data directory, read offline.
//!
//! It gets the same checks as at server startup and keeps all its data. If it fails them, its intact entries
//! are salvaged and the reason is reported.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use slotkeeper_state::codec;
use uuid::Uuid;

use super::log_merge::{LogSource, MergedLog, Place};
use super::plan::RandomSource;
use crate::adapter::entry_codec::from_stored;
use crate::errors::RecoveryError;
use crate::identity::{JoinPhase, phase_of};
use crate::replica::{Replica, ReplicaError};
use crate::types::{EntryPayload, LogId, Payload, SnapshotMeta, StoredMembership, Vote};
use slotkeeper_raft_log::{
    Damage, DataDir, DataDirOptions, LogOptions, LogStore, Salvage, Snapshot, SnapshotId, SnapshotStore,
    StorageError,
};

/// A surviving data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoverySource {
    /// The directory's path.
    pub path: PathBuf,
    /// Its node.
    pub node_id: u64,
    /// Term and index of its last log entry.
    pub last_log: (u64, u64),
    /// The last entry that it knew to be committed, as far as it had written that down.
    pub committed_index: u64,
    /// The reason, if any, that a server cannot start on the directory.
    pub damage: Option<String>,
    /// Whether its node may have acknowledged more than it has.
    pub may_lack_its_end: bool,
}

/// An opened source directory.
pub(crate) struct Opened {
    pub(crate) directory: DataDir,
    pub(crate) survivor: RecoverySource,
    pub(crate) cluster_id: Uuid,
    /// The term of its vote; 0 if the vote is lost.
    pub(crate) vote_term: u64,
    /// Whether its node was found to have applied other records than its cluster.
    pub(crate) differs: bool,
    /// The restore epoch of the last recovery that superseded its cluster.
    pub(crate) successor_epoch: Option<u64>,
    remains: Salvage,
    snapshots: SnapshotStore,
    snapshot_ids: BTreeSet<SnapshotId>,
}

impl Opened {
    /// Ignores this directory's snapshots, but keeps its log.
    pub(crate) fn forget_snapshots(&mut self) {
        self.snapshot_ids.clear();
    }
}

impl LogSource for Opened {
    fn name(&self) -> String {
        self.survivor.path.display().to_string()
    }

    fn remains(&self) -> &Salvage {
        &self.remains
    }

    fn snapshots(&self) -> Vec<Place> {
        self.snapshot_ids.iter().map(|id| (id.term, id.index)).collect()
    }

    fn snapshot(&self, (term, index): Place) -> Result<Option<Snapshot>, StorageError> {
        let id = SnapshotId { index, term };
        if self.snapshot_ids.contains(&id) { self.snapshots.read(id) } else { Ok(None) }
    }
}

/// The result of replaying the merged log.
pub(crate) struct Outcome {
    pub(crate) replica: Replica,
    pub(crate) membership: StoredMembership,
}

pub(crate) fn in_directory(path: &Path) -> impl Fn(StorageError) -> RecoveryError + '_ {
    |error| RecoveryError::Directory { path: path.to_owned(), error }
}

pub(crate) fn fresh_id(fresh: &RandomSource) -> Uuid {
    let (high, low) = (fresh(), fresh());
    uuid::Builder::from_random_bytes(Uuid::from_u64_pair(high, low).into_bytes()).into_uuid()
}

/// Opening checks all that a starting server checks. A directory that does not exist must not be created
/// here.
pub fn open(path: &Path, fresh: &RandomSource) -> Result<Opened, RecoveryError> {
    if !path.is_dir() {
        return Err(RecoveryError::NoMember(path.to_owned()));
    }
    let mut options = DataDirOptions::new({
        let fresh = Arc::clone(fresh);
        move || fresh_id(&fresh)
    });
    options.free_space_floor_bytes = Some(0);
    let whole = DataDir::open(path, options.clone()).and_then(|directory| {
        directory
            .identity()
            .map(|_| LogStore::open(&directory, LogOptions::default()).map(|log| (directory, log)))
            .transpose()
    });
    match whole {
        Ok(Some((directory, log))) => with_log(&directory, &log).map_err(in_directory(path)),
        Ok(None) => Err(RecoveryError::NoMember(path.to_owned())),
        Err(error) if error.damage().is_some() => {
            let directory = DataDir::open_damaged(path, options).map_err(in_directory(path))?;
            let remains = Salvage::read(&directory).map_err(in_directory(path))?;
            opened(&directory, remains, error.damage().map(Damage::to_string)).map_err(in_directory(path))
        }
        Err(error) => Err(in_directory(path)(error)),
    }
}

fn with_log(directory: &DataDir, log: &LogStore) -> Result<Opened, StorageError> {
    let vote: Option<Vote> = log.vote().and_then(|bytes| codec::decode(&bytes, bytes.len()).ok());
    let vote_term = vote.map_or(0, |vote| vote.leader_id.term);
    let purged = log.bounds().purged.map(|(index, _, _)| index);
    let damage = match SnapshotStore::open(directory)?.newest(purged) {
        Err(error) if error.damage() == Some(&Damage::SnapshotLost) => Some(Damage::SnapshotLost.to_string()),
        snapshot => snapshot.map(|_| None)?,
    };
    Ok(Opened { vote_term, ..opened(directory, Salvage::of(directory, log)?, damage)? })
}

fn opened(directory: &DataDir, mut remains: Salvage, damage: Option<String>) -> Result<Opened, StorageError> {
    let identity = directory.identity().expect("the caller has looked whose directory it is");
    let snapshots = SnapshotStore::open(directory)?;
    let snapshot_ids: BTreeSet<SnapshotId> = snapshots.own()?.into_iter().collect();
    // A received snapshot may be ahead of the log, which is purged only after the snapshot is stored.
    let of_snapshots = snapshot_ids.iter().map(|id| (id.index, id.term));
    remains.last = remains.last.into_iter().chain(of_snapshots).max_by_key(|(index, term)| (*term, *index));
    let committed: Option<LogId> =
        remains.committed.as_ref().and_then(|bytes| codec::decode(bytes, bytes.len()).ok()).flatten();
    let phase = match phase_of(&identity) {
        // The phase is unknown if the identity file was lost.
        Err(_) if damage.is_some() => JoinPhase::Member,
        phase => phase?,
    };
    let successor_epoch = directory.successor_epoch()?;
    let survivor = RecoverySource {
        path: directory.path().to_owned(),
        node_id: identity.node_id,
        last_log: remains.last.map_or((0, 0), |(index, term)| (term, index)),
        committed_index: committed.map_or(0, |id| id.index),
        damage: damage.or_else(|| why_retired(phase, successor_epoch)),
        may_lack_its_end: phase == JoinPhase::Outdated || remains.may_lack_its_end,
    };
    let (directory, cluster_id) = (directory.clone(), identity.cluster_id);
    let (vote_term, differs) = (0, phase == JoinPhase::Differing);
    Ok(Opened {
        directory,
        survivor,
        cluster_id,
        vote_term,
        differs,
        successor_epoch,
        remains,
        snapshots,
        snapshot_ids,
    })
}

/// Why no server starts on a directory of which nothing is damaged.
fn why_retired(phase: JoinPhase, successor_epoch: Option<u64>) -> Option<String> {
    match (phase, successor_epoch) {
        (JoinPhase::Outdated, _) => Some("it is an older copy".to_owned()),
        (JoinPhase::Differing, _) => Some("it has applied other records than its cluster".to_owned()),
        (JoinPhase::Founding | JoinPhase::Joining | JoinPhase::Member, epoch) => epoch
            .map(|epoch| format!("a new cluster was begun in place of its own, in restore epoch {epoch}")),
    }
}

/// Snapshot and log, applied to the end.
pub fn replay(log: MergedLog) -> Result<Outcome, RecoveryError> {
    let unreadable = |reason: String| RecoveryError::Log { reason };
    let replica = Replica::new();
    let mut membership = StoredMembership::default();
    if let Some(snapshot) = log.snapshot {
        let meta: SnapshotMeta = codec::decode(&snapshot.meta, snapshot.meta.len())
            .map_err(|error| unreadable(error.to_string()))?;
        replica.install(&snapshot.body).map_err(|error| unreadable(error.to_string()))?;
        membership = meta.last_membership;
    }
    for stored in log.entries {
        let entry = from_stored(stored).map_err(|error| unreadable(error.to_string()))?;
        match entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Normal(Payload(record)) => {
                replica.apply(&record).map_err(|error: ReplicaError| unreadable(error.to_string()))?;
            }
            EntryPayload::Membership(found) => {
                membership = StoredMembership::new(Some(entry.log_id), found);
            }
        }
    }
    Ok(Outcome { replica, membership })
}

#[cfg(test)]
impl RecoverySource {
    /// One to whose directory nothing has happened.
    pub(crate) fn whole(node_id: u64) -> Self {
        Self {
            path: PathBuf::new(),
            node_id,
            last_log: (2, 9),
            committed_index: 0,
            damage: None,
            may_lack_its_end: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::recovery::log_merge::join;
    use crate::recovery::plan::RecoveryPlan;
    use crate::recovery::recover;
    use crate::recovery::target_dir::durably;
    use slotkeeper_raft_log::{Identity, LogEntry};

    /// A member's directory whose identity has unreadable details.
    fn directory(home: &Path) -> DataDir {
        let directory = DataDir::open(home, DataDirOptions::new(Uuid::new_v4)).unwrap();
        let (cluster_id, incarnation) = (Uuid::new_v4(), directory.incarnation());
        let details = b"nobody's".to_vec();
        directory.save_identity(&Identity { cluster_id, node_id: 1, incarnation, details }).unwrap();
        directory
    }

    #[test]
    fn a_snapshot_that_reaches_further_than_the_log_is_its_end() {
        let home = tempfile::tempdir().unwrap();
        let directory = directory(home.path());
        let log = LogStore::open(&directory, LogOptions::default()).unwrap();
        let entry = LogEntry { index: 0, term: 2, payload: Bytes::new() };
        durably(|done| log.append(vec![entry], done)).unwrap();
        let snapshots = SnapshotStore::open(&directory).unwrap();
        snapshots
            .save(SnapshotId { index: 100, term: 3 }, b"meta", &|writer| writer.write_all(b"body"))
            .unwrap();
        let remains = Salvage::of(&directory, &log).unwrap();
        assert_eq!(remains.last, Some((0, 2)));
        let found = super::opened(&directory, remains, Some("damaged".to_owned())).unwrap();
        assert_eq!(found.survivor.last_log, (3, 100));
        assert_eq!(join(&[found]).unwrap().last, (3, 100));
    }

    #[test]
    fn a_snapshot_of_another_cluster_is_no_end_of_this_log() {
        let (home, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (own, foreign) = (directory(home.path()), directory(other.path()));
        let write = |directory: &DataDir, index| {
            let store = SnapshotStore::open(directory).unwrap();
            let id = SnapshotId { index, term: 3 };
            store.save(id, b"meta", &|writer| writer.write_all(b"body")).unwrap().path
        };
        write(&own, 10);
        let from = write(&foreign, 100);
        std::fs::copy(&from, own.path().join("snapshots").join(from.file_name().unwrap())).unwrap();
        let log = LogStore::open(&own, LogOptions::default()).unwrap();
        let remains = Salvage::of(&own, &log).unwrap();
        let found = super::opened(&own, remains, Some("damaged".to_owned())).unwrap();
        assert_eq!(found.survivor.last_log, (3, 10));
        assert_eq!(join(&[found]).unwrap().last, (3, 10));
    }

    /// One whose log goes on from a snapshot that is not there.
    fn without_its_snapshot() -> tempfile::TempDir {
        let home = tempfile::tempdir().unwrap();
        let log = LogStore::open(&directory(home.path()), LogOptions::default()).unwrap();
        durably(|done| log.purge_through(5, 1, Bytes::new(), done)).unwrap();
        log.shutdown();
        home
    }

    fn opened(home: &Path) -> Result<RecoverySource, RecoveryError> {
        let fresh: RandomSource = Arc::new(|| 7);
        open(home, &fresh).map(|opened| opened.survivor)
    }

    #[test]
    fn a_whole_directory_that_can_not_say_whether_it_is_an_older_copy_is_refused() {
        let home = tempfile::tempdir().unwrap();
        drop(directory(home.path()));
        let refused = opened(home.path()).unwrap_err();
        assert!(refused.to_string().contains("the identity can not be read"), "{refused}");
    }

    #[test]
    fn no_server_starts_where_the_snapshot_is_lost_that_the_log_goes_on_from() {
        let home = without_its_snapshot();
        let damage = opened(home.path()).unwrap().damage;
        assert_eq!(damage, Some(Damage::SnapshotLost.to_string()));
    }

    #[test]
    fn a_directory_with_one_file_of_another_server_is_read_without_it() {
        for name in ["identity", "tip", "journal", "journal-end"] {
            let (home, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
            let cluster_id = directory(home.path()).identity().unwrap().cluster_id;
            drop(directory(other.path()));
            std::fs::copy(other.path().join(name), home.path().join(name)).unwrap();
            let fresh: RandomSource = Arc::new(|| 7);
            let opened = open(home.path(), &fresh).unwrap();
            assert_eq!(opened.cluster_id, cluster_id, "{name}");
            assert_eq!(opened.survivor.damage, Some(Damage::ForeignFile.to_string()), "{name}");
        }
    }

    #[test]
    fn where_nothing_of_the_state_is_left_a_recovery_says_so() {
        let home = without_its_snapshot();
        let strict = RecoveryPlan::strict(&[home.path()], home.path().join("new"));
        let plan = RecoveryPlan { although_quorum: true, although_incomplete: true, ..strict };
        let fresh: RandomSource = Arc::new(|| 7);
        let refused = recover(&plan, &fresh, &|_| None).unwrap_err();
        assert!(refused.to_string().contains("has a whole snapshot"), "{refused}");
    }
}
