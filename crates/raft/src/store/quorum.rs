//! Sends an operation to several servers, and decides whether enough of them have answered.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver as _;
use tokio::time::timeout;

use super::messages::{CopyError, Operation, StoreReply};
use super::{ReplicatedStore, StoreError};
use crate::types::{Metrics, NodeAddress, StoredMembership};

const FIRST_ENTRY_WAIT: Duration = Duration::from_secs(2);

/// The term and the members with which one call to the store runs.
#[derive(Clone)]
pub(super) struct View {
    pub(super) term: u64,
    membership: Arc<StoredMembership>,
}

impl View {
    fn of(metrics: &Metrics) -> Self {
        Self { term: metrics.current_term, membership: Arc::clone(&metrics.membership_config) }
    }

    pub(super) fn members(&self) -> Vec<u64> {
        self.membership.membership().nodes().map(|(node_id, _)| *node_id).collect()
    }

    pub(super) fn address_of(&self, node_id: u64) -> Option<NodeAddress> {
        self.membership.membership().get_node(&node_id).cloned()
    }

    pub(super) fn voters(&self) -> Vec<u64> {
        self.membership.membership().voter_ids().collect()
    }

    /// While the voters change, both the old and the new ones must have a majority.
    pub(super) fn is_majority(&self, counts: &dyn Fn(u64) -> bool) -> bool {
        let configs = self.membership.membership().get_joint_config();
        let has_majority =
            |voters: &BTreeSet<u64>| voters.iter().filter(|id| counts(**id)).count() * 2 > voters.len();
        !configs.is_empty() && configs.iter().all(has_majority)
    }
}

/// What the servers have answered so far.
#[derive(Default)]
pub(super) struct Replies {
    pub(super) answers: BTreeMap<u64, StoreReply>,
    pub(super) errors: BTreeMap<u64, CopyError>,
}

impl Replies {
    pub(super) fn add(&mut self, node_id: u64, reply: Result<StoreReply, CopyError>) {
        match reply {
            Ok(reply) => drop(self.answers.insert(node_id, reply)),
            Err(error) => drop(self.errors.insert(node_id, error)),
        }
    }

    fn counts(&self, node_id: u64) -> bool {
        self.answers.get(&node_id).is_some_and(|reply| !reply.is_lost)
    }

    pub(super) fn have_majority(&self, view: &View) -> bool {
        view.is_majority(&|node_id| self.counts(node_id))
    }

    pub(super) fn have_all_voters(&self, view: &View) -> bool {
        view.voters().iter().all(|node_id| self.answers.contains_key(node_id))
    }

    /// Whether these servers together have every acknowledged object that still exists.
    pub(super) fn cover_the_store(&self, view: &View) -> bool {
        self.have_majority(view)
            || (self.have_all_voters(view) && view.voters().into_iter().any(|node_id| self.counts(node_id)))
    }

    /// Why they are not enough.
    pub(super) fn error(&self, view: &View) -> StoreError {
        if self.errors.values().any(|error| *error == CopyError::LaterTerm) {
            return StoreError::NotLeader;
        }

        let lost =
            self.answers.iter().filter(|(_, reply)| reply.is_lost).map(|(id, _)| (id, &CopyError::Lost));
        let causes: Vec<_> =
            lost.chain(&self.errors).map(|(id, error)| format!("node {id}: {error}")).collect();
        let is_full =
            |node_id| matches!(self.errors.get(&node_id), Some(CopyError::Full | CopyError::NoInodes));
        let lacks_only_room = !self.have_majority(view)
            && view.is_majority(&|node_id| self.counts(node_id) || is_full(node_id));
        if lacks_only_room {
            StoreError::Full(causes.join("; "))
        } else {
            StoreError::Unavailable(causes.join("; "))
        }
    }
}

impl ReplicatedStore {
    pub(super) fn view(&self) -> View {
        View::of(&self.shared.raft.metrics().borrow_watched())
    }

    /// Waits for the first entry of this leader's term. Until then, another log with other voters may win.
    pub(super) async fn leader_view(&self) -> Result<View, StoreError> {
        let mut changes = self.shared.raft.metrics();
        let established = async {
            loop {
                {
                    let metrics = changes.borrow_watched();
                    if metrics.state != ServerState::Leader {
                        return None;
                    }
                    if metrics.last_applied.is_some_and(|last| last.leader_id.term == metrics.current_term) {
                        return Some(View::of(&metrics));
                    }
                }
                changes.changed().await.ok()?;
            }
        };
        timeout(FIRST_ENTRY_WAIT, established).await.ok().flatten().ok_or(StoreError::NotLeader)
    }

    /// Returns when the replies are enough, or when all have come.
    pub(super) async fn ask_until(
        &self,
        view: &View,
        nodes: &[u64],
        operation: &Operation,
        is_enough: fn(&Replies, &View) -> bool,
    ) -> Replies {
        let mut pending = FuturesUnordered::new();
        for &node_id in nodes {
            pending.push(async move { (node_id, self.ask(view, node_id, operation.clone()).await) });
        }

        let mut replies = Replies::default();
        while let Some((node_id, reply)) = pending.next().await {
            replies.add(node_id, reply);
            if is_enough(&replies, view) {
                break;
            }
        }
        replies
    }

    pub(super) async fn ask_all(&self, view: &View, nodes: &[u64], operation: &Operation) -> Replies {
        self.ask_until(view, nodes, operation, |_, _| false).await
    }

    /// Asks every member, and fails unless the replies are enough.
    pub(super) async fn ask_quorum(
        &self,
        view: &View,
        operation: &Operation,
        is_enough: fn(&Replies, &View) -> bool,
    ) -> Result<Replies, StoreError> {
        let replies = self.ask_until(view, &view.members(), operation, is_enough).await;
        if is_enough(&replies, view) { Ok(replies) } else { Err(replies.error(view)) }
    }
}
