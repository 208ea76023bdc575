//! Leadership transfer.
//!
//! Only a responsive voter is chosen; without one, the leader does not step down. The caller learns which
//! node leads afterwards.

use std::time::Duration;

use openraft::async_runtime::{Instant as _, WatchReceiver};
use tokio::time::{Instant, timeout, timeout_at};

use crate::errors::{MembershipConflict, MembershipError};
use crate::fitness::reports::Reports;
use crate::membership::{Membership, entries_behind, is_caught_up, leader_other_than};
use crate::status::Member;
use crate::types::Metrics;

type Result<T> = std::result::Result<T, MembershipError>;

impl Membership {
    /// Transfers leadership to `to`, or to the fittest voter, and returns the new leader. Naming the current
    /// leader succeeds, because the request may be a retry.
    pub(crate) async fn transfer(&self, to: Option<u64>) -> Result<Member> {
        let _changing = self.begin_change().await?;
        self.ensure_leader()?;
        let metrics = self.metrics();
        let own = metrics.membership_config.membership().get_node(&metrics.id);
        if let Some(address) = own.filter(|_| to == Some(metrics.id)) {
            return Ok(Member::new(metrics.id, address));
        }
        self.hand_over(to).await
    }

    pub(crate) async fn hand_over(&self, to: Option<u64>) -> Result<Member> {
        let successor = self.wait_for_successor(to).await?;
        self.raft.trigger().transfer_leader(successor).await.map_err(|_| MembershipError::Stopped)?;
        // If the successor cannot take over, the voters elect a leader within this time.
        let within = self.transfer_timeout();
        let mut metrics = self.raft.metrics();
        let own = *self.raft.node_id();
        let changed = timeout(within, async {
            loop {
                if let Some(member) = leader_other_than(&metrics.borrow_watched(), own) {
                    return Ok(member);
                }
                metrics.changed().await.map_err(|_| MembershipError::Stopped)?;
            }
        });
        changed.await.unwrap_or_else(|_| {
            // A server with a blocked peer port never hears the new leader. The caller asks another server.
            if self.fitness.has_other_leader() {
                return Err(MembershipError::NotLeader { leader: None });
            }
            Err(no_successor(format!("node {successor} did not take over within {within:?}")))
        })
    }

    pub(crate) fn transfer_timeout(&self) -> Duration {
        self.timing.lease() * 5 + self.peers.slowness().election_allowance() * 2
    }

    /// Picks the successor. Waits up to one lease, because a new leader has not heard from every voter yet.
    async fn wait_for_successor(&self, to: Option<u64>) -> Result<u64> {
        let lease = self.peers.slowness().leader_lease();
        let deadline = Instant::now() + lease;
        let mut metrics = self.raft.metrics();
        loop {
            let known = self.metrics();
            let found = successor(&known, to, lease, &self.fitness);
            let is_missing =
                matches!(found, Err(MembershipError::Conflict(MembershipConflict::NoSuccessor(_))));
            let may_come = is_missing && known.membership_config.voter_ids().any(|voter| voter != known.id);
            if !may_come || !matches!(timeout_at(deadline, metrics.changed()).await, Ok(Ok(()))) {
                return found;
            }
        }
    }
}

/// Whether a voter has answered the leader recently.
fn is_live(metrics: &Metrics, voter: u64, lease: Duration) -> bool {
    let heard = metrics.heartbeat.as_ref().and_then(|heartbeat| *heartbeat.get(&voter)?);
    voter == metrics.id || heard.is_some_and(|heard| heard.into_inner().elapsed() < lease * 2)
}

/// The voter that was asked for, or else the fittest one that answers, and among equals the longest log.
fn successor(metrics: &Metrics, to: Option<u64>, lease: Duration, fitness: &Reports) -> Result<u64> {
    let voters = metrics.membership_config.voter_ids().filter(|voter| *voter != metrics.id);
    let mut live: Vec<u64> = voters.filter(|voter| is_live(metrics, *voter, lease)).collect();
    match to {
        Some(to) if live.contains(&to) => Ok(to),
        Some(to) if metrics.membership_config.membership().get_node(&to).is_none() => {
            Err(MembershipError::UnknownMember(to))
        }
        Some(to) => Err(no_successor(format!("node {to} is no other voter that answers"))),
        None => {
            let assessment = fitness.assess(metrics);
            live.sort_by_key(|voter| {
                let behind = entries_behind(metrics, *voter).unwrap_or(u64::MAX);
                (!is_caught_up(metrics, *voter), assessment.possible_faults(*voter), behind, *voter)
            });
            live.first().copied().ok_or_else(|| no_successor("no other voter answers".to_owned()))
        }
    }
}

fn no_successor(reason: String) -> MembershipError {
    MembershipConflict::NoSuccessor(reason).into()
}
