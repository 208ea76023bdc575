//! Removal probe: an initial member with an empty log asks whether it is still a member.
//!
//! A member with entries learns of its removal when it campaigns. One without entries has no membership in
//! its log, so it never campaigns, and no peer contacts it. It therefore polls the peers saved at bootstrap
//! until it receives an entry or learns of its removal, which `rpc/client.rs` records.
//!
//! A joining node must not probe: it is not a member yet and would appear to have been removed.

use std::time::Duration;

use futures::future::join_all;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::VoteRequest;
use tokio::time::sleep;

use crate::identity::{JoinPhase, Standing};
use crate::rpc::client::{Peers, Target};
use crate::rpc::messages::Request;
use crate::types::{Raft, TypeConfig, Vote};

/// Interval between two rounds of questions; long enough for a cluster that is being founded.
const ASK_EVERY: Duration = Duration::from_secs(3);

/// Probes until this node has a log entry. Returns at once unless the node is founding a cluster.
pub(crate) async fn ask_whether_it_was_removed(raft: Raft, peers: Peers, standing: Standing) {
    if standing.phase != JoinPhase::Founding {
        return;
    }
    let others = standing.members.into_iter().filter(|(node_id, _)| *node_id != standing.node_id);
    let others: Vec<Target> = others.map(|(node_id, address)| Target { node_id, address }).collect();
    // A pre-vote for term 0 is never granted and changes nothing, but a peer that knows of the removal
    // reports it.
    let question =
        Request::PreVote(VoteRequest::<TypeConfig>::new(Vote::new(0, standing.node_id), None).into());
    loop {
        sleep(ASK_EVERY).await;
        if raft.metrics().borrow_watched().last_log_index.is_some() {
            return;
        }
        let within = peers.timing().answer_timeout();
        join_all(others.iter().map(|other| peers.call(other, &question, within))).await;
    }
}
