//! Tests of the split-brain guard: a superseded cluster returns beside its recovered successor.

use std::sync::Arc;

use futures::future::select_all;
use slotkeeper_raft::replica::seal;
use slotkeeper_raft::{Bootstrap, RandomSource, RecoveryPlan, StartError, StopReason, recover};
use slotkeeper_raft_log::RealDisk;
use slotkeeper_state::{ClusterId, LogicalTime, Record, SessionStart};
use slotkeeper_testkit::wait::eventually;
use tokio::time::timeout;
use uuid::Uuid;

use super::cluster::{Cluster, DEADLINE, Place, Settings, record};

/// A new cluster of one out of what the node at `left` has, at its addresses.
async fn begin_anew(left: &Place) -> Place {
    drop(left.free_directory(Arc::new(RealDisk)).await);
    let (mut place, _) = Place::new().await;
    (place.api_addr, place.peer_addr) = (left.api_addr.clone(), left.peer_addr.clone());
    let plan = RecoveryPlan {
        from: vec![left.path()],
        into: place.path(),
        api_addr: left.api_addr.clone(),
        peer_addr: left.peer_addr.clone(),
        although_quorum: false,
        although_incomplete: false,
        although_recovered: false,
        begun_at: LogicalTime(2_000),
    };
    let fresh: RandomSource = Arc::new(|| Uuid::new_v4().as_u64_pair().0);
    recover(&plan, &fresh, &|_| None).unwrap();
    place
}

#[tokio::test(flavor = "multi_thread")]
async fn a_majority_that_was_lost_and_comes_back_ends_for_ever_where_it_finds_the_new_cluster() {
    let mut old = Cluster::of_three(Settings::default()).await;
    let cluster = ClusterId(old.node(0).consensus.status().cluster_id);
    old.apply(seal(&Record::Begin(SessionStart { cluster, node_id: 1, at: LogicalTime(1_000) }))).await;
    old.agree().await;
    for place in 0..3 {
        old.kill(place);
    }
    let place = begin_anew(&old.places[0]).await;
    let new = place.restart(&old.settings).await;
    eventually("the new cluster has a leader", async || new.consensus.status().is_leader()).await;

    for place in [1, 2] {
        old.restart(place).await;
    }
    // Handles them in the order in which they stop. A follower contacts no other node until its leader is
    // gone.
    let mut left = vec![1, 2];
    while !left.is_empty() {
        let ends = left.iter().map(|place| Box::pin(old.node(*place).consensus.stopped()));
        let (reason, first, _) = timeout(DEADLINE, select_all(ends)).await.expect("it finds the new cluster");
        let place = left.remove(first);
        let StopReason::Succeeded { cluster_id, .. } = reason else { panic!("{reason}") };
        assert_eq!(cluster_id, new.consensus.status().cluster_id);
        old.kill(place);
        let place = &old.places[place];
        let again = place.start(place.listen().await, Bootstrap::Existing, &old.settings).await;
        assert!(matches!(again, Err(StartError::Succeeded { .. })));
    }
    new.consensus.propose(record(3_000)).await.unwrap();
}
