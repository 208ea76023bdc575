//! Tests that a disk failure stops its node while the others continue.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use slotkeeper_raft::{Bootstrap, ProposeError, Role, StopReason};
use slotkeeper_raft_log::{
    DataDir, Disk, DiskStores, NewBody, OpenStores, RealDisk, Snapshot, SnapshotId, SnapshotStorage,
    StorageError, Stores,
};
use slotkeeper_server::exit::{self, ServerError};
use slotkeeper_testkit::wait::{eventually, until_some};

use super::cluster::{Cluster, Place, Settings, record, session};

/// What a slow disk takes for a sync of the journal, which is all that a vote waits for.
const SLOW_SYNC: Duration = Duration::from_millis(50);

/// A disk that refuses to sync, or takes its time for it, from the moment it is told to.
#[derive(Debug, Clone, Default)]
pub struct FailingDisk {
    fails: Arc<AtomicBool>,
    is_slow: Arc<AtomicBool>,
    /// Makes opening the log fail, while other files work.
    takes_no_log: bool,
}

impl FailingDisk {
    pub fn that_takes_no_log() -> Self {
        Self { takes_no_log: true, ..Self::default() }
    }

    pub fn set_slow(&self, is_slow: bool) {
        self.is_slow.store(is_slow, Ordering::SeqCst);
    }
}

impl Disk for FailingDisk {
    fn write_at(&self, file: &File, path: &Path, offset: u64, bytes: &[u8]) -> io::Result<()> {
        RealDisk.write_at(file, path, offset, bytes)
    }

    fn sync_data(&self, file: &File, path: &Path) -> io::Result<()> {
        if self.fails.load(Ordering::SeqCst) || self.takes_no_log && path.ends_with("log/db") {
            return Err(io::Error::other("injected"));
        }
        if self.is_slow.load(Ordering::SeqCst) && path.ends_with("journal") {
            thread::sleep(SLOW_SYNC);
        }
        RealDisk.sync_data(file, path)
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        RealDisk.sync_directory(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealDisk.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        RealDisk.remove_file(path)
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        RealDisk.free_bytes(path)
    }
}

/// A cluster of three in which the disk of one place can fail.
async fn with_failing_disk_at(leads: bool) -> (Cluster, usize, FailingDisk) {
    let mut cluster = Cluster::of_three(Settings::default()).await;
    cluster.apply(session(1)).await;
    let place = if leads { cluster.leader().await } else { cluster.follower().await };
    let disk = FailingDisk::default();
    cluster.kill(place);
    let settings = Settings { disk: Arc::new(disk.clone()), ..Settings::default() };
    cluster.nodes[place] = Some(cluster.places[place].restart(&settings).await);
    cluster.apply(record(2_000)).await;
    cluster.agree().await;
    if leads {
        let id = cluster.node(place).id();
        while cluster.leader().await != place {
            let leader = cluster.leader().await;
            // It may need a moment to be heard; the loop asks again.
            let _ = cluster.node(leader).consensus.transfer_leadership(Some(id)).await;
        }
    }
    (cluster, place, disk)
}

async fn check_that_the_node_stops_and_the_others_go_on(leads: bool) {
    let (mut cluster, place, disk) = with_failing_disk_at(leads).await;
    let acknowledged = cluster.apply(record(3_000)).await.revision;
    disk.fails.store(true, Ordering::SeqCst);
    let failing = cluster.nodes[place].take().unwrap();
    // On a busy machine, this node may have become leader. A leader writes only on a proposal, so send one;
    // its outcome does not matter. A node with a failed disk cannot win a later election.
    until_some("it has used its disk, or does not lead", async || {
        match failing.consensus.propose(record(4_000)).await {
            Err(ProposeError::NoQuorum) => None,
            _ => Some(()),
        }
    })
    .await;
    cluster.apply(record(5_000)).await;
    let reason = failing.consensus.stopped().await;
    assert!(matches!(reason, StopReason::Storage(_)), "{reason}");
    eventually("it leads no more", async || failing.consensus.status().role == Role::Stopped).await;
    assert!(failing.consensus.propose(record(6_000)).await.is_err());
    assert!(cluster.apply(record(7_000)).await.revision > acknowledged);
    cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_whose_disk_fails_stops_and_the_others_go_on() {
    check_that_the_node_stops_and_the_others_go_on(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_disk_fails_stops_and_the_others_go_on() {
    check_that_the_node_stops_and_the_others_go_on(true).await;
}

/// Stores whose snapshots can be read when they are opened, and never again.
struct ReadableOnce;

struct SnapshotsReadOnce {
    snapshots: Arc<dyn SnapshotStorage>,
    are_read: AtomicBool,
}

impl Stores for ReadableOnce {
    fn open(&self, directory: &DataDir) -> Result<OpenStores, StorageError> {
        let (log, snapshots) = DiskStores::default().open(directory)?;
        Ok((log, Arc::new(SnapshotsReadOnce { snapshots, are_read: AtomicBool::default() })))
    }
}

impl SnapshotStorage for SnapshotsReadOnce {
    fn save(&self, id: SnapshotId, meta: &[u8], body: &NewBody<'_>) -> Result<u64, StorageError> {
        self.snapshots.save(id, meta, body)
    }

    fn newest_id(&self) -> Result<Option<SnapshotId>, StorageError> {
        self.snapshots.newest_id()
    }

    fn newest(&self, log_purged_through: Option<u64>) -> Result<Option<Snapshot>, StorageError> {
        if self.are_read.swap(true, Ordering::SeqCst) {
            let (path, message) = ("snapshots".into(), "injected".to_owned());
            return Err(StorageError::Io { operation: "read", path, kind: io::ErrorKind::Other, message });
        }
        self.snapshots.newest(log_purged_through)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_whose_disk_fails_while_the_engine_starts_ends_with_the_status_of_a_bad_disk() {
    let (place, listener) = Place::new().await;
    let settings = Settings { stores: Arc::new(ReadableOnce), ..Settings::default() };
    let founding = Bootstrap::InitialCluster(vec![place.peer_addr.clone()]);
    let refused = place.start(listener, founding, &settings).await;
    let error = refused.err().expect("the engine reads the snapshots");
    assert_eq!(ServerError::from(error).exit_status(), exit::STORAGE);
}
