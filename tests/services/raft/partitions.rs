//! Tests of partitions: the majority continues, the minority serves nothing, and healing causes no
//! disruption.

use std::sync::Arc;
use std::time::{Duration, Instant};

use slotkeeper_raft::{
    BarrierError, Bootstrap, MembershipError, ProposeError, RequestMembership, Status, StopReason,
};
use slotkeeper_testkit::wait::{eventually, until_some};
use tokio::task::JoinHandle;

use super::cluster::{Cluster, CountingMinter, Node, Place, Settings, TIMING, record, session};
use super::switch::Switch;

/// Three nodes on one switch.
async fn of_three() -> (Cluster, Switch) {
    let switch = Switch::default();
    let (mut places, mut listeners) = (Vec::new(), Vec::new());
    for _ in 0..3 {
        let (place, listener) = Place::new().await;
        places.push(place);
        listeners.push(listener);
    }
    let list: Vec<String> = places.iter().map(|place| place.peer_addr.clone()).collect();
    let settings: Vec<Settings> =
        list.iter().map(|own| Settings { transport: switch.transport(own), ..Settings::default() }).collect();
    let starting = places.iter().zip(listeners).zip(&settings).map(|((place, listener), settings)| {
        place.start(listener, Bootstrap::InitialCluster(list.clone()), settings)
    });
    let nodes = futures::future::try_join_all(starting).await.unwrap();
    let cluster =
        Cluster { settings: settings[0].clone(), places, nodes: nodes.into_iter().map(Some).collect() };
    cluster.apply(session(1)).await;
    (cluster, switch)
}

fn addresses(cluster: &Cluster) -> Vec<String> {
    cluster.places.iter().map(|place| place.peer_addr.clone()).collect()
}

