//! Membership changes.
//!
//! - One change runs at a time, and completes even if its caller is cancelled.
//! - A node id is never used for two data directories.
//! - No change leaves fewer responsive voters than a quorum.
//! - Only a member itself changes its address (`moves`).
//!
//! `bootstrap` creates or joins a cluster, and `replacement` swaps a voter. `removal_probe`, `rollback_guard`
//! and `superseded_guard` detect a node that must no longer take part.

mod alarms;
pub(crate) mod bootstrap;
pub(crate) mod moves;
mod releases;
pub(crate) mod removal_probe;
pub(crate) mod replacement;
pub(crate) mod rollback_guard;
pub(crate) mod superseded_guard;
mod waiting;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use futures::FutureExt as _;
use futures::future::join_all;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, ForwardReason, ForwardToLeader, RaftError};
use openraft::{ChangeMembers, ServerState};
use slotkeeper_base::logging;
use slotkeeper_base::sync::locked;
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, timeout};
use uuid::Uuid;

use self::bootstrap::{FIRST_MEMBERS_MAX, hello};
use crate::errors::{MembershipConflict, MembershipError};
use crate::fitness::reports::Reports;
use crate::identity::LocalNode;
use crate::proposals::leader;
use crate::replica::Replica;
use crate::rpc::client::{CallError, Peers, Target, ask_address};
use crate::rpc::dialer::Dialer;
use crate::rpc::messages::{
    Addresses, Adoption, Endpoint, HelloReply, PeerStanding, Refusal, Reply, Request,
};
use crate::status::Member;
use crate::timing::Timing;
use crate::types::{Metrics, NodeAddress, Raft, TypeConfig};

/// How long a change waits for one that is about to end.
const CHANGE_BEGINS_WITHIN: Duration = Duration::from_secs(2);
/// Timeout for a new node's response.
const NEW_NODE_WITHIN: Duration = Duration::from_secs(5);
/// Timeout for pinging a member, as before a membership change.
const VOTER_WITHIN: Duration = Duration::from_secs(2);
/// How long a promotion waits for the learner to catch up.
const CATCH_UP_WITHIN: Duration = Duration::from_secs(10);
/// Largest lag, in entries, of a learner to promote, or of a voter that takes over from an unfit leader.
pub(crate) const BEHIND_MAX: u64 = 100;
/// A removed node that can not be told so in this time learns it when it stands for election.
const NOTICE_WITHIN: Duration = Duration::from_secs(5);

type Result<T> = std::result::Result<T, MembershipError>;
type Changes = ChangeMembers<u64, NodeAddress>;

/// Gives out node ids through the log, so that none is ever given twice.
#[async_trait]
pub trait NodeIdMinter: Send + Sync {
    /// The number for this data directory; the same one again for the same address and incarnation.
    ///
    /// # Errors
    /// A sentence for the operator.
    async fn mint(&self, peer_addr: &str, incarnation: Uuid) -> std::result::Result<u64, String>;
}

/// The shared context of membership changes.
pub(crate) struct Membership {
    pub(crate) raft: Raft,
    pub(crate) peers: Peers,
    pub(crate) dialer: Dialer,
    pub(crate) local: Arc<LocalNode>,
    pub(crate) timing: Timing,
    pub(crate) minter: Mutex<Option<Arc<dyn NodeIdMinter>>>,
    /// Held during a change.
    pub(crate) changing: Arc<tokio::sync::Mutex<()>>,
    pub(crate) replica: Replica,
    pub(crate) fitness: Arc<Reports>,
    pub(crate) store: OnceLock<Arc<crate::store::Shared>>,
}

impl Membership {
    /// Takes the change lock. Waits briefly, because a client may see a new learner and promote it just
    /// before the change that added it ends.
    pub(crate) async fn begin_change(&self) -> Result<OwnedMutexGuard<()>> {
        let begun = timeout(CHANGE_BEGINS_WITHIN, Arc::clone(&self.changing).lock_owned()).await;
        begun.map_err(|_| MembershipConflict::InProgress.into())
    }

