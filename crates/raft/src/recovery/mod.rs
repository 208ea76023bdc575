//! Offline disaster recovery of a cluster that has lost a majority of its disks.
//!
//! - The longest surviving log is used, including entries that may never have been acknowledged.
//! - Its damaged entries are filled in from the other logs (`log_merge`).
//! - The new directory (`target_dir`) has a new cluster id and one voter. `new_data_dir` puts it in place.
//! - The source directories (`source_dir`) keep their data, but no server starts on them again.
//! - The report does not claim to know what was lost.
//!
//! Unless overridden, `preflight` refuses if a quorum survives, if the log may lack the last acknowledged
//! entries, or if a new cluster was already recovered from these logs.

pub(crate) mod log_merge;
pub(crate) mod new_data_dir;
pub mod plan;
pub(crate) mod preflight;
pub mod restore;
pub(crate) mod source_dir;
pub(crate) mod target_dir;

use std::collections::BTreeMap;
use std::path::PathBuf;

use uuid::Uuid;

use self::log_merge::{MergedLog, join};
use self::plan::{RandomSource, RecoveryPlan};
use self::preflight::{Probe, check_end, check_quorum, check_silence, check_succession};
use self::source_dir::{Opened, RecoverySource, in_directory, open, replay};
use self::target_dir::write;
use crate::errors::RecoveryError;
use crate::types::StoredMembership;
use slotkeeper_raft_log::DataDir;

/// The report of a recovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovery {
    /// The surviving directories. The first has the most up-to-date log.
    pub survivors: Vec<RecoverySource>,
    /// Directories that were named and hold no data.
    pub empty: Vec<PathBuf>,
    /// The voters of the former cluster, by id, with their API addresses.
    pub voters: BTreeMap<u64, String>,
    /// The former cluster.
    pub former_cluster_id: Uuid,
    /// The restore epoch of the last earlier recovery from these logs, if any. That cluster's writes are
    /// lost.
    pub dropped_epoch: Option<u64>,
    /// Whether the state has tokens.
    pub has_tokens: bool,
    /// The new one.
    pub cluster_id: Uuid,
    /// How often the cluster was restored or recovered, this time included: the upper bits of new fencing
    /// tokens.
    pub restore_epoch: u64,
    /// The last entry that was taken.
    pub last_log_index: u64,
    /// The last fencing token of the former cluster that is known.
    pub last_fencing_token: u64,
    /// The last revision of the former cluster that is known.
    pub last_revision: u64,
    /// When it was written, by the former leader's clock, in milliseconds since the Unix epoch.
    pub last_written_at_ms: u64,
}

/// Makes the directory of a new cluster out of what is left. Blocks.
///
/// # Errors
/// [`RecoveryError`]; the new directory must not be used then.
pub fn recover(
    plan: &RecoveryPlan,
    fresh: &RandomSource,
    probe: Probe<'_>,
) -> Result<Recovery, RecoveryError> {
    let (mut opened, empty) = open_all(plan, fresh)?;
    let former_cluster_id = one_cluster(&opened)?;
    let dropped_epoch = check_succession(plan, &opened)?;
    opened.sort_by_key(|opened| std::cmp::Reverse(witness(&opened.survivor)));
    let log = one_log(&opened)?;
    let (last_log, gap) = (log.last, log.gap);
    let outcome = replay(log)?;
    let voters = voters_of(&outcome.membership);
    let vote_term = opened.iter().map(|opened| opened.vote_term).max().unwrap_or(0).max(last_log.0);
    let (directories, survivors): (Vec<DataDir>, Vec<RecoverySource>) =
        opened.into_iter().map(|opened| (opened.directory, opened.survivor)).unzip();
    let silence = check_silence(&voters, former_cluster_id, probe);
    // Never advise starting an old majority beside the cluster that superseded it.
    if dropped_epoch.is_none() && !matches!(silence, Err(RecoveryError::OtherAnswers { .. })) {
        check_quorum(plan, &survivors, &voters)?;
    }
    check_end(plan, &survivors, gap)?;
    silence?;
    let former = {
        let state = outcome.replica.read();
        (state.counters().fencing_token.0, state.revision().0, state.now().0)
    };
    let recovered = outcome.replica.recovered(fresh(), dropped_epoch.unwrap_or(0), plan.begun_at)?;
    let (cluster_id, restore_epoch) = {
        let state = recovered.read();
        (state.cluster().expect("a recovered state has a cluster").0, state.restore_epoch())
    };
    write(plan, &recovered, (cluster_id, last_log, vote_term), fresh)?;
    for left in &directories {
        left.note_successor(restore_epoch).map_err(in_directory(left.path()))?;
    }
    let (last_fencing_token, last_revision, last_written_at_ms) = former;
    Ok(Recovery {
        survivors,
        empty,
        voters,
        former_cluster_id,
        dropped_epoch,
        has_tokens: !recovered.read().tokens().all().is_empty(),
        cluster_id,
        restore_epoch,
        last_log_index: last_log.1,
        last_fencing_token,
        last_revision,
        last_written_at_ms,
    })
}

