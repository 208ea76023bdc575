//! Adapter from consensus to the HTTP server's view of the cluster.
//!
//! It preserves the meaning of errors, and tracks when a follower last heard from the leader. `member_watch`
//! tracks which members answer the leader, and `failovers` the changes of leader.

mod failovers;
mod member_watch;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use slotkeeper_api::cluster::Failover;
use slotkeeper_api::units::Timestamp;
use slotkeeper_base::clock::Clock;
use slotkeeper_base::logging;
use slotkeeper_base::sync::locked;
use slotkeeper_http::{
    BarrierFailure, CONTACT_AGE_MAX, ClusterFigures, ClusterMember, ClusterPicture, ClusterView,
    MemberReport, MembershipFailure,
};
use slotkeeper_leader::{LeaderAddress, Leadership, Log};
use slotkeeper_raft::Release;
use slotkeeper_raft::{
    BarrierError, Consensus, Fitness, Member, MemberRole, MembershipConflict, MembershipError, Refusal, Role,
    Status,
};
use slotkeeper_state::ClusterId;
use tokio::sync::watch;

use self::failovers::Failovers;
use self::member_watch::MemberWatch;

/// How often a node checks its contact with the leader or the quorum.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// Implements `ClusterView` on top of consensus.
pub(crate) struct ConsensusView {
    consensus: Consensus,
    log: Arc<dyn Log>,
    clock: Arc<dyn Clock>,
    contact: Arc<Contact>,
    fitness: Fitness,
}

/// What this node hears of its leader.
#[derive(Debug, Default)]
struct Contact {
    /// When this node last heard from the leader, or learned of a new one.
    heard: Mutex<Option<Instant>>,
    /// Whether the leader was heard recently; on a leader, whether its quorum was.
    hears_leader: AtomicBool,
    members: MemberWatch,
    failovers: Mutex<Failovers>,
}

impl Contact {
    /// How long ago the leader was heard, or the quorum by a leader; `None` if never.
    fn age(&self, status: &Status, now: Instant) -> Option<Duration> {
        let heard = *locked(&self.heard);
        let heard_age = heard.map(|heard| now.saturating_duration_since(heard));
        match status.role {
            Role::Leader if status.voters().count() == 1 => Some(Duration::ZERO),
            // A new leader has no responses yet, but its election counts as contact with a quorum.
            Role::Leader => status.quorum_contact_age.or(heard_age),
            Role::Stopped => None,
            Role::Learner | Role::Follower | Role::Candidate => heard_age,
        }
    }

    /// The new leader logs each failover, under a target that `slotkeeper dev` shows.
    fn follow_leader(&self, status: &Status, clock: &dyn Clock) {
        let Some(leader_id) = status.leader.as_ref().map(|leader| leader.node_id) else { return };
        let (now, date) = (clock.now(), Timestamp { unix_ms: clock.wall_ms() });

        let mut failovers = locked(&self.failovers);
        if let Some(failover) = failovers.note_leader(leader_id, now, date)
            && leader_id == status.node_id
        {
            tracing::info!(target: "slotkeeper::failover", "{failover}");
        }
        if let Some(age) = self.age(status, now) {
            failovers.note_contact(leader_id, now, age);
        }
    }
}

fn is_lately(age: Option<Duration>) -> bool {
    age.is_some_and(|age| age <= CONTACT_AGE_MAX)
}

impl ConsensusView {
    /// Watches `consensus` until the returned task is dropped.
    pub(crate) fn new(
        consensus: Consensus,
        log: Arc<dyn Log>,
        clock: &Arc<dyn Clock>,
        fitness: Fitness,
    ) -> (Arc<Self>, impl Future<Output = ()> + Send + 'static) {
        let contact = Arc::new(Contact::default());
        let listening = listen(consensus.clone(), log.leadership(), clock.clone(), contact.clone());
        (Arc::new(Self { consensus, log, clock: clock.clone(), contact, fitness }), listening)
    }
}