    /// Takes the node at these addresses in, without a vote. Calling it again for the same node changes
    /// nothing.
    pub(crate) async fn add(&self, api_addr: &str, peer_addr: &str) -> Result<Member> {
        let _changing = self.begin_change().await?;
        self.ensure_leader()?;
        let refuse = |reason: String| MembershipConflict::NewNode { address: peer_addr.to_owned(), reason };
        let asked = hello(&self.dialer, peer_addr, self.local.endpoint()).await;
        let newcomer = asked.map_err(|error| refuse(error.to_string()))?;
        if newcomer.address.api_addr != api_addr || newcomer.address.peer_addr != peer_addr {
            return Err(refuse(format!("the node calls itself {}", newcomer.address)).into());
        }
        let displaced = self.displaced_learners(&newcomer);
        if let Some(known) = self.known(&newcomer, &displaced)? {
            return Ok(known);
        }
        if !displaced.is_empty() {
            logging::info!(?displaced, %peer_addr, "a new node has the address of a learner, which is removed");
            self.change(Changes::RemoveNodes(displaced), true).await?;
        }
        let minter = locked(&self.minter).clone();
        let minter =
            minter.ok_or_else(|| MembershipConflict::Mint("the node is still starting".to_owned()))?;
        let minted =
            minter.mint(peer_addr, newcomer.address.incarnation).await.map_err(MembershipConflict::Mint)?;
        let node_id = FIRST_MEMBERS_MAX + minted;
        self.check_supports_level(&Target { node_id, address: newcomer.address.clone() }).await?;
        self.adopt(&newcomer, node_id).await?;
        let address = newcomer.address;
        let added =
            timeout(self.change_within(), self.raft.add_learner(node_id, address.clone(), false)).await;
        self.settled(added)?;
        logging::info!(node = node_id, %address, "a node has joined as a learner");
        Ok(Member::new(node_id, &address))
    }

    /// Learners whose address now belongs to the empty `newcomer`: they were lost before promotion. Never
    /// includes a voter.
    fn displaced_learners(&self, newcomer: &HelloReply) -> BTreeSet<u64> {
        let metrics = self.metrics();
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let has_address = |member: &NodeAddress| {
            member.incarnation != newcomer.address.incarnation
                && member.peer_addr == newcomer.address.peer_addr
        };
        let learners = membership.nodes().filter(|(id, member)| !voters.contains(id) && has_address(member));
        if newcomer.standing == PeerStanding::Empty {
            learners.map(|(id, _)| *id).collect()
        } else {
            BTreeSet::new()
        }
    }

    /// The member that `newcomer` already is, if any. Fails if it cannot join, even with `displaced` removed.
    fn known(&self, newcomer: &HelloReply, displaced: &BTreeSet<u64>) -> Result<Option<Member>> {
        let metrics = self.metrics();
        let address = &newcomer.address;
        let refuse = |reason: String| {
            Err(MembershipConflict::NewNode { address: address.peer_addr.clone(), reason }.into())
        };
        let members = metrics.membership_config.membership().nodes();
        for (id, member) in members.filter(|(id, _)| !displaced.contains(id)) {
            if member.incarnation == address.incarnation {
                return Ok(Some(Member::new(*id, member)));
            }
            if member.peer_addr == address.peer_addr || member.api_addr == address.api_addr {
                return refuse(format!(
                    "member {id} has this address; replace it (--replace {id}), or remove it first"
                ));
            }
        }
        let ours = self.local.standing().map(|standing| standing.cluster_id);
        match newcomer.standing {
            PeerStanding::Empty => Ok(None),
            PeerStanding::Adopted { cluster_id, .. } if Some(cluster_id) == ours => Ok(None),
            PeerStanding::Member { cluster_id, node_id } if Some(cluster_id) == ours => {
                refuse(format!("it was member {node_id} and was removed; move its data directory away"))
            }
            PeerStanding::Adopted { cluster_id, .. } | PeerStanding::Member { cluster_id, .. } => {
                refuse(format!("it belongs to cluster {cluster_id}"))
            }
        }
    }

    /// Sends the newcomer its identity, and waits until it is persisted.
    async fn adopt(&self, newcomer: &HelloReply, node_id: u64) -> Result<()> {
        let standing = self.local.standing().ok_or(MembershipError::Stopped)?;
        let metrics = self.metrics();
        let members = metrics.membership_config.membership().nodes().map(|(id, node)| (*id, node.clone()));
        let adoption = Adoption {
            cluster_id: standing.cluster_id,
            node_id,
            members: members.collect(),
            is_founding: false,
        };
        let HelloReply { address, .. } = newcomer;
        let to = Endpoint { node_id, incarnation: address.incarnation };
        let addresses = Addresses { cluster_id: standing.cluster_id, from: self.local.endpoint(), to };
        let request = Request::Adopt(adoption);
        let asked =
            ask_address(&self.dialer, &address.peer_addr, (addresses, &request), NEW_NODE_WITHIN).await;
        match asked {
            Ok(Reply::Done) => Ok(()),
            Ok(_) => Err(self.new_node(address, "it answered something else")),
            Err(error) => Err(self.new_node(address, &error.to_string())),
        }
    }

    fn new_node(&self, address: &NodeAddress, reason: &str) -> MembershipError {
        MembershipConflict::NewNode { address: address.peer_addr.clone(), reason: reason.to_owned() }.into()
    }

