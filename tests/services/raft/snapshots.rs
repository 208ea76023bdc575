//! Tests of snapshots: creation by entry count, transfer to lagging members, and loading after a restart.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{fs, io};

use async_trait::async_trait;
use bytes::Bytes;
use slotkeeper_raft::replica::{STATE_FORMAT, seal};
use slotkeeper_raft::{Bootstrap, BoxedStream, PeerListener, StartError, TcpTransport, Transport};
use slotkeeper_raft_log::{
    DataDir, DiskStores, NewBody, OpenStores, RealDisk, Snapshot, SnapshotId, SnapshotStorage, SnapshotStore,
    StorageError, Stores,
};
use slotkeeper_state::codec::{self, Format};
use slotkeeper_state::{
    Command, JobId, LogicalTime, QueueName, Record, Revision, Round, SessionNumber, Step,
};
use slotkeeper_testkit::counts::by_tier;
use slotkeeper_testkit::wait::eventually;

use super::cluster::{Cluster, DEADLINE, Settings, record, session};

fn short_log() -> Settings {
    Settings { snapshot_interval_entries: 20, ..Settings::default() }
}

/// Three nodes, a follower that is down and that the log no longer reaches, and the leader.
async fn one_left_behind(settings: Settings) -> (Cluster, usize, usize) {
    let mut cluster = Cluster::of_three(settings).await;
    cluster.apply(session(1)).await;
    let follower = cluster.follower().await;
    cluster.kill(follower);
    let leader = cluster.leader().await;
    apply_until_purged(&cluster, leader, 20).await;
    (cluster, follower, leader)
}

/// Counts how often a snapshot is read, and how often a connection is refused.
#[derive(Debug, Clone, Default)]
struct Counting {
    reads: Arc<AtomicUsize>,
    refused: Arc<AtomicUsize>,
}

struct CountedSnapshots(Arc<dyn SnapshotStorage>, Counting);

impl Stores for Counting {
    fn open(&self, directory: &DataDir) -> Result<OpenStores, StorageError> {
        let (log, snapshots) = DiskStores::default().open(directory)?;
        Ok((log, Arc::new(CountedSnapshots(snapshots, self.clone()))))
    }
}

impl SnapshotStorage for CountedSnapshots {
    fn save(&self, id: SnapshotId, meta: &[u8], body: &NewBody<'_>) -> Result<u64, StorageError> {
        self.0.save(id, meta, body)
    }

    fn newest_id(&self) -> Result<Option<SnapshotId>, StorageError> {
        self.0.newest_id()
    }

    fn newest(&self, log_purged_through: Option<u64>) -> Result<Option<Snapshot>, StorageError> {
        self.1.reads.fetch_add(1, Ordering::Relaxed);
        self.0.newest(log_purged_through)
    }
}

#[async_trait]
impl Transport for Counting {
    async fn connect(&self, address: &str) -> io::Result<BoxedStream> {
        let connected = TcpTransport.connect(address).await;
        self.refused.fetch_add(usize::from(connected.is_err()), Ordering::Relaxed);
        connected
    }