/// Opens the source directories. Lists empty ones separately; a server that never joined leaves one.
fn open_all(plan: &RecoveryPlan, fresh: &RandomSource) -> Result<(Vec<Opened>, Vec<PathBuf>), RecoveryError> {
    let (mut opened, mut empty) = (Vec::new(), Vec::new());
    for path in &plan.from {
        match open(path, fresh) {
            Err(RecoveryError::NoMember(path)) if path.is_dir() => empty.push(path),
            result => opened.push(result?),
        }
    }
    // Trust a diverged node's snapshots only if all given directories are marked as diverged.
    if opened.iter().any(|opened| !opened.differs) {
        opened.iter_mut().filter(|opened| opened.differs).for_each(Opened::forget_snapshots);
    }
    match empty.first() {
        Some(path) if opened.is_empty() => Err(RecoveryError::NoMember(path.clone())),
        _ => Ok((opened, empty)),
    }
}

/// The cluster that all of them are of.
fn one_cluster(opened: &[Opened]) -> Result<Uuid, RecoveryError> {
    let first = opened.first().map(|first| first.cluster_id).unwrap_or_default();
    match opened.iter().find(|opened| opened.cluster_id != first) {
        Some(Opened { survivor, cluster_id, .. }) => {
            let (path, found) = (survivor.path.clone(), *cluster_id);
            Err(RecoveryError::OtherCluster { path, found, first })
        }
        None => Ok(first),
    }
}

/// Merges the logs. Fails if damage has left nothing usable.
fn one_log(opened: &[Opened]) -> Result<MergedLog, RecoveryError> {
    let log = join(opened).map_err(|error| RecoveryError::Log { reason: error.to_string() })?;
    if log.gap.is_some() && log.snapshot.is_none() && log.entries.is_empty() {
        let reason =
            "no directory that was named has a whole snapshot, or the log from its first entry on".to_owned();
        return Err(RecoveryError::Log { reason });
    }
    Ok(log)
}

/// Ranks a directory: by the end of its log, then intact before damaged.
fn witness(survivor: &RecoverySource) -> impl Ord + use<> {
    (survivor.last_log, !survivor.may_lack_its_end, survivor.damage.is_none(), survivor.node_id)
}