    /// Gives a learner a vote, once it has received the log. A member that has one keeps it: the request may
    /// be a retry.
    pub(crate) async fn promote(&self, node_id: u64) -> Result<Member> {
        let _changing = self.begin_change().await?;
        self.ensure_leader()?;
        let metrics = self.metrics();
        let membership = metrics.membership_config.membership();
        let address = membership.get_node(&node_id).ok_or(MembershipError::UnknownMember(node_id))?;
        let _paused_store = if membership.voter_ids().all(|voter| voter != node_id) {
            self.wait_until_caught_up(node_id).await?;
            // A dead voter counts towards the quorum size, which could make its own removal impossible.
            self.check_answers(node_id, address).await?;
            self.check_quorum_of(membership.voter_ids().chain([node_id]).collect()).await?;
            self.prepare_store_for(&self.voters_after(Some(node_id), None)).await?
        } else {
            None
        };
        // Also for a voter: the change that gave it the vote may not be committed yet.
        self.change(Changes::AddVoterIds(BTreeSet::from([node_id])), true).await?;
        logging::info!(node = node_id, "a member was promoted to a voter");
        Ok(Member::new(node_id, address))
    }

    /// A change starts from the voters with which an interrupted one was to end.
    fn voters_after(&self, added: Option<u64>, removed: Option<u64>) -> BTreeSet<u64> {
        let metrics = self.metrics();
        let voters = metrics.membership_config.membership().get_joint_config().last().into_iter().flatten();
        voters.copied().filter(|voter| Some(*voter) != removed).chain(added).collect()
    }

    pub(crate) async fn wait_until_caught_up(&self, node_id: u64) -> Result<()> {
        let until = Instant::now() + CATCH_UP_WITHIN;
        let mut metrics = self.raft.metrics();
        loop {
            let entries_behind = entries_behind(&metrics.borrow_watched(), node_id);
            match entries_behind {
                Some(behind) if behind <= BEHIND_MAX => return Ok(()),
                None => self.ensure_leader()?,
                Some(_) => {}
            }
            let entries_behind = entries_behind.unwrap_or(u64::MAX);
            if !matches!(tokio::time::timeout_at(until, metrics.changed()).await, Ok(Ok(()))) {
                return Err(MembershipConflict::NotCaughtUp { node_id, entries_behind }.into());
            }
        }
    }

    /// Removes a member permanently.
    pub(crate) async fn remove(&self, node_id: u64) -> Result<Member> {
        let _changing = self.begin_change().await?;
        self.ensure_leader()?;
        let metrics = self.metrics();
        let membership = metrics.membership_config.membership();
        let address =
            membership.get_node(&node_id).cloned().ok_or(MembershipError::UnknownMember(node_id))?;
        let is_voter = membership.voter_ids().any(|voter| voter == node_id);
        if is_voter {
            let left: BTreeSet<u64> = membership.voter_ids().filter(|voter| *voter != node_id).collect();
            if left.is_empty() {
                return Err(MembershipConflict::LastVoter(node_id).into());
            }
            self.check_quorum_of(left).await?;
        }
        if node_id == metrics.id {
            let leader = self.hand_over(None).await?;
            return Err(MembershipError::NotLeader { leader: Some(leader) });
        }
        let ids = BTreeSet::from([node_id]);
        if is_voter {
            let _paused_store = self.prepare_store_for(&self.voters_after(None, Some(node_id))).await?;
            self.change(Changes::RemoveVoters(ids), false).await?;
        } else {
            self.change(Changes::RemoveNodes(ids), true).await?;
        }
        logging::info!(node = node_id, %address, "a member was removed");
        let removed = Member::new(node_id, &address);
        self.give_notice(Target { node_id, address });
        Ok(removed)
    }

    /// Whether this member answers now; what it did a moment ago does not count.
    pub(crate) async fn check_answers(&self, node_id: u64, address: &NodeAddress) -> Result<()> {
        let target = Target { node_id, address: address.clone() };
        self.greet(&target).await.map_err(|_| MembershipConflict::Silent(node_id).into())
    }

    /// Pings a member. Fails with `WrongIncarnation` if another node now has its address.
    pub(crate) async fn greet(&self, member: &Target) -> std::result::Result<(), CallError> {
        match self.peers.call(member, &Request::Hello, VOTER_WITHIN).await? {
            Reply::Hello(hello) if hello.address.incarnation == member.address.incarnation => Ok(()),
            _ => Err(CallError::Refused(Refusal::WrongIncarnation)),
        }
    }