    async fn listen(&self, address: &str) -> io::Result<Box<dyn PeerListener>> {
        TcpTransport.listen(address).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn who_is_down_and_needs_a_snapshot_does_not_have_it_read_again_and_again() {
    let counting = Counting::default();
    let settings =
        Settings { stores: Arc::new(counting.clone()), transport: Arc::new(counting.clone()), ..short_log() };
    let _left_behind = one_left_behind(settings).await;
    let count = |counter: &AtomicUsize| counter.load(Ordering::Relaxed);
    let (reads, refused) = (count(&counting.reads), count(&counting.refused));
    eventually("the leader has knocked often", async || count(&counting.refused) > refused + 60).await;
    let reads = count(&counting.reads) - reads;
    assert!(reads < 10, "the snapshot was read {reads} times for nothing");
}

/// Takes as long to save a snapshot in one directory, or to read one, as the test wants.
#[derive(Clone, Default)]
struct Slow(Arc<Mutex<Hold>>);

#[derive(Default)]
struct Hold {
    directory: Option<PathBuf>,
    is_for_reading: bool,
    has_begun: bool,
}

struct SlowSnapshots(Arc<dyn SnapshotStorage>, Slow, PathBuf);

impl Slow {
    fn hold(&self, directory: Option<PathBuf>) {
        self.0.lock().unwrap().directory = directory;
    }

    fn wait_while_held(&self, directory: &Path, reads: bool) {
        let began = Instant::now();
        while began.elapsed() < DEADLINE * 2 {
            let mut hold = self.0.lock().unwrap();
            if hold.directory.as_deref() != Some(directory) || hold.is_for_reading != reads {
                return;
            }
            hold.has_begun = true;
            drop(hold);
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

impl Stores for Slow {
    fn open(&self, directory: &DataDir) -> Result<OpenStores, StorageError> {
        let (log, snapshots) = DiskStores::default().open(directory)?;
        Ok((log, Arc::new(SlowSnapshots(snapshots, self.clone(), directory.path().to_owned()))))
    }
}

impl SnapshotStorage for SlowSnapshots {
    fn save(&self, id: SnapshotId, meta: &[u8], body: &NewBody<'_>) -> Result<u64, StorageError> {
        self.1.wait_while_held(&self.2, false);
        self.0.save(id, meta, body)
    }

    fn newest_id(&self) -> Result<Option<SnapshotId>, StorageError> {
        self.0.newest_id()
    }

    fn newest(&self, log_purged_through: Option<u64>) -> Result<Option<Snapshot>, StorageError> {
        self.1.wait_while_held(&self.2, true);
        self.0.newest(log_purged_through)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_are_acknowledged_while_the_leader_reads_a_snapshot_for_a_member() {
    let slow = Slow::default();
    let mut cluster = Cluster::of_three(Settings { stores: Arc::new(slow.clone()), ..short_log() }).await;
    cluster.apply(session(1)).await;
    let (follower, leader) = (cluster.follower().await, cluster.leader().await);
    slow.0.lock().unwrap().is_for_reading = true;
    slow.hold(Some(cluster.places[leader].path()));
    cluster.kill(follower);
    apply_until_purged(&cluster, leader, 20).await;
    cluster.restart(follower).await;
    eventually("the leader reads", async || slow.0.lock().unwrap().has_begun).await;
    cluster.apply(record(5_000)).await;
    slow.hold(None);
    cluster.agree().await;
    assert!(cluster.node(follower).consensus.received().snapshots > 0, "no snapshot was sent");
}

#[tokio::test(flavor = "multi_thread")]
async fn one_snapshot_is_enough_however_many_are_taken_until_it_has_arrived() {
    let slow = Slow::default();
    let settings = Settings { stores: Arc::new(slow.clone()), ..short_log() };
    let (mut cluster, follower, leader) = one_left_behind(settings).await;
    slow.hold(Some(cluster.places[follower].path()));
    cluster.restart(follower).await;
    eventually("a snapshot has arrived", async || slow.0.lock().unwrap().has_begun).await;
    // Some may have been refused before, while the node was starting.
    let snapshots = || cluster.node(follower).consensus.received().snapshots;
    let received = snapshots();
    let sent = cluster.node(leader).consensus.status().snapshot_index.unwrap();
    for at in 0..100 {
        cluster.apply(record(4_000 + at)).await;
    }
    let is_later = |index: Option<u64>| index.is_some_and(|index| index > sent + 60);
    cluster.status_when(leader, "others were taken", |status| is_later(status.snapshot_index)).await;
    slow.hold(None);
    cluster.agree().await;
    assert_eq!(snapshots(), received, "another one was needed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_the_log_no_longer_reaches_catches_up_by_a_snapshot() {
    let (mut cluster, follower, _) = one_left_behind(short_log()).await;
    cluster.restart(follower).await;
    cluster.apply(record(5_000)).await;
    cluster.agree().await;
    let node = cluster.node(follower);
    assert!(node.consensus.received().snapshots > 0, "no snapshot was sent");
    assert!(node.consensus.status().snapshot_index.is_some());
    // Normal replication resumes.
    cluster.apply(record(6_000)).await;
    cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_snapshots_are_damaged_writes_what_it_has_in_memory_anew_for_who_needs_it() {
    let (mut cluster, follower, leader) = one_left_behind(short_log()).await;
    // Right after a snapshot there is none under way that would take the place of the damaged ones.
    let behind = || {
        let status = cluster.node(leader).consensus.status();
        status.applied_index - status.snapshot_index.unwrap_or(0)
    };
    for at in 0..1_000 {
        if behind() < 10 {
            break;
        }
        cluster.apply(record(3_000 + at)).await;
    }
    let snapshots = cluster.places[leader].path().join("snapshots");
    let files = || fs::read_dir(&snapshots).unwrap().map(|file| file.unwrap().path());
    files().for_each(|file| fs::write(file, b"torn").unwrap());
    cluster.restart(follower).await;
    cluster.apply(record(5_000)).await;
    cluster.agree().await;
    assert!(cluster.node(follower).consensus.received().snapshots > 0, "no snapshot was sent");
    let is_damaged = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "damaged");
    assert_eq!(files().filter(is_damaged).count(), 2, "the damage was met");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_never_took_a_snapshot_starts_without_one() {
    let mut cluster = Cluster::found(1, Settings::default()).await;
    cluster.apply(session(1)).await;
    cluster.kill(0);
    cluster.restart(0).await;
    cluster.node(0).consensus.recovered().await.unwrap();
    cluster.leader().await;
    assert_eq!(fs::read_dir(cluster.places[0].path().join("snapshots")).unwrap().count(), 0);
}

/// Applies records until the node at `place` has purged its log beyond `index`, which takes two snapshots.
/// Returns the next revision.
async fn apply_until_purged(cluster: &Cluster, place: usize, index: u64) -> Revision {
    for at in 0..5_000 {
        let applied = cluster.apply(record(2_000 + at)).await;
        if cluster.node(place).consensus.status().purged_index.is_some_and(|purged| purged > index) {
            return applied.revision.next();
        }
    }
    panic!("the log is never purged");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_restarts_from_its_snapshot_and_the_log_behind_it() {
    let mut cluster = Cluster::found(1, short_log()).await;
    cluster.apply(session(1)).await;
    let next = apply_until_purged(&cluster, 0, 60).await;
    let hash = cluster.node(0).replica.state_hash();
    cluster.kill(0);
    cluster.restart(0).await;
    cluster.node(0).consensus.recovered().await.unwrap();
    assert_eq!(cluster.node(0).replica.state_hash(), hash);
    cluster.leader().await;
    cluster.node(0).consensus.read_barrier().await.unwrap();
    assert_eq!(cluster.node(0).replica.state_hash(), hash);
    assert_eq!(cluster.apply(record(90_000)).await.revision, next);
}

/// The file of the newest snapshot, by the last entry in its name.
fn newest_file(data_dir: &Path) -> PathBuf {
    let files = fs::read_dir(data_dir.join("snapshots")).unwrap().map(|entry| entry.unwrap().path());
    let last_entry = |path: &PathBuf| -> Option<u64> {
        path.file_name()?.to_str()?.strip_prefix("snap-")?.split('-').nth(1)?.parse().ok()
    };
    files.max_by_key(last_entry).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_newest_snapshot_is_damaged_starts_from_the_one_before_and_the_log() {
    let mut cluster = Cluster::found(1, short_log()).await;
    cluster.apply(session(1)).await;
    let next = apply_until_purged(&cluster, 0, 60).await;
    let hash = cluster.node(0).replica.state_hash();
    cluster.kill(0);
    drop(cluster.places[0].free_directory(Arc::new(RealDisk)).await);
    let newest = newest_file(&cluster.places[0].path());
    fs::write(&newest, b"torn").unwrap();
    cluster.restart(0).await;
    cluster.node(0).consensus.recovered().await.unwrap();
    assert_eq!(cluster.node(0).replica.state_hash(), hash);
    assert!(newest.with_extension("damaged").exists(), "what was damaged is kept for a report");
    assert_eq!(cluster.apply(record(90_000)).await.revision, next);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_newest_snapshot_is_of_a_later_release_says_so() {
    let mut cluster = Cluster::found(1, short_log()).await;
    cluster.apply(session(1)).await;
    apply_until_purged(&cluster, 0, 60).await;
    cluster.kill(0);
    let directory = cluster.places[0].free_directory(Arc::new(RealDisk)).await;
    let snapshots = SnapshotStore::open(&directory).unwrap();
    let newest = snapshots.newest(None).unwrap().unwrap();
    let later = Format { version: STATE_FORMAT.version + 1, ..STATE_FORMAT };
    let body = codec::seal(later, &"what only that release knows").unwrap();
    let id = SnapshotId { index: newest.id.index + 1, ..newest.id };
    snapshots.save(id, &newest.meta, &|writer| writer.write_all(&body)).unwrap();
    drop((snapshots, directory));
    let place = &cluster.places[0];
    let refused = place.start(place.listen().await, Bootstrap::Existing, &short_log()).await;
    let is_named = matches!(refused, Err(StartError::Storage(StorageError::OtherRelease { .. })));
    assert!(is_named, "{:?}", refused.err());
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshots_go_on_while_records_are_applied_on_every_node() {
    let cluster = Cluster::of_three(short_log()).await;
    cluster.apply(session(1)).await;
    for at in 0..200 {
        cluster.apply(record(2_000 + at)).await;
    }
    for place in 0..3 {
        cluster
            .status_when(place, "a snapshot is there", |s| s.snapshot_index.is_some_and(|i| i > 100))
            .await;
    }
    eventually("all logs are purged", async || {
        cluster.running().all(|node| node.consensus.status().purged_index.is_some_and(|purged| purged > 100))
    })
    .await;
    cluster.agree().await;
}

/// A round that puts a thousand jobs.
fn jobs(round: usize) -> Bytes {
    let commands = (0..1_000).map(|number| {
        Step::new(
            None,
            Command::PutJob {
                id: JobId::new(&format!("a-job-with-a-long-name-{:0>80}", round * 1_000 + number)).unwrap(),
                queue: QueueName::new("default").unwrap(),
                priority: 0,
                job_master_id: None,
                lease_ms: None,
                details: Default::default(),
                takeover: None,
            },
        )
    });
    let (session, at) = (SessionNumber(1), LogicalTime(2_000));
    seal(&Record::Round(Round { session, at, steps: commands.collect() }))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_of_many_pieces_arrives_whole() {
    let mut cluster = Cluster::of_three(short_log()).await;
    cluster.apply(session(1)).await;
    let follower = cluster.follower().await;
    cluster.kill(follower);
    let left_at = cluster.node(cluster.leader().await).consensus.status().last_log_index;
    let rounds = by_tier(13, 25);
    // Repeats jobs, so that the snapshot is smaller than the log that it replaces.
    for round in 0..4 * rounds {
        let applied = cluster.apply(jobs(round % rounds)).await;
        assert!(applied.outcomes.iter().all(|outcome| outcome.result.is_ok()));
    }
    let leader = cluster.leader().await;
    let body = cluster.node(leader).replica.snapshot().encode().unwrap();
    assert!(body.len() > by_tier(1, 2) << 20, "{} bytes fit into too few pieces", body.len());
    cluster.status_when(leader, "the log is purged", |status| status.purged_index > Some(left_at)).await;
    cluster.restart(follower).await;
    cluster.apply(record(5_000)).await;
    cluster.agree().await;
    assert!(cluster.node(follower).consensus.received().snapshots > 0, "no snapshot was sent");
    assert_eq!(cluster.node(follower).replica.read().jobs().len(), rounds * 1_000);
}
