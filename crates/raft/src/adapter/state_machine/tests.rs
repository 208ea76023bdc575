//! Tests of which snapshot a member is sent, where it is written, and how a corrupt one is handled.

use std::path::Path;
use std::sync::OnceLock;
use std::thread;

use uuid::Uuid;

use super::*;
use slotkeeper_raft_log::{DataDir, DataDirOptions, Identity, SnapshotStore, StorageError};

fn store(home: &Path) -> SnapshotStore {
    let directory = DataDir::open(home, DataDirOptions::new(Uuid::new_v4)).unwrap();
    let (cluster_id, incarnation) = (Uuid::new_v4(), directory.incarnation());
    directory.save_identity(&Identity { cluster_id, node_id: 1, incarnation, details: Vec::new() }).unwrap();
    SnapshotStore::open(&directory).unwrap()
}

fn damage(store: &SnapshotStore, newest: usize) {
    for (_, path) in store.list().unwrap().iter().take(newest) {
        std::fs::write(path, b"torn").unwrap();
    }
}

/// What a member is sent, at the second try where the first one finds damage.
async fn sent(machine: &mut StateMachine) -> Option<LogId> {
    for _ in 0..2 {
        let Snapshot { meta, snapshot } = machine.get_current_snapshot().await.unwrap().unwrap();
        if snapshot.read(&meta).await.is_ok() {
            return meta.last_log_id;
        }
    }
    panic!("none can be read");
}

#[tokio::test]
async fn a_snapshot_is_not_sent_under_the_description_of_the_one_before() {
    let home = tempfile::tempdir().unwrap();
    let mut machine = StateMachine::new(Replica::new(), Arc::new(store(home.path())));
    let mut built = Vec::new();
    for index in [10, 20] {
        machine.last_applied = Some(log_id(1, index));
        built.push(machine.get_snapshot_builder().await.build_snapshot().await.unwrap());
    }
    assert!(built[0].snapshot.read(&built[0].meta).await.is_err());
    assert_eq!(sent(&mut machine).await, Some(log_id(1, 20)));
}

#[tokio::test]
async fn a_damaged_newest_snapshot_is_written_anew_and_no_older_one_takes_its_place() {
    let home = tempfile::tempdir().unwrap();
    let store = store(home.path());
    let mut machine = StateMachine::new(Replica::new(), Arc::new(store.clone()));
    assert!(machine.get_current_snapshot().await.unwrap().is_none(), "there never was one");
    for index in [10, 20] {
        machine.last_applied = Some(log_id(1, index));
        machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
    }
    for damaged in [1, 2] {
        damage(&store, damaged);
        assert_eq!(sent(&mut machine).await, Some(log_id(1, 20)), "memory has it");
    }
}

/// Notes for each snapshot whether it is written aside.
struct Noting {
    snapshots: Arc<dyn SnapshotStorage>,
    are_aside: Mutex<Vec<bool>>,
    /// Saved while the newest one is read.
    next: Mutex<Option<PendingSnapshot>>,
    /// Where each one is damaged as soon as it is saved.
    spoiled: OnceLock<SnapshotStore>,
}

impl Noting {
    fn over(store: &SnapshotStore) -> Arc<Self> {
        let snapshots = Arc::new(store.clone());
        let (are_aside, next, spoiled) = Default::default();
        Arc::new(Self { snapshots, are_aside, next, spoiled })
    }
}

impl SnapshotStorage for Noting {
    fn save(&self, id: SnapshotId, meta: &[u8], body: &NewBody<'_>) -> Result<u64, StorageError> {
        self.are_aside.lock().unwrap().push(thread::current().name() == Some("aside"));
        let saved = self.snapshots.save(id, meta, body);
        self.spoiled.get().into_iter().for_each(|store| damage(store, 1));
        saved
    }

    fn newest_id(&self) -> Result<Option<SnapshotId>, StorageError> {
        self.snapshots.newest_id()
    }

    fn newest(
        &self,
        log_purged_through: Option<u64>,
    ) -> Result<Option<slotkeeper_raft_log::Snapshot>, StorageError> {
        let newest = self.snapshots.newest(log_purged_through);
        let next = self.next.lock().unwrap().take();
        if let Some(next) = next {
            next.write(&|| ()).unwrap();
        }
        newest
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_that_the_applying_waits_for_is_not_written_aside() {
    let home = tempfile::tempdir().unwrap();
    let store = store(home.path());
    let noting = Noting::over(&store);
    let mut machine = StateMachine::new(Replica::new(), noting.clone());
    machine.last_applied = Some(log_id(1, 10));
    machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
    damage(&store, 1);
    assert_eq!(sent(&mut machine).await, Some(log_id(1, 10)));
    assert_eq!(*noting.are_aside.lock().unwrap(), [true, false]);
}

#[tokio::test]
async fn a_disk_that_spoils_a_snapshot_that_is_written_anew_has_none_to_send() {
    let home = tempfile::tempdir().unwrap();
    let store = store(home.path());
    let noting = Noting::over(&store);
    noting.spoiled.get_or_init(|| store.clone());
    let mut machine = StateMachine::new(Replica::new(), noting.clone());
    machine.last_applied = Some(log_id(1, 10));
    let built = machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
    assert!(built.snapshot.read(&built.meta).await.is_err());
    assert!(!matches!(machine.get_current_snapshot().await, Ok(Some(_))));
    assert_eq!(noting.are_aside.lock().unwrap().len(), 2, "it was written anew, once");
}

#[tokio::test]
async fn a_snapshot_during_whose_reading_a_newer_one_is_saved_is_not_taken_for_damaged() {
    let home = tempfile::tempdir().unwrap();
    let noting = Noting::over(&store(home.path()));
    let mut machine = StateMachine::new(Replica::new(), noting.clone());
    machine.last_applied = Some(log_id(1, 10));
    machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
    machine.last_applied = Some(log_id(1, 20));
    let next = machine.pending_snapshot().await;
    *noting.next.lock().unwrap() = Some(next);
    assert_eq!(sent(&mut machine).await, Some(log_id(1, 10)));
    assert_eq!(noting.are_aside.lock().unwrap().len(), 2, "none is written anew");
}

#[test]
fn the_layout_of_a_snapshots_description_does_not_change() {
    let membership = openraft::Membership::default();
    let last_membership = StoredMembership::new(Some(log_id(1, 2)), membership);
    let meta = SnapshotMeta { last_log_id: Some(log_id(3, 300)), last_membership };
    assert_eq!(meta_bytes(&meta), [1, 3, 251, 44, 1, 1, 1, 2, 0, 0, 0]);
}

#[test]
fn a_snapshot_is_named_after_the_last_entry_it_covers() {
    assert_eq!(snapshot_id(Some(log_id(4, 9))), SnapshotId { index: 9, term: 4 });
    assert_eq!(snapshot_id(None), SnapshotId { index: 0, term: 0 });
}