fn voters_of(membership: &StoredMembership) -> BTreeMap<u64, String> {
    let address = |id: u64| {
        let node = membership.membership().get_node(&id);
        node.map(|node| node.api_addr.clone()).unwrap_or_default()
    };
    membership.voter_ids().map(|id| (id, address(id))).collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use bytes::Bytes;
    use slotkeeper_state::LogicalTime;
    use slotkeeper_state::{ClusterId, Record, SessionStart};

    use super::target_dir::durably;
    use super::*;
    use crate::adapter::entry_codec::to_stored;
    use crate::adapter::state_machine::{meta_bytes, snapshot_id};
    use crate::identity::LocalNode;
    use crate::replica::{Replica, seal};
    use crate::rpc::messages::Adoption;
    use crate::types::{Entry, EntryPayload, Payload, SnapshotMeta, log_id};
    use slotkeeper_raft_log::{DataDirOptions, LogOptions, LogStore, SnapshotStore};

    fn begun(plan: &RecoveryPlan) -> Result<Recovery, RecoveryError> {
        let fresh: RandomSource = Arc::new(|| 7);
        recover(plan, &fresh, &|_| None)
    }

    fn recovered(from: &[&Path], into: PathBuf) -> Recovery {
        begun(&RecoveryPlan::strict(from, into)).unwrap()
    }

    fn begin(at: u64) -> Bytes {
        let cluster = ClusterId(Uuid::from_u128(9 << 64));
        seal(&Record::Begin(SessionStart { cluster, node_id: 1, at: LogicalTime(at) }))
    }

    /// A member's directory, whose log has one entry of this time.
    fn member(home: &Path, node_id: u64, at: u64) -> LocalNode {
        let mut options = DataDirOptions::new(Uuid::new_v4);
        options.free_space_floor_bytes = Some(0);
        let directory = DataDir::open(home, options).unwrap();
        let address = || format!("127.0.0.1:{node_id}");
        let local = LocalNode::new(directory, address(), address(), None).unwrap();
        let (cluster_id, members) = (Uuid::from_u128(1), BTreeMap::new());
        local.adopt(&Adoption { cluster_id, node_id, members, is_founding: false }).unwrap().unwrap();
        let log = LogStore::open(local.directory(), LogOptions::default()).unwrap();
        let entry = Entry { log_id: log_id(1, 0), payload: EntryPayload::Normal(Payload(begin(at))) };
        durably(|done| log.append(vec![to_stored(&entry)], done)).unwrap();
        log.shutdown();
        local
    }

    #[test]
    fn the_state_of_a_replica_that_differs_is_taken_only_where_no_other_is_named() {
        let home = tempfile::tempdir().unwrap();
        let (whole, odd) = (home.path().join("whole"), home.path().join("odd"));
        drop(member(&whole, 1, 1_000));
        let local = member(&odd, 2, 1_000);
        let replica = Replica::new();
        replica.apply(&begin(9_000)).unwrap();
        let last_log_id = Some(log_id(1, 0));
        let meta = meta_bytes(&SnapshotMeta { last_log_id, last_membership: StoredMembership::default() });
        let (view, snapshots) = (replica.snapshot(), SnapshotStore::open(local.directory()).unwrap());
        snapshots.save(snapshot_id(last_log_id), &meta, &|writer| view.write_to(writer, &|| ())).unwrap();
        local.note_differing().unwrap();
        drop((snapshots, local));
        let both = recovered(&[&whole, &odd], home.path().join("of-both"));
        assert_eq!((both.last_written_at_ms, both.dropped_epoch), (1_000, None));
        let alone = RecoveryPlan::strict(&[&odd], home.path().join("of-the-odd-one"));
        let alone = begun(&RecoveryPlan { although_recovered: true, ..alone }).unwrap();
        assert_eq!((alone.last_written_at_ms, alone.dropped_epoch), (9_000, Some(1)));
    }

    #[test]
    fn logs_in_whose_place_a_new_cluster_was_begun_are_taken_again_only_by_who_says_so() {
        let home = tempfile::tempdir().unwrap();
        let (first, second) = (home.path().join("first"), home.path().join("second"));
        drop((member(&first, 1, 1_000), member(&second, 2, 1_000)));
        recovered(&[&first], home.path().join("new"));
        let again = RecoveryPlan::strict(&[&second, &first], home.path().join("newer"));
        let refused = begun(&again).unwrap_err();
        assert!(matches!(&refused, RecoveryError::Succeeded { path, restore_epoch: 1 } if *path == first));
        assert!(!again.into.exists());
        let taken = begun(&RecoveryPlan { although_recovered: true, ..again }).unwrap();
        assert_eq!((taken.restore_epoch, taken.dropped_epoch), (2, Some(1)));
    }

    #[test]
    fn of_two_whose_logs_end_alike_the_whole_one_is_the_better_witness() {
        let whole = RecoverySource::whole(1);
        let damaged = RecoverySource { damage: Some("its tip".to_owned()), ..RecoverySource::whole(2) };
        let longer = RecoverySource { last_log: (2, 10), may_lack_its_end: true, ..damaged.clone() };
        assert!(witness(&whole) > witness(&damaged));
        assert!(witness(&longer) > witness(&whole));
    }
}
