//! `Consensus`: the cloneable handle for proposals, read barriers, status, membership changes and shutdown.
//!
//! - No call waits forever.
//! - A membership change continues if its caller is cancelled.
//! - A leader transfers leadership before it stops.
//! - No openraft type is exposed.

use std::future::Future;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::join_all;
use openraft::async_runtime::{Instant as _, WatchReceiver};
use slotkeeper_base::logging;
use slotkeeper_base::sync::locked;
use slotkeeper_state::Applied;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use uuid::Uuid;

use crate::errors::{BarrierError, MembershipError, ProposeError, StopReason};
use crate::membership::{Membership, NodeIdMinter, is_caught_up};
use crate::proposals::Proposals;
use crate::read_index::Barriers;
use crate::replica::Replica;
use crate::rpc::client::{Peers, Target};
use crate::rpc::counters::ReceivedCounts;
use crate::rpc::messages::{AppliedChain, PeerReport, Refusal, Reply, Request};
use crate::rpc::server::Server;
use crate::status::{Member, Status, status_of};
use crate::types::{Metrics, NodeAddress, Raft};
use slotkeeper_base::background;
use slotkeeper_raft_log::{LogStatistics, LogStorage, StorageError};

/// Timeout for a member's report. Status requests wait this long for a stopped member, and a health check has
/// only a few seconds.
const REPORT_WITHIN: Duration = Duration::from_secs(1);

/// A running node. Clones share it; when the last one is dropped, everything it runs is ended.
#[derive(Clone)]
pub struct Consensus {
    pub(crate) shared: Arc<Shared>,
}

pub(crate) struct Shared {
    pub(crate) engine: RaftGuard,
    pub(crate) cluster_id: Uuid,
    pub(crate) replica: Replica,
    pub(crate) store: Arc<dyn LogStorage>,
    pub(crate) snapshot_failure: watch::Receiver<Option<StorageError>>,
    pub(crate) peers: Peers,
    pub(crate) server: Arc<Server>,
    pub(crate) proposals: Proposals,
    pub(crate) barriers: Barriers,
    pub(crate) membership: Arc<Membership>,
    pub(crate) status: watch::Receiver<Status>,
    pub(crate) stop: watch::Sender<Option<StopReason>>,
    /// The last entry of the log that this node was started with.
    pub(crate) started_with: Option<u64>,
    pub(crate) tasks: Mutex<JoinSet<()>>,
}

/// Ends openraft when it is dropped.
pub(crate) struct RaftGuard(pub(crate) Raft);

impl Drop for RaftGuard {
    fn drop(&mut self) {
        // openraft's task keeps itself alive, and `drop` cannot await its shutdown.
        let raft = self.0.clone();
        let shutdown = async move { drop(raft.shutdown().await) };
        match Handle::try_current() {
            // Run the shutdown to completion: later calls into openraft panic after an abandoned one.
            Ok(runtime) => drop(runtime.spawn(shutdown)),
            Err(_) => drop(shutdown.now_or_never()),
        }
    }
}

