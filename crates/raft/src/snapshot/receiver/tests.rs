//! Tests of the snapshot receiver: memory reserved for a body, and when a skipped snapshot is acknowledged.

use std::fs::File;
use std::io;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;

use futures::lock::Mutex;
use openraft::raft::AppendEntriesRequest;
use uuid::Uuid;

use super::*;
use crate::replica::Replica;
use crate::rpc::client::Peers;
use crate::rpc::dialer::Dialer;
use crate::rpc::messages::Endpoint;
use crate::rpc::network::NetworkFactory;
use crate::timing::engine_config;
use crate::types::{Entry, EntryPayload, log_id};
use crate::{LogAdapter, StateMachine, TcpTransport, Timing};
use slotkeeper_raft_log::{DataDir, DataDirOptions, Disk, DiskStores, Identity, RealDisk, Stores};

#[test]
fn room_is_made_for_the_whole_snapshot_but_not_for_any_that_is_announced() {
    assert_eq!(room_for(1_000_000).capacity(), 1_000_000);
    assert!(room_for(2 * BELIEVED_BYTES_MAX).capacity() as u64 <= BELIEVED_BYTES_MAX);
}

/// A disk whose syncs wait while the test holds the lock.
#[derive(Debug, Default)]
struct GatedDisk(Mutex<()>);

impl Disk for GatedDisk {
    fn write_at(&self, file: &File, path: &Path, offset: u64, bytes: &[u8]) -> io::Result<()> {
        RealDisk.write_at(file, path, offset, bytes)
    }

    fn sync_data(&self, file: &File, path: &Path) -> io::Result<()> {
        drop(futures::executor::block_on(self.0.lock()));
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

/// A node that knows no members, and so connects to none.
async fn learner(home: &Path, disk: Arc<GatedDisk>) -> Raft {
    let mut options = DataDirOptions::new(Uuid::new_v4);
    options.disk = disk;
    let directory = DataDir::open(home, options).unwrap();
    let (cluster_id, node_id, incarnation) = (Uuid::new_v4(), 2, directory.incarnation());
    directory.save_identity(&Identity { cluster_id, node_id, incarnation, details: Vec::new() }).unwrap();
    let (log, snapshots) = DiskStores::default().open(&directory).unwrap();
    let names = (cluster_id, Endpoint { node_id, incarnation });
    let peers =
        Peers::new(Dialer::new(Arc::new(TcpTransport)), names, Timing::LAN, Arc::default(), Arc::default());
    let config = Arc::new(engine_config(&Timing::LAN, 5_000).unwrap());
    let machine = StateMachine::new(Replica::new(), snapshots);
    Raft::new(node_id, config, NetworkFactory::new(peers), LogAdapter::new(log), machine).await.unwrap()
}

#[tokio::test]
async fn a_skipped_snapshot_is_acknowledged_only_after_the_log_is_flushed() {
    let (home, disk) = (tempfile::tempdir().unwrap(), Arc::new(GatedDisk::default()));
    let raft = learner(home.path(), Arc::clone(&disk)).await;
    let (vote, last) = (Vote::new_committed(1, 1), log_id(1, 0));
    let append =
        |entries, leader_commit| AppendEntriesRequest { vote, prev_log_id: None, entries, leader_commit };
    raft.append_entries(append(Vec::new(), None)).await.unwrap().unwrap();

    // The leader and another follower have committed an entry that this node has not flushed.
    let gate = disk.0.lock().await;
    let unflushed = append(vec![Entry { log_id: last, payload: EntryPayload::Blank }], Some(last));
    let appending = raft.clone();
    tokio::spawn(async move { appending.append_entries(unflushed).await });
    let waiting = raft.wait(Some(Duration::from_secs(60)));
    waiting.applied_index(Some(last.index), "the entry is committed").await.unwrap();

    let meta = SnapshotMeta { last_log_id: Some(last), ..SnapshotMeta::default() };
    let snapshot = Snapshot { meta, snapshot: SnapshotBody::own(Bytes::new()) };
    let mut installing = pin!(raft.install_full_snapshot(vote, snapshot));
    let early = timeout(Duration::from_millis(200), installing.as_mut()).await;
    drop(gate);
    assert!(early.is_err(), "acknowledged before the flush: {early:?}");
    assert_eq!(installing.await.unwrap().vote, vote);
    raft.shutdown().await.unwrap();
}
