//! One node alone: it leads, keeps what it acknowledged, and wins an election after every start.

use std::io;
use std::sync::{Arc, OnceLock, mpsc};

use async_trait::async_trait;
use slotkeeper_raft::{Bootstrap, BoxedStream, Consensus, PeerListener, Role};
use slotkeeper_state::Revision;

use super::cluster::{Cluster, Place, Settings, record, session};

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_applies_what_is_proposed_and_proves_that_it_leads() {
    let cluster = Cluster::found(1, Settings::default()).await;
    let leader = cluster.leader().await;
    assert_eq!(cluster.apply(session(1)).await.revision, Revision(1));
    assert_eq!(cluster.apply(record(2_000)).await.revision, Revision(2));
    cluster.node(leader).consensus.read_barrier().await.unwrap();
    let status = cluster.node(leader).consensus.status();
    assert_eq!((status.role, status.node_id), (Role::Leader, 1));
    assert_eq!(status.members.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_leader_has_what_it_acknowledged_and_has_to_win_an_election() {
    let mut cluster = Cluster::found(1, Settings::default()).await;
    cluster.apply(session(1)).await;
    for at in 0..20 {
        cluster.apply(record(2_000 + at)).await;
    }
    let before = cluster.node(0).consensus.status().term;
    let hash = cluster.node(0).replica.state_hash();
    cluster.kill(0);
    cluster.restart(0).await;
    cluster.leader().await;
    cluster.node(0).consensus.read_barrier().await.unwrap();
    assert_eq!(cluster.node(0).replica.state_hash(), hash);
    assert!(cluster.node(0).consensus.status().term > before, "leadership was restored without an election");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_shut_down_in_order_says_so_and_starts_again() {
    let mut cluster = Cluster::found(1, Settings::default()).await;
    cluster.apply(session(1)).await;
    let node = cluster.nodes[0].take().unwrap();
    let witness = node.consensus.clone();
    node.consensus.shutdown().await;
    assert_eq!(witness.stopped().await, slotkeeper_raft::StopReason::Shutdown);
    assert!(!witness.status().is_leader());
    drop(witness);
    cluster.restart(0).await;
    assert_eq!(cluster.apply(record(2_000)).await.revision, Revision(2));
}

/// A peer listener that reports its node's role when it is dropped.
struct WatchedPort {
    port: Box<dyn PeerListener>,
    node: Arc<OnceLock<Consensus>>,
    closed: mpsc::Sender<Option<Role>>,
}

#[async_trait]
impl PeerListener for WatchedPort {
    async fn accept(&mut self) -> io::Result<(BoxedStream, String)> {
        self.port.accept().await
    }

    fn address(&self) -> io::Result<String> {
        self.port.address()
    }
}

impl Drop for WatchedPort {
    fn drop(&mut self) {
        let role = self.node.get().map(|node| node.status().role);
        // A test that has failed does not listen.
        let _ = self.closed.send(role);
    }
}

/// openraft logs an error for each request that arrives after its shutdown.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_shut_down_takes_no_more_questions_of_others_when_its_engine_ends() {
    let (place, port) = Place::new().await;
    let (closed, told) = mpsc::channel();
    let known = Arc::new(OnceLock::new());
    let port = Box::new(WatchedPort { port, node: Arc::clone(&known), closed });
    let alone = Bootstrap::InitialCluster(vec![place.peer_addr.clone()]);
    let node = place.start(port, alone, &Settings::default()).await.unwrap();
    assert!(known.set(node.consensus.clone()).is_ok());
    node.consensus.shutdown().await;
    let role = told.try_recv().expect("the port is closed").expect("the node was known");
    assert_ne!(role, Role::Stopped);
}
