//! Fast failover: starts an election when the leader's process dies, without the random election timeout.
//!
//! - When the leader's last stream closes, this node requests a pre-vote as soon as the leader lease expires.
//! - If the leader's host refuses connections, the lease counts as expired at once.
//! - Attempts repeat until the leader or term changes, the leader returns, or the normal timeout is due.
//! - Followers start staggered, lowest id first, to avoid a split vote. A vote in progress is not disturbed.
//!
//! A live leader is safe: every election starts with a pre-vote, which any node with a valid lease refuses.

use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use slotkeeper_base::logging;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::{Instant, sleep, timeout_at};

use super::timer::ElectionTimer;
use crate::engine_state;
use crate::rpc::client::{Peers, Target};
use crate::rpc::peer_streams::PeerStreams;
use crate::types::{Raft, Vote};

/// Interval between probes of the leader's port, and between pre-votes.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// Starts an election whenever the leader's streams close. Runs until openraft stops.
pub async fn run(raft: Raft, peer_streams: PeerStreams, peers: Peers, timer: ElectionTimer) {
    let mut losses = peer_streams.losses();
    loop {
        match losses.recv().await {
            Ok(leader_id) => {
                let Some(vote) = vote_if_following(&raft, leader_id).await else { continue };
                let term = vote.leader_id.term;
                logging::info!(leader = leader_id, term, "the streams from the leader have ended");

                if is_dead(&raft, &peers, leader_id, vote).await {
                    logging::info!(
                        leader = leader_id,
                        "the leader's address refuses connections; its lease is treated as expired"
                    );
                    timer.note_leader_died();
                }
                campaign(&raft, &peer_streams, &peers, &timer, vote).await;
            }
            Err(RecvError::Lagged(_)) => {}
            Err(RecvError::Closed) => return,
        }
    }
}

/// Whether the leader's address refuses connections within a lease. If the host does not answer at all, the
/// lease runs out normally.
async fn is_dead(raft: &Raft, peers: &Peers, leader_id: u64, vote: Vote) -> bool {
    let address =
        raft.metrics().borrow_watched().membership_config.membership().get_node(&leader_id).cloned();
    let Some(address) = address else { return false };
    let leader = Target { node_id: leader_id, address };

    let lost_at = Instant::now();
    let lease_ends_at = lost_at + peers.slowness().follower_lease();
    while Instant::now() < lease_ends_at {
        if timeout_at(lease_ends_at, peers.has_ended(&leader, lost_at)).await == Ok(true) {
            return true;
        }

        sleep(RETRY_INTERVAL).await;
        if vote_if_following(raft, leader_id).await != Some(vote) {
            break;
        }
    }
    false
}

/// Requests pre-votes to succeed the leader.
async fn campaign(raft: &Raft, peer_streams: &PeerStreams, peers: &Peers, timer: &ElectionTimer, vote: Vote) {
    let leader_id = vote.leader_id.voted_for;
    let lease = peers.timing().lease();
    let election_time = peers.slowness().usual_round_trip() * 2;
    let stagger = (lease / 10 + election_time) * timer.rank(Some(leader_id));
    let deadline = Instant::now() + lease * 4;

    sleep(stagger).await;
    while Instant::now() < deadline
        && !peer_streams.has(leader_id)
        && vote_if_following(raft, leader_id).await == Some(vote)
    {
        timer.campaign().await;
        // An earlier pre-vote would take the connection that the vote needs.
        sleep(RETRY_INTERVAL + stagger.max(election_time)).await;
    }
}

/// The leader's vote, if this node still follows it. Reads openraft's state, because the metrics are stale
/// while a vote is being persisted. Using them would start another term before that vote is counted.
async fn vote_if_following(raft: &Raft, leader_id: u64) -> Option<Vote> {
    let (role, vote) = engine_state::look(raft, |state| (state.server_state, *state.vote_ref())).await?;
    let follows = role == ServerState::Follower && vote.committed && vote.leader_id.voted_for == leader_id;
    if follows { Some(vote) } else { None }
}