/// Records contact with the leader: a request that only a leader sends, or this node's own election. The
/// leader that a restarted node remembers does not count, even if it is this node.
async fn listen(
    consensus: Consensus,
    mut leadership: watch::Receiver<Leadership>,
    clock: Arc<dyn Clock>,
    contact: Arc<Contact>,
) {
    let (mut before, mut is_cut_off) = (0, false);
    let mut last_term = consensus.status().term;
    let mut statuses = consensus.watch_status();
    let mut looks = tokio::time::interval(LOOK_INTERVAL);
    loop {
        let led_term = tokio::select! {
            changed = leadership.changed() => match changed {
                Ok(()) => leadership.borrow_and_update().term,
                // The channel closes when the node shuts down.
                Err(_) => return contact.hears_leader.store(false, Ordering::Relaxed),
            },
            Ok(()) = statuses.changed() => None,
            _ = looks.tick() => None,
        };
        let is_elected = led_term.is_some_and(|term| term > last_term);
        last_term = last_term.max(led_term.unwrap_or_default());
        let count = consensus.received().appends;
        if std::mem::replace(&mut before, count) != count || is_elected {
            *locked(&contact.heard) = Some(clock.now());
        }
        let status = consensus.status();
        contact.follow_leader(&status, &*clock);

        let age = contact.age(&status, clock.now());
        match (contact.hears_leader.swap(is_lately(age), Ordering::Relaxed), is_lately(age)) {
            (true, false) => {
                is_cut_off = true;
                logging::warn!("this node has lost contact with the leader or the quorum");
            }
            (false, true) if is_cut_off => logging::info!("this node has contact with a quorum again"),
            _ => {}
        }
        contact.members.update(&consensus.member_contacts(), clock.now());
    }
}

#[async_trait]
impl ClusterView for ConsensusView {
    fn node_id(&self) -> u64 {
        self.consensus.status().node_id
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.log.leadership()
    }

    fn hears_leader(&self) -> bool {
        self.contact.hears_leader.load(Ordering::Relaxed)
    }

    fn last_failover(&self) -> Option<Failover> {
        locked(&self.contact.failovers).last()
    }

    fn picture(&self) -> ClusterPicture {
        let status = self.consensus.status();
        let contact_age = self.contact.age(&status, self.clock.now());
        ClusterPicture {
            cluster_id: Some(ClusterId(status.cluster_id)),
            term: status.term,
            leader_id: status.leader.as_ref().map(|leader| leader.node_id).filter(|_| is_lately(contact_age)),
            is_candidate: status.role == Role::Candidate,
            members: status.members.iter().map(|(known, role)| member(known, *role)).collect(),
        }
    }

    fn unreachable_members(&self) -> Vec<u64> {
        self.contact.members.unreachable()
    }

    fn fitness(&self) -> Option<&Fitness> {
        Some(&self.fitness)
    }

    async fn members_changed(&self) {
        let mut status = self.consensus.watch_status();
        let before = status.borrow().members.clone();
        let _raft_has_stopped = status.wait_for(|now| now.members != before).await;
    }

    fn figures(&self) -> ClusterFigures {
        let (status, log) = (self.consensus.status(), self.consensus.log_statistics());
        let refusals = self.consensus.refusals_given();
        let count = |length: usize| u64::try_from(length).unwrap_or(u64::MAX);
        ClusterFigures {
            last_log_index: status.last_log_index,
            committed_index: status.committed_index,
            applied_index: status.applied_index,
            snapshot_index: status.snapshot_index.unwrap_or_default(),
            needs_upgrade: refusals.iter().any(|(_, refusal)| *refusal == Refusal::LaterRelease),
            log_syncs: log.syncs,
            log_written_bytes: log.written_bytes,
            log_sync_time: log.sync_time,
            log_longest_sync: log.longest_sync,
            log_mirror_bytes: count(log.mirror_bytes),
            log_queue_length: count(log.queue_length),
        }
    }

    async fn recovered(&self) -> Result<(), BarrierFailure> {
        self.consensus.recovered().await.map_err(barrier_failure)
    }

    async fn read_barrier(&self) -> Result<(), BarrierFailure> {
        self.consensus.read_barrier().await.map_err(barrier_failure)
    }

