//! Tests of elections, fast failover and leadership transfer.

use std::sync::Arc;
use std::time::{Duration, Instant};

use slotkeeper_raft::{MembershipConflict, MembershipError, Timing};
use slotkeeper_state::Revision;
use slotkeeper_testkit::wait::{eventually, until_some};

use super::cluster::{Cluster, Settings, TIMING, record, session};
use super::disks::FailingDisk;

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_agree_on_what_the_leader_was_told() {
    let cluster = Cluster::of_three(Settings::default()).await;
    cluster.apply(session(1)).await;
    for at in 0..30 {
        cluster.apply(record(2_000 + at)).await;
    }
    cluster.agree().await;
    let leader = cluster.leader().await;
    cluster.node(leader).consensus.read_barrier().await.unwrap();
    let reports = cluster.node(leader).consensus.peer_reports().await;
    assert_eq!(reports.len(), 3);
    let hashes: Vec<_> = reports.iter().map(|(_, report)| report.unwrap().state_hash).collect();
    assert!(hashes.iter().all(|hash| *hash == hashes[0]));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_others_go_on_when_the_leader_dies_and_it_comes_back_as_a_follower() {
    let mut cluster = Cluster::of_three(Settings::default()).await;
    cluster.apply(session(1)).await;
    for round in 0..3 {
        let leader = cluster.leader().await;
        let term = cluster.node(leader).consensus.status().term;
        cluster.kill(leader);
        cluster.apply(record(3_000 + round)).await;
        let successor = cluster.leader().await;
        assert!(cluster.node(successor).consensus.status().term > term);
        cluster.restart(leader).await;
        cluster.apply(record(4_000 + round)).await;
        cluster.agree().await;
    }
    assert_eq!(cluster.apply(record(9_000)).await.revision, Revision(8));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_dies_and_returns_changes_neither_leader_nor_term() {
    let mut cluster = Cluster::of_three(Settings::default()).await;
    cluster.apply(session(1)).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let term = cluster.node(leader).consensus.status().term;
    cluster.kill(follower);
    cluster.apply(record(2_000)).await;
    cluster.restart(follower).await;
    cluster.apply(record(3_000)).await;
    cluster.agree().await;
    assert_eq!(cluster.leader().await, leader);
    assert_eq!(cluster.node(leader).consensus.status().term, term);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_leader_is_elected_without_asking_for_pre_votes_first() {
    let mut cluster = Cluster::of_three(Settings::default()).await;
    cluster.apply(session(1)).await;
    let leader = cluster.leader().await;
    let before: u64 = cluster.running().map(|node| node.consensus.received().pre_votes).sum();
    cluster.kill(leader);
    cluster.leader().await;
    let after: u64 = cluster.running().map(|node| node.consensus.received().pre_votes).sum();
    assert!(after > before, "the election asked for no pre-votes");
}

#[tokio::test(flavor = "multi_thread")]
async fn nobody_waits_for_the_lease_of_a_leader_whose_process_has_ended() {
    let (heartbeat_ms, election_min_ms, election_max_ms, barrier_timeout_ms) = (500, 2_000, 3_000, 3_000);
    let timing = Timing { heartbeat_ms, election_min_ms, election_max_ms, barrier_timeout_ms, ..TIMING };
    let mut cluster = Cluster::of_three(Settings { timing, ..Settings::default() }).await;
    cluster.apply(session(1)).await;
    for round in 0..6 {
        let (leader, started) = (cluster.leader().await, Instant::now());
        cluster.kill(leader);
        cluster.apply(record(3_000 + round)).await;
        assert!(
            started.elapsed() < timing.lease() / 2,
            "a split vote or the lease took {:?}",
            started.elapsed()
        );
        cluster.restart(leader).await;
    }
}

/// On one thread, so that the answers of a voter are read in the order in which it gave them.
#[tokio::test]
async fn nobody_stands_again_while_its_disk_still_writes_its_vote_for_itself() {
    let disk = FailingDisk::default();
    let settings = Settings { disk: Arc::new(disk.clone()), ..Settings::default() };
    let mut cluster = Cluster::of_three(settings).await;
    // A busy machine may sometimes cost an extra term, but a repeated candidacy would cost one every time.
    for _ in 0..3 {
        let leader = cluster.leader().await;
        let term = cluster.node(leader).consensus.status().term;
        cluster.kill(leader);
        disk.set_slow(true);
        let successor = cluster.leader().await;
        disk.set_slow(false);
        if cluster.node(successor).consensus.status().term == term + 1 {
            return;
        }
        cluster.restart(leader).await;
    }
    panic!("every election took more than one term");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hand_over_moves_leadership_at_once_and_loses_nothing() {
    let cluster = Cluster::of_three(Settings::default()).await;
    cluster.apply(session(1)).await;
    for _ in 0..3 {
        let leader = cluster.leader().await;
        let target = cluster.node(cluster.follower().await).id();
        let received = cluster.node(cluster.place_of(target)).consensus.received().transfers;
        let started = Instant::now();
        let new = cluster.node(leader).consensus.transfer_leadership(Some(target)).await.unwrap();
        // An election by timers alone takes at least the lease; this bound only tells the two apart.
        assert!(started.elapsed() < Duration::from_secs(1), "it took {:?}", started.elapsed());
        assert_eq!(new.node_id, target);
        let again = cluster.node(cluster.leader().await).consensus.transfer_leadership(Some(target)).await;
        assert_eq!(again, Ok(new), "a retry has the same answer");
        assert!(cluster.node(cluster.place_of(target)).consensus.received().transfers > received);
        assert_eq!(cluster.node(cluster.leader().await).id(), target);
        cluster.apply(record(2_000)).await;
    }
    cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hand_over_to_nobody_in_particular_goes_to_another_voter() {
    let cluster = Cluster::of_three(Settings::default()).await;
    let leader = cluster.leader().await;
    let own = cluster.node(leader).id();
    let new = until_some("followers have answered", async || {
        match cluster.node(leader).consensus.transfer_leadership(None).await {
            Ok(new) => Some(new),
            Err(MembershipError::Conflict(MembershipConflict::NoSuccessor(_))) => None,
            Err(error) => panic!("{error}"),
        }
    })
    .await;
    assert_ne!(new.node_id, own);
    let refused = cluster.node(leader).consensus.transfer_leadership(None).await;
    assert!(matches!(refused, Err(MembershipError::NotLeader { leader: Some(_) })), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_is_shut_down_hands_over_before_it_goes() {
    let mut cluster = Cluster::of_three(Settings::default()).await;
    cluster.apply(session(1)).await;
    let leader = cluster.leader().await;
    let node = cluster.nodes[leader].take().unwrap();
    let transfers: u64 = cluster.running().map(|node| node.consensus.received().transfers).sum();
    node.consensus.shutdown().await;
    let after: u64 = cluster.running().map(|node| node.consensus.received().transfers).sum();
    assert!(after > transfers, "nobody was asked to take over");
    cluster.apply(record(2_000)).await;
    cluster.restart(leader).await;
    cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn all_three_restart_with_everything_that_was_acknowledged() {
    let mut cluster = Cluster::of_three(Settings::default()).await;
    cluster.apply(session(1)).await;
    for at in 0..20 {
        cluster.apply(record(2_000 + at)).await;
    }
    for place in 0..3 {
        cluster.kill(place);
    }
    for place in [2, 0, 1] {
        cluster.restart(place).await;
    }
    assert_eq!(cluster.apply(record(5_000)).await.revision, Revision(22));
    cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn status_is_published_when_the_leader_changes() {
    let mut cluster = Cluster::of_three(Settings::default()).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let old = cluster.node(leader).id();
    let status = cluster.node(follower).consensus.watch_status();
    eventually("the first leader is published", async || {
        status.borrow().leader.as_ref().is_some_and(|leader| leader.node_id == old)
    })
    .await;
    cluster.kill(leader);
    eventually("another leader is published", async || {
        status.borrow().leader.as_ref().is_some_and(|leader| leader.node_id != old)
    })
    .await;
}
