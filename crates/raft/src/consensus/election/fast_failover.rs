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
use tokio::sync::broadcast::error::RecvError;
use tokio::time::{Instant, sleep, timeout_at};

use crate::consensus::engine_state;
use crate::consensus::rpc::client::{Peers, Target};
use crate::consensus::rpc::peer_streams::PeerStreams;
use crate::consensus::types::{Metrics, Raft, Vote};
use crate::logging;

/// Interval between probes of the leader's port, and between pre-votes.
const ASK_EVERY: Duration = Duration::from_millis(10);

/// Watches over the leader until openraft ends.
pub async fn run(raft: Raft, peer_streams: PeerStreams, peers: Peers) {
    let mut losses = peer_streams.losses();
    loop {
        match losses.recv().await {
            Ok(lost) => {
                let Some(vote) = orphaned(&raft, lost).await else { continue };
                let term = vote.leader_id.term;
                logging::info!(leader = lost, term, "the streams from the leader have ended");
                end_lease(&raft, &peers, lost, vote).await;
                stand_for(&raft, &peer_streams, &peers, lost, vote).await;
            }
            Err(RecvError::Lagged(_)) => {}
            Err(RecvError::Closed) => return,
        }
    }
}

/// Ends the lease of the leader `lost` here once its process is known to have ended. Where that can not be
/// seen, it ends by itself.
async fn end_lease(raft: &Raft, peers: &Peers, lost: u64, vote: Vote) {
    let address = raft.metrics().borrow_watched().membership_config.membership().get_node(&lost).cloned();
    let Some(address) = address else { return };
    let leader = Target { node_id: lost, address };
    let lost_at = Instant::now();
    let over_at = lost_at + peers.timing().lease();
    while Instant::now() < over_at {
        if timeout_at(over_at, peers.has_ended(&leader, lost_at)).await == Ok(true) {
            logging::info!(
                leader = lost,
                "the leader's address refuses connections; its lease is treated as expired"
            );
            // openraft ends a lease on a leadership transfer, so simulate one. The election picks the
            // successor.
            let _ = raft.handle_transfer_leader(TransferLeaderRequest::new(vote, lost, None)).await;
            return;
        }
        sleep(ASK_EVERY).await;
        if orphaned(raft, lost).await != Some(vote) {
            return;
        }
    }
}

/// Requests pre-votes to succeed the leader `lost`.
async fn stand_for(raft: &Raft, peer_streams: &PeerStreams, peers: &Peers, lost: u64, vote: Vote) {
    let lease = peers.timing().lease();
    let distance = lease / 10 * rank(raft, lost);
    let give_up = Instant::now() + lease * 4;
    sleep(distance).await;
    while Instant::now() < give_up && !peer_streams.has(lost) && orphaned(raft, lost).await == Some(vote) {
        if raft.trigger().elect(true).await.is_err() {
            return;
        }
        sleep(ASK_EVERY + distance).await;
    }
}

/// The vote of leader `lost`, if this node is its follower. Reads openraft's state, because the metrics are
/// stale while a vote is being persisted. Using them would start another term before that vote is counted.
async fn orphaned(raft: &Raft, lost: u64) -> Option<Vote> {
    let (role, vote) = engine_state::look(raft, |state| (state.server_state, *state.vote_ref())).await?;
    let follows = role == ServerState::Follower && vote.committed && vote.leader_id.voted_for == lost;
    follows.then_some(vote)
}

/// The number of voters with a lower id, excluding `lost`.
fn rank(raft: &Raft, lost: u64) -> u32 {
    let metrics: Metrics = raft.metrics().borrow_watched().clone();
    let membership = metrics.membership_config.membership();
    let before = membership.voter_ids().filter(|voter| *voter != lost && *voter < metrics.id).count();
    u32::try_from(before).unwrap_or(u32::MAX)
}