    async fn reports(&self) -> BTreeMap<u64, MemberReport> {
        let reports = self.consensus.peer_reports().await.into_iter();
        reports
            .filter_map(|(member, report)| {
                let report = report?;
                let report = MemberReport {
                    applied_index: report.applied_index,
                    last_log_index: report.last_log_index,
                    revision: report.revision,
                    state_hash: report.state_hash,
                };
                Some((member.node_id, report))
            })
            .collect()
    }

    async fn add_member(&self, api_addr: &str, peer_addr: &str) -> Result<ClusterMember, MembershipFailure> {
        let added = self.consensus.add_member(api_addr, peer_addr).await;
        self.changed(added)
    }

    async fn promote(&self, node_id: u64, replace: Option<u64>) -> Result<ClusterMember, MembershipFailure> {
        self.changed(match replace {
            Some(old_id) => self.consensus.replace(node_id, old_id).await,
            None => self.consensus.promote(node_id).await,
        })
    }

    async fn remove(&self, node_id: u64) -> Result<ClusterMember, MembershipFailure> {
        let role = self.role(node_id);
        let removed = self.consensus.remove(node_id).await.map_err(failure)?;
        Ok(member(&removed, role.unwrap_or(MemberRole::Learner)))
    }

    async fn transfer_leadership(&self, to: Option<u64>) -> Result<LeaderAddress, MembershipFailure> {
        let leader = if self.fitness.must_relay_transfer() {
            self.fitness.relay_transfer(to).await
        } else {
            self.consensus.transfer_leadership(to).await
        };
        Ok(address(&leader.map_err(failure)?))
    }

    async fn releases(&self) -> BTreeMap<u64, Option<Release>> {
        self.consensus.releases().await
    }

    async fn exchange_alarms(&self, own: Vec<(String, String)>) -> BTreeMap<u64, Vec<(String, String)>> {
        self.consensus.exchange_alarms(own).await
    }

    async fn share_waiting_requests(&self) {
        self.consensus.share_waiting_requests().await;
    }

    async fn lock_membership(&self) -> Result<Box<dyn Send>, MembershipFailure> {
        Ok(Box::new(self.consensus.lock_membership().await.map_err(failure)?))
    }
}

impl ConsensusView {
    fn role(&self, node_id: u64) -> Option<MemberRole> {
        let status = self.consensus.status();
        status.members.iter().find(|(member, _)| member.node_id == node_id).map(|(_, role)| *role)
    }

    fn changed(&self, changed: Result<Member, MembershipError>) -> Result<ClusterMember, MembershipFailure> {
        let changed = changed.map_err(failure)?;
        let role = self.role(changed.node_id);
        Ok(member(&changed, role.unwrap_or(MemberRole::Learner)))
    }
}

fn member(member: &Member, role: MemberRole) -> ClusterMember {
    ClusterMember {
        node_id: member.node_id,
        api_addr: member.api_addr.clone(),
        peer_addr: member.peer_addr.clone(),
        is_voter: role == MemberRole::Voter,
    }
}

fn barrier_failure(error: BarrierError) -> BarrierFailure {
    match error {
        BarrierError::NotLeader { .. } => BarrierFailure::NotLeader,
        BarrierError::NoQuorum => BarrierFailure::NoQuorum,
        BarrierError::Stopped => BarrierFailure::Stopped,
    }
}

fn address(member: &Member) -> LeaderAddress {
    LeaderAddress { node_id: member.node_id, api_addr: member.api_addr.clone() }
}

fn failure(error: MembershipError) -> MembershipFailure {
    match error {
        MembershipError::NotLeader { leader } => {
            MembershipFailure::NotLeader { leader: leader.as_ref().map(address) }
        }
        MembershipError::NoQuorum => MembershipFailure::NotLeader { leader: None },
        MembershipError::UnknownMember(node_id) => MembershipFailure::UnknownMember(node_id),
        MembershipError::Conflict(conflict @ MembershipConflict::Place { .. }) => {
            MembershipFailure::PlaceTaken(conflict.to_string())
        }
        MembershipError::Conflict(conflict) => MembershipFailure::Conflict(conflict.to_string()),
        MembershipError::Unknown => MembershipFailure::Unknown(error.to_string()),
        MembershipError::Stopped => MembershipFailure::Stopped,
    }
}