    /// Pings the future voters `left`, and refuses the change unless a quorum of them answers.
    async fn check_quorum_of(&self, left: BTreeSet<u64>) -> Result<()> {
        let metrics = self.metrics();
        let membership = metrics.membership_config.membership();
        let asked = left.iter().filter(|voter| **voter != metrics.id).filter_map(|voter| {
            let target = Target { node_id: *voter, address: membership.get_node(voter)?.clone() };
            Some(async move { self.greet(&target).await.is_ok() })
        });
        let answered = join_all(asked).await.into_iter().filter(|answered| *answered).count();
        let live_after = answered + usize::from(left.contains(&metrics.id));
        let (voters_after, quorum_after) = (left.len(), left.len() / 2 + 1);
        if live_after < quorum_after {
            return Err(MembershipConflict::WouldLoseQuorum { voters_after, live_after, quorum_after }.into());
        }
        Ok(())
    }

    /// Notifies a node of its removal, in the background.
    pub(crate) fn give_notice(&self, target: Target) {
        let peers = self.peers.clone();
        tokio::spawn(
            async move {
                let until = Instant::now() + NOTICE_WITHIN;
                while Instant::now() < until {
                    if peers.call(&target, &Request::Removed, NEW_NODE_WITHIN).await.is_ok() {
                        break;
                    }
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
                peers.forget(target.node_id);
            }
            .boxed(),
        );
    }

    /// Finishes a change that a leader before this one began and did not end.
    pub(crate) async fn finish_interrupted(&self) -> Result<()> {
        let _changing = self.begin_change().await?;
        let metrics = self.metrics();
        let is_joint = metrics.membership_config.membership().get_joint_config().len() > 1;
        if metrics.state != ServerState::Leader || !is_joint {
            return Ok(());
        }
        logging::warn!("finishing a change of the membership that was interrupted");
        self.change(Changes::AddVoterIds(BTreeSet::new()), false).await
    }

    pub(crate) async fn change(&self, changes: Changes, keep_as_learners: bool) -> Result<()> {
        let changed =
            timeout(self.change_within(), self.raft.change_membership(changes, keep_as_learners)).await;
        self.settled(changed)
    }

    fn change_within(&self) -> Duration {
        Duration::from_millis(self.timing.proposal_timeout_ms)
    }

    fn settled<T>(
        &self,
        changed: std::result::Result<
            std::result::Result<T, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>,
            tokio::time::error::Elapsed,
        >,
    ) -> Result<()> {
        match changed {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(RaftError::APIError(error))) => Err(self.refusal(error)),
            Ok(Err(RaftError::Fatal(_))) => Err(MembershipError::Stopped),
            Err(_) => Err(MembershipError::Unknown),
        }
    }

    fn refusal(&self, error: ClientWriteError<TypeConfig>) -> MembershipError {
        match error {
            ClientWriteError::ForwardToLeader(ForwardToLeader {
                reason: ForwardReason::LeaseExpired,
                ..
            }) => MembershipError::NoQuorum,
            ClientWriteError::ForwardToLeader(forward) => {
                MembershipError::NotLeader { leader: leader(&self.raft, &forward) }
            }
            ClientWriteError::ChangeMembershipError(ChangeMembershipError::InProgress(_)) => {
                MembershipConflict::InProgress.into()
            }
            ClientWriteError::ChangeMembershipError(ChangeMembershipError::LearnerNotFound(missing)) => {
                MembershipError::UnknownMember(missing.node_id)
            }
            other => {
                logging::warn!(error = %other, "a change of the membership was not confirmed");
                MembershipError::Unknown
            }
        }
    }

    pub(crate) fn ensure_leader(&self) -> Result<()> {
        let metrics = self.metrics();
        if metrics.running_state.is_err() {
            return Err(MembershipError::Stopped);
        }
        if metrics.state == ServerState::Leader {
            return Ok(());
        }
        Err(MembershipError::NotLeader { leader: leader_other_than(&metrics, metrics.id) })
    }

    pub(crate) fn metrics(&self) -> Metrics {
        self.raft.metrics().borrow_watched().clone()
    }
}

pub(crate) fn leader_other_than(metrics: &Metrics, own: u64) -> Option<Member> {
    let leader = metrics.current_leader.filter(|leader| *leader != own)?;
    Some(Member::new(leader, metrics.membership_config.membership().get_node(&leader)?))
}

/// How far the replication to a node is behind, on the leader.
pub(crate) fn entries_behind(metrics: &Metrics, node_id: u64) -> Option<u64> {
    let matched = (*metrics.replication.as_ref()?.get(&node_id)?).map_or(0, |matched| matched.index + 1);
    let entries = metrics.last_log_index.map_or(0, |last| last + 1);
    Some(entries.saturating_sub(matched))
}

/// A lagging voter cannot take over, and the attempt would cost an election.
pub(crate) fn is_caught_up(metrics: &Metrics, node_id: u64) -> bool {
    entries_behind(metrics, node_id).is_some_and(|behind| behind <= BEHIND_MAX)
}