/// The place of a leader that at least two nodes follow, other than `not`.
async fn another_leader(cluster: &Cluster, not: usize) -> usize {
    until_some("the majority has a leader", async || {
        let followed = |node: &Node| node.consensus.status().leader.map(|leader| leader.node_id);
        (0..cluster.nodes.len()).filter(|place| *place != not).find(|place| {
            let node = cluster.node(*place);
            node.consensus.status().is_leader()
                && cluster.running().filter(|other| followed(other) == Some(node.id())).count() >= 2
        })
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_is_cut_off_decides_nothing_and_its_reads_fail() {
    let (cluster, switch) = of_three().await;
    let old = cluster.leader().await;
    switch.isolate(&cluster.places[old].peer_addr, &addresses(&cluster));
    let lonely = cluster.node(old);
    let new = another_leader(&cluster, old).await;
    assert_eq!(lonely.consensus.read_barrier().await, Err(BarrierError::NoQuorum));
    let refused = lonely.consensus.propose(record(2_000)).await;
    assert!(matches!(refused, Err(ProposeError::NoQuorum | ProposeError::Unknown)), "{refused:?}");
    let applied = until_some("the majority applies", async || {
        cluster.node(new).consensus.propose(record(3_000)).await.ok()
    });
    let revision = applied.await.revision;
    assert!(lonely.replica.revision() < revision);
    switch.heal();
    eventually("the old leader follows", async || {
        !lonely.consensus.status().is_leader() && lonely.replica.revision() >= revision
    })
    .await;
    cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_is_cut_off_soon_takes_no_more_writes() {
    let (cluster, switch) = of_three().await;
    let old = cluster.leader().await;
    let lonely = cluster.node(old);
    switch.isolate(&cluster.places[old].peer_addr, &addresses(&cluster));
    let (cut, refuses_after) = (Instant::now(), TIMING.lease() + Duration::from_secs(1));
    let mut writes = Vec::new();
    loop {
        let asked_after = cut.elapsed();
        writes.push((asked_after, tokio::spawn(lonely.consensus.propose(record(2_000)))));
        if asked_after > refuses_after {
            break;
        }
        // Paces the writes.
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    another_leader(&cluster, old).await;
    switch.heal();
    let mut taken_until = Duration::ZERO;
    for (asked_after, write) in writes {
        match write.await.unwrap() {
            Err(ProposeError::Unknown) => taken_until = asked_after,
            Err(ProposeError::NoQuorum) => {}
            other => panic!("it decided alone: {other:?}"),
        }
    }
    // A busy machine can only shorten this time, because a delayed write is more likely to be refused.
    println!("it took the last write {taken_until:.1?} after the cut, {refuses_after:?} are allowed");
    assert!(taken_until <= refuses_after, "{taken_until:?}");
    cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_was_cut_off_comes_back_without_raising_the_term() {
    let (cluster, switch) = of_three().await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let term = cluster.node(leader).consensus.status().term;
    switch.isolate(&cluster.places[follower].peer_addr, &addresses(&cluster));
    // It stands for election over and over, in vain, while the others go on.
    let pre_votes_end = tokio::time::Instant::now() + std::time::Duration::from_secs(4);
    let mut pace = tokio::time::interval(std::time::Duration::from_millis(50));
    let mut at = 2_000;
    while tokio::time::Instant::now() < pre_votes_end {
        cluster.node(leader).consensus.propose(record(at)).await.unwrap();
        at += 1;
        pace.tick().await;
    }
    assert_eq!(cluster.node(follower).consensus.status().term, term, "it raised its term alone");
    switch.heal();
    cluster.agree().await;
    assert_eq!(cluster.leader().await, leader);
    assert_eq!(cluster.node(leader).consensus.status().term, term);
}

#[tokio::test(flavor = "multi_thread")]
async fn two_followers_that_can_not_hear_each_other_keep_their_leader() {
    let (cluster, switch) = of_three().await;
    let leader = cluster.leader().await;
    let others: Vec<usize> = (0..3).filter(|place| *place != leader).collect();
    let [left, right] = [&cluster.places[others[0]].peer_addr, &cluster.places[others[1]].peer_addr];
    switch.cut(left, right);
    switch.cut(right, left);
    let term = cluster.node(leader).consensus.status().term;
    for at in 0..200 {
        cluster.node(leader).consensus.propose(record(2_000 + at)).await.unwrap();
    }
    assert_eq!(cluster.leader().await, leader);
    assert_eq!(cluster.node(leader).consensus.status().term, term);
    cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_hears_nobody_is_replaced_although_it_is_heard() {
    let (cluster, switch) = of_three().await;
    let old = cluster.leader().await;
    let own = &cluster.places[old].peer_addr;
    for other in addresses(&cluster).iter().filter(|other| *other != own) {
        switch.cut(other, own);
    }
    until_some("it refuses", async || match cluster.node(old).consensus.propose(record(2_000)).await {
        Err(ProposeError::NoQuorum | ProposeError::NotLeader { .. } | ProposeError::Unknown) => Some(()),
        other => panic!("it decided alone: {other:?}"),
    })
    .await;
    // Connections need both directions, so its heartbeats die with the answers.
    another_leader(&cluster, old).await;
    switch.heal();
    cluster.apply(record(3_000)).await;
    cluster.agree().await;
}

/// The longest lease that a leader with slow links gets.
const LEASE_MAX: Duration = Duration::from_secs(3);

#[tokio::test(flavor = "multi_thread")]
async fn writes_go_on_while_every_answer_takes_longer_than_the_shortest_lease() {
    let (cluster, switch) = of_three().await;
    for node in addresses(&cluster) {
        for peer in addresses(&cluster) {
            switch.delay_answers(&node, &peer, TIMING.lease() * 11 / 10);
        }
    }
    for at in 0..3 {
        cluster.apply(record(3_000 + at)).await;
    }
    switch.heal();
    cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_is_answered_too_late_to_take_anything_is_replaced_although_it_is_heard_in_time() {
    let (cluster, switch) = of_three().await;
    let old = cluster.leader().await;
    let late = LEASE_MAX * 11 / 10;
    for peer in addresses(&cluster) {
        switch.delay_answers(&cluster.places[old].peer_addr, &peer, late);
    }
    let lonely = cluster.node(old);
    eventually("its lease has run out", async || {
        let status = lonely.consensus.status();
        !status.is_leader() || status.quorum_contact_age.is_some_and(|age| age > TIMING.lease())
    })
    .await;
    let new = another_leader(&cluster, old).await;
    until_some("the next one takes it", async || {
        cluster.node(new).consensus.propose(record(3_000)).await.ok()
    })
    .await;
    switch.heal();
    cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_is_answered_later_than_its_lease_is_replaced_although_it_goes_on_proposing() {
    let (cluster, switch) = of_three().await;
    let old = cluster.leader().await;
    // One answer commits an entry, and the other arrives after the new commit index has been sent.
    for (distance, tenths) in [(1, 11), (2, 13)] {
        let (own, peer) = (&cluster.places[old], &cluster.places[(old + distance) % 3]);
        switch.delay_answers(&own.peer_addr, &peer.peer_addr, LEASE_MAX * tenths / 10);
    }
    // Proposes one record at a time and retries, like a leader that begins its session.
    let proposing = async {
        let mut tries = tokio::time::interval(Duration::from_millis(10));
        loop {
            let _ = cluster.node(old).consensus.propose(record(2_000)).await;
            tries.tick().await;
        }
    };
    let new = tokio::select! {
        new = another_leader(&cluster, old) => new,
        () = proposing => unreachable!(),
    };
    until_some("the next one takes it", async || {
        cluster.node(new).consensus.propose(record(3_000)).await.ok()
    })
    .await;
    switch.heal();
    cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn proposals_that_were_on_their_way_when_the_leader_was_cut_off_are_unknown_never_failed() {
    let (cluster, switch) = of_three().await;
    let old = cluster.leader().await;
    let lonely = cluster.node(old);
    switch.isolate(&cluster.places[old].peer_addr, &addresses(&cluster));
    // The leader's lease still holds, so it accepts these proposals, but no follower receives them.
    let proposed: Vec<_> = (0..10).map(|at| lonely.consensus.propose(record(2_000 + at))).collect();
    let results = tokio::spawn(futures::future::join_all(proposed));
    another_leader(&cluster, old).await;
    switch.heal();
    for result in results.await.unwrap() {
        assert!(matches!(result, Err(ProposeError::Unknown | ProposeError::NoQuorum)), "{result:?}");
    }
    cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_leader_whose_log_reaches_further_than_what_was_decided_without_it_learns_that_it_was_removed()
 {
    let (cluster, switch) = of_three().await;
    let old = cluster.leader().await;
    let lonely = cluster.node(old);
    let before = lonely.consensus.status().last_log_index;
    switch.isolate(&cluster.places[old].peer_addr, &addresses(&cluster));
    let proposed: Vec<_> = (0..20).map(|at| lonely.consensus.propose(record(2_000 + at))).collect();
    let results = tokio::spawn(futures::future::join_all(proposed));
    eventually("its log grows alone", async || lonely.consensus.status().last_log_index > before + 10).await;
    let new = another_leader(&cluster, old).await;
    let leading = &cluster.node(new).consensus;
    until_some("it is removed", async || leading.remove(lonely.id()).await.ok()).await;
    assert!(leading.status().last_log_index < lonely.consensus.status().last_log_index);
    // The new leader cannot reach the removed node, which must learn of its removal from the third node.
    switch.heal();
    let (one, other) = (&cluster.places[old].peer_addr, &cluster.places[new].peer_addr);
    switch.cut(one, other);
    switch.cut(other, one);
    let reason = tokio::time::timeout(Duration::from_secs(30), lonely.consensus.stopped()).await;
    assert_eq!(reason.expect("it is told"), StopReason::Removed);
    assert!(results.await.unwrap().iter().all(Result::is_err), "nothing of it was acknowledged");
}

/// Adds a learner, and returns its id.
async fn add_learner(cluster: &mut Cluster, switch: &Switch, leader: usize) -> u64 {
    let (place, listener) = Place::new().await;
    let settings = Settings { transport: switch.transport(&place.peer_addr), ..Settings::default() };
    let minter = Arc::new(CountingMinter::default());
    let leading = cluster.node(leader).consensus.clone();
    leading.set_node_id_minter(minter);
    let (api_addr, peer_addr) = (place.api_addr.clone(), place.peer_addr.clone());
    let request: RequestMembership = Arc::new(move || {
        let (leading, api_addr, peer_addr) = (leading.clone(), api_addr.clone(), peer_addr.clone());
        Box::pin(async move {
            leading.add_member(&api_addr, &peer_addr).await.map(drop).map_err(|error| error.to_string())
        })
    });
    let learner = place.start(listener, Bootstrap::Join(request), &settings).await.unwrap();
    let id = learner.id();
    cluster.places.push(place);
    cluster.nodes.push(Some(learner));
    cluster.agree().await;
    id
}

/// Delays the answers to the leader, so that a follower has an entry long before it commits. Until the
/// returned task is aborted, answers to its proposals keep the lease.
fn delay_commits(cluster: &Cluster, switch: &Switch, leader: usize) -> JoinHandle<()> {
    for peer in addresses(cluster) {
        switch.delay_answers(&cluster.places[leader].peer_addr, &peer, TIMING.lease() / 2);
    }
    let proposing = cluster.node(leader).consensus.clone();
    tokio::spawn(async move {
        loop {
            drop(proposing.propose(record(4_000)));
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promotion_that_its_leader_could_not_commit_is_committed_by_the_next() {
    let (mut cluster, switch) = of_three().await;
    let old = cluster.leader().await;
    let id = add_learner(&mut cluster, &switch, old).await;
    let proposing = delay_commits(&cluster, &switch, old);
    let consensus = cluster.node(old).consensus.clone();
    let promoting = tokio::spawn(async move { consensus.promote(id).await });
    let is_voter = |place| cluster.node(place).consensus.status().voters().any(|voter| voter == id);
    eventually("the change has reached the others", async || (0..3).all(is_voter)).await;
    let own = &cluster.places[old].peer_addr;
    for other in addresses(&cluster).iter().filter(|other| *other != own) {
        switch.cut(other, own);
    }
    proposing.abort();
    let new = another_leader(&cluster, old).await;
    assert_eq!(cluster.node(new).consensus.status().voters().count(), 4);
    switch.heal();
    // One more voter is a single entry. The old leader learns that it was committed, unless it has given up.
    let promoted = promoting.await.unwrap();
    assert!(matches!(promoted, Ok(_) | Err(MembershipError::Unknown)), "{promoted:?}");
    cluster.apply(record(5_000)).await;
    cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_of_the_voters_that_its_leader_could_not_finish_is_finished_by_the_next() {
    let (mut cluster, switch) = of_three().await;
    let old = cluster.leader().await;
    let id = add_learner(&mut cluster, &switch, old).await;
    let (follower, lost) = ((old + 1) % 3, cluster.kill_and_wait((old + 2) % 3).await);
    let proposing = delay_commits(&cluster, &switch, old);
    let consensus = cluster.node(old).consensus.clone();
    let replacing = tokio::spawn(async move { consensus.replace(id, lost).await });
    cluster.status_when(follower, "it has the joint configuration", |status| status.is_changing_voters).await;
    proposing.abort();
    replacing.abort();
    cluster.kill(old);
    switch.heal();
    cluster.restart(old).await;
    let is_finished = |status: &Status| !status.is_changing_voters;
    let status = cluster.status_when(follower, "the change is finished", is_finished).await;
    let voters: Vec<u64> = status.voters().collect();
    assert!(voters.len() == 3 && voters.contains(&id) && !voters.contains(&lost), "{status:?}");
    cluster.apply(record(5_000)).await;
    cluster.agree().await;
}
