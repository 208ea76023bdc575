//! Split-brain guard: stops a node of a cluster that `slotkeeper recover` has superseded.
//!
//! If two of three lost machines come back, they form a majority that knows nothing of the new cluster. They
//! can discover it if one of its servers runs at a former member's address.
//!
//! A node that is refused by another cluster asks for that cluster's id, at the address in its own
//! membership. If the id shows a later recovery from the same logs, the node marks its directory and stops
//! permanently. Unrelated clusters and unsolicited messages are ignored, so a recovery drill on copies cannot
//! stop a healthy cluster by contacting it.

use std::sync::Arc;
use std::time::Duration;

use slotkeeper_state::ClusterId;
use tokio::time::sleep;
use uuid::Uuid;

use crate::errors::StopReason;
use crate::identity::LocalNode;
use crate::rpc::client::{Peers, Target};
use crate::rpc::messages::{HelloReply, PeerStanding, Reply, Request};
use crate::stop::{Stop, end};
use slotkeeper_base::background;

/// Interval between requests; refusals come with every heartbeat.
const ASK_EVERY: Duration = Duration::from_secs(1);

/// Looks into refusals by nodes of other clusters until this node ends.
pub async fn watch(peers: Peers, local: Arc<LocalNode>, stop: Stop) {
    let mut refusals = peers.estranged();
    loop {
        let refused_by = refusals.borrow_and_update().clone();
        if let Some(target) = refused_by {
            let found = cluster_of(&peers, &target).await.map(ClusterId);
            let own = local.standing().map(|standing| ClusterId(standing.cluster_id));
            if let (Some(found), Some(own)) = (found, own)
                && own.is_succeeded_by(found)
            {
                return give_way(found, target, &local, &stop).await;
            }
            sleep(ASK_EVERY).await;
        }
        if refusals.changed().await.is_err() {
            return;
        }
    }
}

/// The cluster of the member that answers at the address of `target`.
async fn cluster_of(peers: &Peers, target: &Target) -> Option<Uuid> {
    match peers.call(target, &Request::Hello, peers.timing().answer_timeout()).await {
        Ok(Reply::Hello(HelloReply { standing: PeerStanding::Member { cluster_id, .. }, .. })) => {
            Some(cluster_id)
        }
        _ => None,
    }
}

async fn give_way(successor: ClusterId, found_at: Target, local: &LocalNode, stop: &Stop) {
    let directory = local.directory().clone();
    let noted = background::run(move || directory.note_successor(successor.restore_epoch())).await;
    let reason = match noted {
        Ok(Err(error)) => StopReason::Storage(error),
        // If no thread could note it, the next start finds the successor again.
        Ok(Ok(())) | Err(_) => {
            StopReason::Succeeded { cluster_id: successor.0, peer_addr: found_at.address.peer_addr }
        }
    };
    end(stop, reason);
}
