//! Rollback detection: stops a node whose data directory is older than what it has acknowledged.
//!
//! A restored disk or VM snapshot is internally consistent, so no local check detects it. Yet a quorum that
//! includes such a voter can lose committed entries. The leader that received the acknowledgements can tell,
//! for as long as it leads.
//!
//! A heartbeat that names an entry missing from the log is only a hint. The node then asks the leader, at its
//! address in the membership, what this node has acknowledged. If the log is shorter than that, the node
//! marks its directory and stops permanently.

use std::sync::Arc;

use openraft::RaftState;
use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;

use crate::engine_state;
use crate::errors::StopReason;
use crate::identity::LocalNode;
use crate::rpc::client::{Peers, Target};
use crate::rpc::messages::{Reply, Request};
use crate::stop::{Stop, end};
use crate::types::{Raft, TypeConfig};
use slotkeeper_base::background;

/// Checks for a rollback whenever `suspicions` names the sender of a heartbeat with a missing entry.
pub async fn watch(
    mut suspicions: watch::Receiver<Option<u64>>,
    (raft, peers): (Raft, Peers),
    local: Arc<LocalNode>,
    stop: Stop,
) {
    while suspicions.changed().await.is_ok() {
        let leader = *suspicions.borrow_and_update();
        let Some(leader) = leader else { continue };
        if let Some(reason) = lost_entries(&raft, &peers, leader).await {
            return match background::run(move || local.note_outdated()).await {
                Ok(Err(error)) => end(&stop, StopReason::Storage(error)),
                Ok(Ok(())) | Err(_) => end(&stop, reason),
            };
        }
    }
}

/// The reason to end, if this node has acknowledged more to `leader` in the term that it is in than its log
/// has.
async fn lost_entries(raft: &Raft, peers: &Peers, leader: u64) -> Option<StopReason> {
    let address = raft.metrics().borrow_watched().membership_config.membership().get_node(&leader).cloned();
    let target = Target { node_id: leader, address: address? };
    let answered = peers.call(&target, &Request::Acknowledged, peers.timing().answer_timeout()).await;
    let Ok(Reply::Acknowledged(Some(acknowledged))) = answered else { return None };
    // Read after the leader's answer, so every entry acknowledged by then must be in the log.
    let place = |state: &RaftState<TypeConfig>| {
        (state.vote_ref().leader_id.term, state.log_ids.last().map(|last| last.index))
    };
    let (term, last) = engine_state::look(raft, place).await?;
    let is_short = last.is_none_or(|last| last < acknowledged.log_id.index);
    (term == acknowledged.term && is_short).then_some(StopReason::Outdated {
        last_index: last.unwrap_or_default(),
        acknowledged_index: acknowledged.log_id.index,
    })
}
