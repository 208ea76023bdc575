//! Carries the leader's waiting requests to the other members, so that all show the same figures.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use slotkeeper_state::FeatureLevel;

use crate::Consensus;
use crate::rpc::client::Target;
use crate::rpc::messages::Request;

/// Short, because a silent member delays the next message to the others by this time.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

impl Consensus {
    /// Sends the waiting requests to each other member, if this node leads.
    pub async fn share_waiting_requests(&self) {
        let membership = &self.shared.membership;
        // Below this level, a member may run a release that does not know the message.
        let is_understood = self.shared.replica.read().feature_level() >= FeatureLevel::EIGHT;
        if !is_understood || membership.ensure_leader().is_err() {
            return;
        }

        let request = &Request::Waiting(Arc::unwrap_or_clone(self.shared.replica.waiting_requests()));
        let metrics = membership.metrics();
        let mut calls = Vec::new();
        for (node_id, address) in metrics.membership_config.membership().nodes() {
            let target = Target { node_id: *node_id, address: address.clone() };
            if node_id != membership.raft.node_id() {
                calls.push(async move { membership.peers.call(&target, request, ANSWER_WITHIN).await });
            }
        }

        // A member that misses this message gets the next one.
        join_all(calls).await;
    }
}
