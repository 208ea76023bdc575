//! Tests of intact but invalid snapshots, sent in the real leader's name.
//!
//! Each must be refused with a named reason, and the node must keep its state and continue to follow.

use slotkeeper_raft::Refusal;
use slotkeeper_raft::replica::{Replica, STATE_FORMAT};
use slotkeeper_state::codec::{self, Format};

use super::consensus_cluster::record;
use super::lies::{Truth, snapshot, vote};
use super::peers::listened_cluster;

/// The tags that refuse an invalid snapshot; see the golden bytes in `crates/raft/src/rpc/messages.rs`.
const UNSOUND: [u8; 2] = [7, 8];
/// The tags that refuse a snapshot from a later release.
const LATER_RELEASE: [u8; 2] = [7, 9];
/// The tag of a failure that has only a message.
const FAILED: u8 = 8;

/// Bodies whose checksum will be right and that hold no state, or a wrong one.
fn unsound_bodies(sound: &[u8]) -> Vec<(&'static str, Vec<u8>)> {
    let (version, state) = codec::open_known(STATE_FORMAT, sound).unwrap();
    let mut renamed = state.to_vec();
    // The hash comes first.
    renamed[0] ^= 1;
    let sealed = |state: &[u8]| codec::seal_bytes(codec::Format { version, ..STATE_FORMAT }, state).to_vec();
    vec![
        ("that is no state", b"no state".to_vec()),
        ("that is empty", Vec::new()),
        ("that is cut", sealed(&state[..state.len() - 1])),
        ("of another state than it names", sealed(&renamed)),
        ("of a state from before", Replica::new().snapshot().encode().unwrap().to_vec()),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_that_holds_no_sound_state_is_refused_and_the_node_lives_on() {
    let (cluster, transport) = listened_cluster(20).await;
    let leader = cluster.leader().await;
    let sound = cluster.node(leader).replica.snapshot().encode().unwrap();
    let before = cluster.node(leader).replica.state_hash();
    for follower in (0..3).filter(|place| *place != leader) {
        let truth = Truth::told(&cluster, &transport, follower).await;
        let (now, ahead) = (vote(truth.term, truth.leader, true), (truth.term, truth.last + 100));
        for (name, body) in unsound_bodies(&sound) {
            let body = (&body[..], crc32c::crc32c(&body));
            let answers = truth.say(&snapshot(&now, ahead, body.0.len() as u64, body)).await;
            assert_eq!(answers, [UNSOUND], "a snapshot {name}");
            assert_eq!(cluster.node(follower).replica.state_hash(), before, "a snapshot {name}");
        }
        let given = cluster.node(follower).consensus.refusals_given();
        assert_eq!(given, [(truth.leader, Refusal::UnsoundSnapshot)], "it is noted once");
    }
    assert_eq!(cluster.leader().await, leader);
    cluster.apply(record(9_000)).await;
    cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_of_a_later_release_is_refused_as_that_and_the_node_lives_on() {
    let (cluster, transport) = listened_cluster(20).await;
    let follower = cluster.follower().await;
    let truth = Truth::told(&cluster, &transport, follower).await;
    let later = Format { version: STATE_FORMAT.version + 1, ..STATE_FORMAT };
    let body = codec::seal_bytes(later, b"what only that release knows");
    let (now, ahead) = (vote(truth.term, truth.leader, true), (truth.term, truth.last + 100));
    let answers =
        truth.say(&snapshot(&now, ahead, body.len() as u64, (&body[..], crc32c::crc32c(&body)))).await;
    assert_eq!(answers, [LATER_RELEASE]);
    let given = cluster.node(follower).consensus.refusals_given();
    assert_eq!(given, [(truth.leader, Refusal::LaterRelease)]);
    cluster.apply(record(9_000)).await;
    cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_that_contradicts_what_is_committed_is_refused_and_the_node_lives_on() {
    let (cluster, transport) = listened_cluster(0).await;
    let leader = cluster.leader().await;
    let sound = cluster.node(leader).replica.snapshot().encode().unwrap();
    let follower = cluster.follower().await;
    let truth = Truth::told(&cluster, &transport, follower).await;
    let (later, place) = (vote(truth.term + 5, truth.leader, true), (truth.term + 5, 1));
    let body = (&sound[..], crc32c::crc32c(&sound));
    let answers = truth.say(&snapshot(&later, place, sound.len() as u64, body)).await;
    assert_eq!(answers[0][0], FAILED, "{answers:?}");
    cluster.apply(record(9_000)).await;
    cluster.agree().await;
}
