//! Tests of voter replacement: it adds no extra voter and removes no live one.

use slotkeeper_raft::{MemberRole, MembershipConflict, MembershipError, StopReason};

use super::cluster::{Cluster, record};
use super::membership::{join, of_three, role_of, wait_for_role};

async fn voters(cluster: &Cluster) -> Vec<u64> {
    cluster.node(cluster.leader().await).consensus.status().voters().collect()
}

/// The reason why replacing `old_id` was refused.
fn refusal(outcome: Result<impl std::fmt::Debug, MembershipError>, old_id: u64) -> String {
    match outcome {
        Err(MembershipError::Conflict(MembershipConflict::Place { old_id: named, reason })) => {
            assert_eq!(named, old_id);
            reason
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_who_want_the_place_of_a_lost_member_one_gets_it() {
    let mut cluster = of_three().await;
    let (one, other) = (join(&mut cluster).await, join(&mut cluster).await);
    let ids = [cluster.node(one).id(), cluster.node(other).id()];
    let follower = cluster.follower().await;
    let lost = cluster.kill_and_wait(follower).await;
    let consensus = cluster.node(cluster.leader().await).consensus.clone();
    let outcomes = tokio::join!(consensus.replace(ids[0], lost), consensus.replace(ids[1], lost));
    let (winner, refused) = match outcomes {
        (Ok(winner), refused) | (refused, Ok(winner)) => (winner, refused),
        neither => panic!("{neither:?}"),
    };
    let reason = refusal(refused, lost);
    assert!(reason.contains("no member has this id"), "{reason}");
    assert_eq!(role_of(&cluster, lost).await, None);
    assert_eq!(voters(&cluster).await.len(), 3);
    assert!(voters(&cluster).await.contains(&winner.node_id));
    assert_eq!(consensus.replace(winner.node_id, lost).await, Ok(winner), "a retry has the same answer");
    // The replaced node returns with its data, and learns that it was removed.
    cluster.restart(follower).await;
    assert_eq!(cluster.node(follower).consensus.stopped().await, StopReason::Removed);
}

#[tokio::test(flavor = "multi_thread")]
async fn who_answers_keeps_its_place_and_nobody_gets_a_vote_that_nobody_lost() {
    let mut cluster = of_three().await;
    let joined = join(&mut cluster).await;
    let id = cluster.node(joined).id();
    wait_for_role(&cluster, id, Some(MemberRole::Learner)).await;
    let leader = cluster.leader().await;
    let consensus = cluster.node(leader).consensus.clone();
    let follower = cluster.node(cluster.follower().await).id();
    let own = cluster.node(leader).id();
    for (old_id, expected) in
        [(follower, "it answers"), (own, "it answers"), (77, "no member has this id"), (id, "its own place")]
    {
        let reason = refusal(consensus.replace(id, old_id).await, old_id);
        assert!(reason.contains(expected), "{old_id}: {reason}");
    }
    assert!(refusal(consensus.replace(follower, id).await, id).contains("no vote"));
    assert_eq!(consensus.replace(99, follower).await, Err(MembershipError::UnknownMember(99)));
    assert_eq!(voters(&cluster).await, [1, 2, 3]);
    // A voter that was removed earlier can still be replaced.
    consensus.remove(follower).await.unwrap();
    assert_eq!(consensus.replace(id, follower).await.unwrap().node_id, id);
    assert_eq!(voters(&cluster).await.len(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_learner_that_has_died_gets_no_vote() {
    let mut cluster = of_three().await;
    let joined = join(&mut cluster).await;
    let id = cluster.node(joined).id();
    wait_for_role(&cluster, id, Some(MemberRole::Learner)).await;
    cluster.agree().await;
    cluster.kill_and_wait(joined).await;
    let follower = cluster.follower().await;
    let lost = cluster.kill_and_wait(follower).await;
    let consensus = cluster.node(cluster.leader().await).consensus.clone();
    let silent = Err(MembershipError::Conflict(MembershipConflict::Silent(id)));
    assert_eq!(consensus.promote(id).await, silent);
    assert_eq!(consensus.replace(id, lost).await, silent);
    cluster.apply(record(5_000)).await;
    assert_eq!(voters(&cluster).await, [1, 2, 3]);
}
