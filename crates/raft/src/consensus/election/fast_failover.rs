//! Fast failover: starts an election when the leader's process dies, without the random election timeout.
//!
//! - When the leader's last stream closes, this node requests a pre-vote as soon as the leader lease expires.
//! - If the leader's host refuses connections, the lease counts as expired at once (ADR 18).
//! - Attempts repeat until the leader or term changes, the leader returns, or the normal timeout is due.
//! - Followers start staggered, lowest id first, to avoid a split vote. A vote in progress is not disturbed.
//!
//! A live leader is safe: every election starts with a pre-vote, which any node with a valid lease refuses.

use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::TransferLeaderRequest;
use slotkeeper_base::logging;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::{Instant, sleep, timeout_at};

use crate::consensus::engine_state;
use crate::consensus::rpc::client::{Peers, Target};
use crate::consensus::rpc::peer_streams::PeerStreams;
use crate::consensus::types::{Metrics, Raft, Vote};

/// Interval between probes of the leader's port, and between pre-votes.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// Starts an election whenever the leader's streams close. Runs until openraft stops.
pub async fn run(raft: Raft, peer_streams: PeerStreams, peers: Peers) {
    let mut losses = peer_streams.losses();
    loop {
        match losses.recv().await {
            Ok(leader_id) => {
                let Some(vote) = vote_if_following(&raft, leader_id).await else { continue };
                let term = vote.leader_id.term;
                logging::info!(leader = leader_id, term, "the streams from the leader have ended");

                expire_lease_if_dead(&raft, &peers, leader_id, vote).await;
                campaign(&raft, &peer_streams, &peers, leader_id, vote).await;
            }
            Err(RecvError::Lagged(_)) => {}
            Err(RecvError::Closed) => return,
        }
    }
}

/// Expires the leader's lease on this node as soon as its address refuses connections. If the host does not
/// answer at all, the lease runs out normally.
async fn expire_lease_if_dead(raft: &Raft, peers: &Peers, leader_id: u64, vote: Vote) {
    let address =
        raft.metrics().borrow_watched().membership_config.membership().get_node(&leader_id).cloned();
    let Some(address) = address else { return };
    let leader = Target { node_id: leader_id, address };

    let lost_at = Instant::now();
    let lease_ends_at = lost_at + peers.timing().lease();
    while Instant::now() < lease_ends_at {
        if timeout_at(lease_ends_at, peers.has_ended(&leader, lost_at)).await == Ok(true) {
            logging::info!(
                leader = leader_id,
                "the leader's address refuses connections; its lease is treated as expired"
            );
            // openraft ends a lease on a leadership transfer, so simulate one. The election picks the
            // successor.
            let _ = raft.handle_transfer_leader(TransferLeaderRequest::new(vote, leader_id, None)).await;
            return;
        }

        sleep(RETRY_INTERVAL).await;
        if vote_if_following(raft, leader_id).await != Some(vote) {
            return;
        }
    }
}

/// Requests pre-votes to succeed the leader.
async fn campaign(raft: &Raft, peer_streams: &PeerStreams, peers: &Peers, leader_id: u64, vote: Vote) {
    let lease = peers.timing().lease();
    let stagger = lease / 10 * rank(raft, leader_id);
    let deadline = Instant::now() + lease * 4;

    sleep(stagger).await;
    while Instant::now() < deadline
        && !peer_streams.has(leader_id)
        && vote_if_following(raft, leader_id).await == Some(vote)
    {
        if raft.trigger().elect(true).await.is_err() {
            return;
        }
        sleep(RETRY_INTERVAL + stagger).await;
    }
}

/// The leader's vote, if this node still follows it. Reads openraft's state, because the metrics are stale
/// while a vote is being persisted. Using them would start another term before that vote is counted.
async fn vote_if_following(raft: &Raft, leader_id: u64) -> Option<Vote> {
    let (role, vote) = engine_state::look(raft, |state| (state.server_state, *state.vote_ref())).await?;
    let follows = role == ServerState::Follower && vote.committed && vote.leader_id.voted_for == leader_id;
    if follows { Some(vote) } else { None }
}

/// The number of voters with a lower id than this node, excluding the lost leader.
fn rank(raft: &Raft, leader_id: u64) -> u32 {
    let metrics: Metrics = raft.metrics().borrow_watched().clone();
    let membership = metrics.membership_config.membership();
    let lower_ids = membership.voter_ids().filter(|voter| *voter != leader_id && *voter < metrics.id).count();
    u32::try_from(lower_ids).unwrap_or(u32::MAX)
}
