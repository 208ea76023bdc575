//! Applies the start of leadership sessions and the assignment of node ids.
//!
//! Only the most recent session is valid. A node id is never issued twice, except to the same data directory
//! at the same address.

use std::sync::Arc;

use uuid::Uuid;

use crate::SessionStart;
use crate::apply::shape::{check_length, check_room};
use crate::apply::{RoundInProgress, Transaction};
use crate::codec::FeatureLevel;
use crate::event::Event;
use crate::hash::ValueHasher;
use crate::idempotency::Keeping;
use crate::ids::SessionNumber;
use crate::limits;
use crate::outcome::{Applied, Outcome, Rejection, Reply};
use crate::state::{MintedNode, State};
use crate::{ClusterStore, Settings};

impl State {
    /// Applies the beginning of a session. The first one sets the cluster, its clock and its feature level.
    pub(crate) fn begin_session(&mut self, start: &SessionStart, level: FeatureLevel) -> Applied {
        let mut hasher = ValueHasher::default();
        hasher.write(&(self.chain, "begin", start));

        let revision = self.revision.next();
        let mut events = Vec::new();
        let result = if self.cluster.is_some_and(|cluster| cluster != start.cluster) {
            Err(Rejection::WrongCluster)
        } else {
            match self.cluster {
                None => self.now = start.at,
                Some(_) => self.advance_clock(start.at),
            }
            if self.cluster.is_none() && is_supported_raise(self.feature_level(), level) {
                self.feature_level = level;
                events.push(Event::FeatureLevelRaised { level });
                if level >= FeatureLevel::SIX {
                    self.store = ClusterStore::Undecided;
                }
                if level >= FeatureLevel::SEVEN {
                    self.settings = Settings::of_new_cluster();
                }
            }

            // From here on, `apply` rejects the rounds of every earlier session.
            self.cluster = Some(start.cluster);
            self.session = SessionNumber(revision.0);
            self.session_node = start.node_id;
            events.push(Event::SessionBegan { session: self.session, node_id: start.node_id });
            Ok(Reply::Done)
        };

        let outcome = Outcome { result: Arc::new(result), revision, replayed: false };
        hasher.write(&outcome);
        self.end_round(RoundInProgress {
            revision,
            is_current: true,
            keeping: Keeping::RetentionAtAnyRate,
            hasher,
            outcomes: vec![outcome],
            events,
        })
    }
}

impl Transaction<'_> {
    pub(crate) fn raise_feature_level(&mut self, level: FeatureLevel) -> Result<Reply, Rejection> {
        if is_supported_raise(self.state.feature_level(), level) {
            let before = std::mem::replace(&mut self.state.feature_level, level);
            let reaches = |step: FeatureLevel| before < step && step <= level;
            if reaches(FeatureLevel::FIVE) {
                self.create_people();
            }

            let now = self.state.now;
            for queue in self.state.queues.values_mut() {
                queue.meter.advance(&queue.used, now);
            }
            self.open_accounts();
            if reaches(FeatureLevel::SEVEN) {
                self.extend_limits_to_gpu_devices();
            }
            self.events.push(Event::FeatureLevelRaised { level });
        }
        Ok(Reply::Done)
    }

    /// Issues a node id. A repeated request gets the same id.
    pub(crate) fn mint_node_id(&mut self, peer_addr: &str, incarnation: Uuid) -> Result<Reply, Rejection> {
        let is_same_node =
            |node: &&MintedNode| node.incarnation == incarnation && node.peer_addr == peer_addr;
        if let Some(node) = self.state.minted_nodes.iter().find(is_same_node) {
            return Ok(Reply::NodeId(node.node_id));
        }

        check_length("peer_addr", peer_addr.len(), limits::ADDRESS_BYTES_MAX)?;
        check_room("node ids", self.state.minted_nodes.len(), limits::MINTED_NODES_MAX)?;

        let node_id =
            self.state.counters.node_id.checked_add(1).expect("a 64-bit counter is never exhausted");
        self.state.counters.node_id = node_id;
        self.state.minted_nodes.push(MintedNode { node_id, incarnation, peer_addr: peer_addr.to_owned() });
        self.events.push(Event::NodeIdMinted { node_id });
        Ok(Reply::NodeId(node_id))
    }
}

/// Whether `level` is a raise that this release supports. A record with a newer level has a newer format
/// version, so this release never applies it.
fn is_supported_raise(current: FeatureLevel, level: FeatureLevel) -> bool {
    current < level && level <= FeatureLevel::NEWEST
}
