//! A leader raises an old cluster to the oldest level that it serves.

use slotkeeper_leader::{Intent, Log, Submission};
use slotkeeper_raft::OutdatedMember;
use slotkeeper_raft::replica;
use slotkeeper_state::{ClusterId, Command, FeatureLevel, LogicalTime, Record, SessionStart};

use super::rig::{Rig, eventually, put_job};

/// A follower in a cluster that an earlier release has founded.
fn follower_at(level: FeatureLevel) -> Rig {
    let rig = Rig::follower();
    let cluster: ClusterId = rig.log.identity().unwrap().cluster;
    let start = SessionStart { cluster, node_id: 2, at: LogicalTime(1) };
    rig.replica.apply(&replica::seal(&Record::Found(level, start))).unwrap();
    rig
}

#[tokio::test]
async fn a_cluster_below_level_7_is_raised_to_it_before_the_first_command_and_no_further() {
    for level in (1..=FeatureLevel::NEWEST.0).map(FeatureLevel) {
        let rig = follower_at(level);
        rig.serve(1).await;
        assert_eq!(rig.replica.read().feature_level(), level.max(FeatureLevel::SEVEN));

        rig.job("job", 0).await;
        let commands = rig.rounds().concat();
        let raises = commands.iter().filter(|command| matches!(command, Command::RaiseFeatureLevel { .. }));
        assert_eq!(raises.count(), usize::from(level < FeatureLevel::SEVEN), "{level}");
    }
}

#[tokio::test]
async fn a_leader_writes_nothing_while_a_member_is_outdated() {
    let rig = follower_at(FeatureLevel::SIX);
    rig.log.set_outdated(Some(OutdatedMember { node_id: 2, version: "0.6.0".to_owned() }));
    rig.log.lead(1);
    eventually("the leader has asked its members", || rig.log.questions_for_levels() > 0).await;

    let submitted = rig.leader.submit(Submission::unkeyed(Intent::Command(put_job("job", 0, None)))).await;
    assert!(submitted.is_err(), "{submitted:?}");
    assert_eq!(rig.log.proposed(), []);

    rig.log.set_outdated(None);
    eventually("a session opens", || rig.leader.is_serving()).await;
    assert_eq!(rig.replica.read().feature_level(), FeatureLevel::SEVEN);
}
