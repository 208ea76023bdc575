//! A node whose cluster was given up for lost, and comes back beside the one that `slotkeeper recover` has begun in its place.
//!
//! Two of three that were lost are a majority when their machines start again, and know nothing of the new cluster. But where they look for the third
//! they find a server of it, if it was started at the address of a former member.
//!
//! What it promises: who is refused by a node of another cluster asks it for its own, at the address that the membership has for the member that was
//! there; if that one was begun later from the same logs, which its id says, the node ends for ever, and the directory remembers it. What it must not
//! do: end because of any other cluster, or believe who was not asked: a new cluster that was only begun for practice, from copies, must not end a
//! healthy one by calling it. Tested in `tests/consensus/succession.rs`.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use uuid::Uuid;

use crate::background;
use crate::consensus::errors::StopReason;
use crate::consensus::identity::LocalNode;
use crate::consensus::rpc::client::{Peers, Target};
use crate::consensus::rpc::messages::{HelloReply, PeerStanding, Reply, Request};
use crate::consensus::start::{Stop, end};
use crate::domain::ClusterId;

/// Between two questions; refusals come with every heartbeat.
const ASK_EVERY: Duration = Duration::from_secs(1);

/// Looks into refusals by nodes of other clusters until this node ends.
pub(crate) async fn watch(peers: Peers, local: Arc<LocalNode>, stop: Stop) {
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
