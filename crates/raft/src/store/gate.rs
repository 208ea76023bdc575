//! Holds a change of the voters back until the new voters have the objects.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::sync::OwnedRwLockWriteGuard;
use tokio::time::{sleep, timeout};
use uuid::Uuid;

use super::quorum::View;
use super::tracker::{Comparison, TrackedCopy};
use super::{ReplicatedStore, Replication};
use crate::errors::{MembershipConflict, MembershipError};
use crate::membership::Membership;

/// The copying goes on afterwards, and the caller asks again.
const COPY_WAIT: Duration = Duration::from_secs(4);
const PAUSE: Duration = Duration::from_millis(20);
/// How long a verification of a copy counts.
const VERIFIED_FOR: Duration = Duration::from_secs(3_600);

fn is_verified(copy: &TrackedCopy) -> bool {
    copy.verified_at.is_some_and(|at| at.elapsed() < VERIFIED_FOR)
}

impl Membership {
    /// Waits until the store is safe with these `voters`. It takes no write while the guard lives.
    pub(crate) async fn prepare_store_for(
        &self,
        voters: &BTreeSet<u64>,
    ) -> Result<Option<OwnedRwLockWriteGuard<()>>, MembershipError> {
        let Some(shared) = self.store.get() else { return Ok(None) };
        let replication = Replication { shared: Arc::clone(shared) };
        // Only then is the state recent enough to tell which store the cluster has.
        let view =
            replication.store(Uuid::nil()).leader_view().await.map_err(|_| MembershipError::NoQuorum)?;
        let Some(store) = replication.current() else { return Ok(None) };

        let preparing = async {
            store.wait_for_copies(&view, voters, |copy| copy.comparison == Comparison::Done).await;
            if let Some(survivor) = store.unverified_survivor(&view, voters) {
                store
                    .tracker()
                    .copy(&view, survivor)
                    .into_iter()
                    .for_each(|copy| copy.needs_verification = true);
                store.wait_for_copies(&view, voters, is_verified).await;
            }

            let guard = Arc::clone(&shared.writes).write_owned().await;
            // A copy may have been lost since the last poll.
            let mut nodes = store.tracker().nodes_where(TrackedCopy::answers);
            nodes.retain(|node_id| voters.contains(node_id));
            join_all(nodes.into_iter().map(|node_id| store.poll(&view, node_id))).await;
            store.wait_for_copies(&view, voters, TrackedCopy::is_complete).await;
            guard
        };
        let guard = timeout(COPY_WAIT, preparing).await;

        self.ensure_leader()?;
        if store.view().term != view.term {
            return Err(MembershipError::NoQuorum);
        }
        guard.map(Some).map_err(|_| self.refusal_by(&store, &view, voters).into())
    }

    fn refusal_by(&self, store: &ReplicatedStore, view: &View, voters: &BTreeSet<u64>) -> MembershipConflict {
        let Some(node_id) = store.lagging_voter(view, voters, TrackedCopy::is_complete) else {
            let Some(survivor) = store.unverified_survivor(view, voters) else {
                return MembershipConflict::InProgress;
            };
            return MembershipConflict::NoSuccessor(format!(
                "the leader is still verifying the store of member {survivor}, which is going to have the only \
                 copy; try again later"
            ));
        };
        let problem = store.tracker().copy(view, node_id).and_then(|copy| copy.problem().cloned());
        let cause = problem.map(|problem| format!(" ({problem})")).unwrap_or_default();
        let reason = format!(
            "member {node_id} has not copied the store yet{cause}; try again when `slotkeeper store status` \
             shows its copy as complete"
        );

        match self.metrics().membership_config.membership().get_node(&node_id) {
            Some(node) if !view.voters().contains(&node_id) => {
                MembershipConflict::NewNode { address: node.peer_addr.clone(), reason }
            }
            _ => MembershipConflict::NoSuccessor(reason),
        }
    }
}

impl ReplicatedStore {
    async fn wait_for_copies(&self, view: &View, voters: &BTreeSet<u64>, is_ready: fn(&TrackedCopy) -> bool) {
        while self.lagging_voter(view, voters, is_ready).is_some() && self.view().term == view.term {
            self.shared.urgency.notify_waiters();
            sleep(PAUSE).await;
        }
    }

    /// The last voter of a cluster that shrinks. No other copy could mend its damage afterwards.
    fn unverified_survivor(&self, view: &View, voters: &BTreeSet<u64>) -> Option<u64> {
        let becomes_alone = voters.len() == 1 && view.voters().len() > 1;
        if becomes_alone { self.lagging_voter(view, voters, is_verified) } else { None }
    }

    /// A new voter must be ready, and so many of the others that every majority has a ready one.
    fn lagging_voter(
        &self,
        view: &View,
        voters: &BTreeSet<u64>,
        is_ready: fn(&TrackedCopy) -> bool,
    ) -> Option<u64> {
        let mut tracker = self.tracker();
        let mut lagging: Vec<u64> = voters.iter().copied().collect();
        lagging.retain(|node_id| !tracker.copy(view, *node_id).is_some_and(|copy| is_ready(copy)));

        let newcomer = lagging.iter().find(|node_id| !view.voters().contains(node_id));
        newcomer.or(lagging.get(voters.len() / 2)).copied()
    }
}
