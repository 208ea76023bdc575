//! Carries the alarms of the other members to the leader.

use std::collections::BTreeMap;

use futures::future::join_all;

use super::VOTER_WITHIN;
use crate::Consensus;
use crate::rpc::client::Target;
use crate::rpc::messages::{Reply, Request};

impl Consensus {
    /// Offers this node's alarms, as codes and texts. The leader gets those of each other member that
    /// answers.
    pub async fn exchange_alarms(&self, own: Vec<(String, String)>) -> BTreeMap<u64, Vec<(String, String)>> {
        self.shared.server.alarms.send_replace(own);
        let membership = &self.shared.membership;
        if membership.ensure_leader().is_err() {
            return BTreeMap::new();
        }
        let (metrics, mut calls) = (membership.metrics(), Vec::new());
        for (node_id, address) in metrics.membership_config.membership().nodes() {
            let target = Target { node_id: *node_id, address: address.clone() };
            if node_id != membership.raft.node_id() {
                calls.push(async move {
                    match membership.peers.call(&target, &Request::Alarms, VOTER_WITHIN).await {
                        Ok(Reply::Alarms(alarms)) => Some((target.node_id, alarms)),
                        _ => None,
                    }
                });
            }
        }
        join_all(calls).await.into_iter().flatten().collect()
    }
}