impl Consensus {
    /// Proposes a sealed record and gives what applying it gave. The place in the log is fixed by this call,
    /// so calls need not wait for each other.
    ///
    /// # Errors
    /// [`ProposeError`] says whether anything may have been proposed.
    pub fn propose(
        &self,
        payload: Bytes,
    ) -> impl Future<Output = Result<Arc<Applied>, ProposeError>> + Send + 'static {
        self.shared.proposals.propose(payload)
    }

    /// Proves that this node led at a moment after the call, and that its replica has everything that was
    /// acknowledged before. Many callers share one round.
    ///
    /// # Errors
    /// This node does not lead, or a quorum did not confirm it in time.
    pub async fn read_barrier(&self) -> Result<(), BarrierError> {
        self.shared.barriers.pass().await
    }

    /// What this node knows now.
    pub fn status(&self) -> Status {
        status_of(self.shared.cluster_id, &self.shared.engine.0.metrics().borrow_watched())
    }

    /// Changes when role, leader, term or members change; the indexes in it are those of that moment.
    pub fn watch_status(&self) -> watch::Receiver<Status> {
        self.shared.status.clone()
    }

    /// On the leader: each other member, with the age of its last answer. Empty on the other nodes.
    pub fn member_contacts(&self) -> Vec<(Member, Option<Duration>)> {
        let metrics = self.metrics();
        let Some(heard) = metrics.heartbeat.as_ref().filter(|_| metrics.state.is_leader()) else {
            return Vec::new();
        };
        let age = |id: &u64| heard.get(id).copied().flatten().map(|at| at.into_inner().elapsed());
        let others = metrics.membership_config.membership().nodes().filter(|(id, _)| **id != metrics.id);
        others.map(|(id, address)| (Member::new(*id, address), age(id))).collect()
    }

    /// Requests that peers have sent to this node.
    pub fn received(&self) -> ReceivedCounts {
        self.shared.server.received().counts()
    }

    /// The refusals that this node has sent, one per claimed sender id and kind.
    pub fn refusals_given(&self) -> Vec<(u64, Refusal)> {
        self.shared.server.refusals()
    }

    /// Watches for disk failures of the log and of the snapshots. A failure appears here first.
    pub fn disk_failures(&self) -> [watch::Receiver<Option<StorageError>>; 2] {
        [self.shared.store.fatal(), self.shared.snapshot_failure.clone()]
    }

    /// Figures of this node's log.
    pub fn log_statistics(&self) -> LogStatistics {
        self.shared.store.statistics()
    }

    /// Asks every member for its progress; `None` for a member that does not answer in time.
    pub async fn peer_reports(&self) -> Vec<(Member, Option<PeerReport>)> {
        let metrics = self.metrics();
        let nodes = metrics.membership_config.membership().nodes();
        join_all(nodes.map(|(id, address)| self.peer_report(*id, address.clone()))).await
    }

    /// Asks every other voter for its chain hash up to this node's revision; `None` if the voter times out or
    /// no longer has that hash.
    pub async fn chains_of_other_voters(&self) -> Vec<(u64, Option<AppliedChain>)> {
        let question = Request::Chain(self.shared.replica.revision());
        let chain = |answer| if let Some(Reply::Chain(chain)) = answer { chain } else { None };
        let answers = self.ask_other_voters(&question).await;
        answers.into_iter().map(|(node_id, answer)| (node_id, chain(answer))).collect()
    }

    /// The other voters that are caught up and report free disk space. Only the leader knows their lag.
    pub async fn successors_with_room(&self) -> Vec<u64> {
        let answers = self.ask_other_voters(&Request::Room).await;
        let metrics = self.metrics();
        let with_room = answers.into_iter().filter(|(_, answer)| matches!(answer, Some(Reply::Room(true))));
        with_room.map(|(node_id, _)| node_id).filter(|node_id| is_caught_up(&metrics, *node_id)).collect()
    }

    async fn ask_other_voters(&self, question: &Request) -> Vec<(u64, Option<Reply>)> {
        let metrics = self.metrics();
        let membership = metrics.membership_config.membership();
        let others = membership.voter_ids().filter(|id| id != self.shared.engine.0.node_id());
        let targets = others.filter_map(|node_id| {
            let address = membership.get_node(&node_id)?.clone();
            Some(Target { node_id, address })
        });
        let asked = targets.map(|target| async move {
            (target.node_id, self.shared.peers.call(&target, question, REPORT_WITHIN).await.ok())
        });
        join_all(asked).await
    }

    async fn peer_report(&self, node_id: u64, address: NodeAddress) -> (Member, Option<PeerReport>) {
        let member = Member::new(node_id, &address);
        if node_id == *self.shared.engine.0.node_id() {
            return (member, self.shared.server.reports().report(&self.shared.engine.0).await.ok());
        }
        let target = Target { node_id, address };
        let report = match self.shared.peers.call(&target, &Request::Report, REPORT_WITHIN).await {
            Ok(Reply::Report(report)) => Some(report),
            _ => None,
        };
        (member, report)
    }

    /// Says where ids for new nodes come from. Until then no node can be added.
    pub fn set_node_id_minter(&self, minter: Arc<dyn NodeIdMinter>) {
        *self.minter() = Some(minter);
    }

    /// Adds the node at these addresses as a learner. On the leader only.
    ///
    /// # Errors
    /// [`MembershipError`] gives the reason.
    pub async fn add_member(&self, api_addr: &str, peer_addr: &str) -> Result<Member, MembershipError> {
        let (api_addr, peer_addr) = (api_addr.to_owned(), peer_addr.to_owned());
        self.change(|membership| async move { membership.add(&api_addr, &peer_addr).await }).await
    }

    /// Gives a learner a vote. On the leader only.
    ///
    /// # Errors
    /// [`MembershipError`] gives the reason.
    pub async fn promote(&self, node_id: u64) -> Result<Member, MembershipError> {
        self.change(move |membership| async move { membership.promote(node_id).await }).await
    }

    /// Gives a learner the vote of a member that does not answer, which is removed for ever by the same
    /// change. On the leader only.
    ///
    /// # Errors
    /// [`MembershipError`] gives the reason.
    pub async fn replace(&self, node_id: u64, old_id: u64) -> Result<Member, MembershipError> {
        self.change(move |membership| async move { membership.replace(node_id, old_id).await }).await
    }

    /// Removes a member for ever. On the leader only; a leader that is to be removed hands over first and
    /// refuses.
    ///
    /// # Errors
    /// [`MembershipError`] gives the reason.
    pub async fn remove(&self, node_id: u64) -> Result<Member, MembershipError> {
        self.change(move |membership| async move { membership.remove(node_id).await }).await
    }

    /// Makes another voter the leader, that one or the fittest, and gives the new leader.
    ///
    /// # Errors
    /// [`MembershipError`] gives the reason.
    pub async fn transfer_leadership(&self, to: Option<u64>) -> Result<Member, MembershipError> {
        self.change(move |membership| async move { membership.transfer(to).await }).await
    }

    /// Runs a change in a task of its own, so that it is not left half done when the caller goes away.
    async fn change<F>(&self, change: impl FnOnce(Arc<Membership>) -> F) -> Result<Member, MembershipError>
    where
        F: Future<Output = Result<Member, MembershipError>> + Send + 'static,
    {
        let changed = tokio::spawn(change(Arc::clone(&self.shared.membership)));
        changed.await.unwrap_or(Err(MembershipError::Unknown))
    }

    /// Waits until this node has applied the log that it started with, except a tail that a leader has
    /// replaced. Until then its state may be older than what it served before the restart. Needs a leader
    /// unless the log was empty. The caller sets the deadline.
    ///
    /// A follower may have applied unflushed entries and lost them in a machine crash. Only a linearizable
    /// read protects against that.
    ///
    /// # Errors
    /// [`BarrierError::Stopped`] if the node stops meanwhile.
    pub async fn recovered(&self) -> Result<(), BarrierError> {
        let Some(started_with) = self.shared.started_with else { return Ok(()) };
        let has_recovered = move |metrics: &Metrics| {
            let applied = metrics.last_applied.map(|applied| applied.index);
            metrics.last_log_index.is_some_and(|last| applied >= Some(last.min(started_with)))
        };
        let waiting = self.shared.engine.0.wait(None);
        let reached = waiting.metrics(has_recovered, "it has applied its log again").await;
        reached.map(drop).map_err(|_| BarrierError::Stopped)
    }

    /// Remembers in the data directory that this node has applied other records than its cluster: it can not
    /// be started again.
    pub async fn note_differing(&self) -> Result<(), StorageError> {
        let local = Arc::clone(&self.shared.membership.local);
        background::run(move || local.note_differing()).await.unwrap_or(Ok(()))
    }

    /// Waits until this node no longer takes part, and says why. The process must then end.
    pub async fn stopped(&self) -> StopReason {
        let mut stop = self.shared.stop.subscribe();
        let reason = stop.wait_for(Option::is_some).await.expect("the sender lives as long as this node");
        reason.clone().expect("the condition was that there is one")
    }

    /// Hands leadership over if this node leads, then stops openraft, then closes the log.
    pub async fn shutdown(self) {
        let shared = &self.shared;
        if self.status().is_leader() && self.status().voters().count() > 1 {
            let within = shared.membership.timing.lease() + shared.membership.transfer_timeout();
            match timeout(within, self.transfer_leadership(None)).await {
                Ok(Ok(leader)) => logging::info!(%leader, "leadership was handed over"),
                // Expected when the whole cluster stops.
                Ok(Err(error)) => logging::info!(%error, "leadership was not handed over"),
                Err(_) => logging::warn!(?within, "leadership was not handed over in time"),
            }
        }
        shared.stop.send_if_modified(|reason| {
            let is_first = reason.is_none();
            reason.get_or_insert(StopReason::Shutdown);
            is_first
        });
        *self.minter() = None;
        // Stop the tasks first: peers keep sending, and openraft reports every request after its shutdown as
        // an error.
        let tasks = std::mem::take(&mut *locked(&shared.tasks));
        shutdown_tasks(tasks).await;
        if shared.engine.0.shutdown().await.is_err() {
            logging::error!("Raft did not shut down cleanly");
        }
        let store = Arc::clone(&shared.store);
        if background::run(move || store.close()).await.is_err() {
            logging::error!("the log was not closed cleanly");
        }
    }

    fn minter(&self) -> std::sync::MutexGuard<'_, Option<Arc<dyn NodeIdMinter>>> {
        locked(&self.shared.membership.minter)
    }

    fn metrics(&self) -> Metrics {
        self.shared.engine.0.metrics().borrow_watched().clone()
    }
}

async fn shutdown_tasks(mut tasks: JoinSet<()>) {
    tasks.shutdown().await;
}
