//! The election timer, whose timeouts follow the measured slowness.
//!
//! openraft's timeouts are fixed at its start, so openraft gets long ones, and this timer applies the short
//! ones:
//!
//! - A follower ends its leader's lease after a silence, and requests pre-votes. Until then it refuses them.
//! - An election gets the time that the measured syncs and round trips need. Each failed one doubles it.
//! - A leader that a quorum no longer answers takes no writes. Later it also pauses its heartbeats, because
//!   the followers that still hear it would refuse every other candidate.
//! - Time in which this process did not run does not count as silence.
//!
//! No guarantee depends on this timer: it only decides when an ordinary election begins.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use openraft::async_runtime::{Instant as _, WatchReceiver as _};
use openraft::raft::TransferLeaderRequest;
use openraft::{ServerState, TokioInstant};
use slotkeeper_base::sync::locked;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use crate::engine_state;
use crate::rpc::client::Peers;
use crate::types::{Raft, Vote};
use slotkeeper_raft_log::LogStorage;

/// How often failed elections double the timeout.
const DOUBLINGS_MAX: u32 = 7;

/// Whether a quorum answers this node as its leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Quorum {
    NotLeading,
    Answers,
    Lost,
}

/// Whether openraft may send heartbeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Heartbeats {
    Enabled,
    Paused,
}

/// Clones share the timer.
#[derive(Clone)]
pub(crate) struct ElectionTimer {
    raft: Raft,
    peers: Peers,
    /// When this node last found that its leader's process had ended.
    leader_died_at: Arc<Mutex<Option<TokioInstant>>>,
    quorum: watch::Sender<Quorum>,
}

/// The part of openraft's state that the timer follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Observed {
    is_leader: bool,
    vote: Vote,
    /// When the vote changed, or its leader last sent a message.
    touched_at: Option<TokioInstant>,
}

/// What the timer remembers between two checks.
#[derive(Default)]
struct Progress {
    observed: Option<Observed>,
    /// The running time since the last contact with the leader or the quorum.
    silence: Duration,
    /// The silence at which this node requests pre-votes next.
    campaign_at: Option<Duration>,
    /// Whether leader and follower have exchanged a message since the vote changed.
    is_settled: bool,
    /// The terms in a row that this node has left before they settled.
    failed_terms: u32,
}

impl ElectionTimer {
    pub(crate) fn new(raft: Raft, peers: Peers) -> Self {
        Self { raft, peers, leader_died_at: Arc::default(), quorum: watch::Sender::new(Quorum::NotLeading) }
    }

    pub(crate) fn quorum(&self) -> watch::Receiver<Quorum> {
        self.quorum.subscribe()
    }

    pub(crate) fn note_heartbeat(&self, term: u64) {
        self.peers.slowness().note_heartbeat(term);
    }

    /// Ends the leader's lease now, unless the leader sends another message.
    pub(super) fn note_leader_died(&self) {
        *self.leader_died_at() = Some(TokioInstant::now());
    }

    fn leader_died_at(&self) -> MutexGuard<'_, Option<TokioInstant>> {
        locked(&self.leader_died_at)
    }

    /// Returns whether this node follows a leader whose lease holds. Otherwise it ends openraft's longer
    /// lease, so that openraft can vote.
    pub(crate) async fn check_lease(&self) -> bool {
        let Some(Observed { vote, touched_at, .. }) = self.observe().await else { return false };
        let leader_id = vote.leader_id.voted_for;
        if !vote.committed || leader_id == self.peers.node_id() {
            return false;
        }

        let is_recent = touched_at.is_some_and(|at| at.elapsed() < self.peers.slowness().follower_lease());
        if is_recent && *self.leader_died_at() < touched_at {
            return true;
        }

        // openraft ends a lease on a leadership transfer, so simulate one. The election picks the successor.
        let transfer = TransferLeaderRequest::new(vote, leader_id, None);
        let _openraft_has_stopped = self.raft.handle_transfer_leader(transfer).await;
        false
    }

    /// Requests pre-votes, unless the leader's lease holds.
    pub(super) async fn campaign(&self) {
        if !self.check_lease().await {
            let _openraft_has_stopped = self.raft.trigger().elect(true).await;
        }
    }

    /// The number of voters with a lower id than this node, without `leader_id`.
    pub(super) fn rank(&self, leader_id: Option<u64>) -> u32 {
        let config = Arc::clone(&self.raft.server_metrics().borrow_watched().membership_config);
        let is_before = |voter: &u64| Some(*voter) != leader_id && *voter < self.peers.node_id();
        u32::try_from(config.voter_ids().filter(is_before).count()).unwrap_or(u32::MAX)
    }

    /// Runs until openraft stops. Also samples the disk, so that the wait after a vote includes its sync.
    pub(crate) async fn run(self, log: Arc<dyn LogStorage>) {
        let interval = self.peers.timing().heartbeat();
        let mut progress = Progress::default();
        let mut checked_at = Instant::now();

        while let Some(observed) = self.observe().await {
            // After a longer gap this process was paused, or openraft was syncing a vote.
            let elapsed = checked_at.elapsed().min(interval * 2);
            checked_at = Instant::now();
            self.peers.slowness().note_log(log.statistics(), elapsed);
            progress.note_vote(observed);
            self.configure_openraft(observed.is_leader);

            let pause = if observed.is_leader {
                self.check_quorum(&mut progress, elapsed);
                interval
            } else {
                self.publish(Quorum::NotLeading, Heartbeats::Enabled);
                progress.note_contact(observed, elapsed);
                self.campaign_if_due(&mut progress, observed.vote).await.min(interval)
            };
            progress.observed = Some(observed);
            sleep(pause).await;
        }
        self.quorum.send_replace(Quorum::NotLeading);
    }

    async fn observe(&self) -> Option<Observed> {
        engine_state::look(&self.raft, |state| Observed {
            is_leader: state.server_state == ServerState::Leader,
            vote: *state.vote_ref(),
            touched_at: state.vote_last_modified(),
        })
        .await
    }

    /// openraft's own timer elects a sole voter at once, and a leader whose transfer has failed.
    fn configure_openraft(&self, is_leader: bool) {
        let config = Arc::clone(&self.raft.server_metrics().borrow_watched().membership_config);
        let elects_by_itself = is_leader || config.voter_ids().eq([self.peers.node_id()]);
        if self.raft.runtime_config().is_elect_enabled() != elects_by_itself {
            self.raft.runtime_config().elect(elects_by_itself);
        }
    }

    fn publish(&self, quorum: Quorum, heartbeats: Heartbeats) {
        self.quorum.send_if_modified(|current| std::mem::replace(current, quorum) != quorum);

        let sends_heartbeats = heartbeats == Heartbeats::Enabled;
        if self.raft.runtime_config().is_heartbeat_enabled() != sends_heartbeats {
            self.raft.runtime_config().heartbeat(sends_heartbeats);
        }
    }

    /// On the leader. The silence counts from the end of its lease.
    fn check_quorum(&self, progress: &mut Progress, elapsed: Duration) {
        let timing = self.peers.timing();
        if self.has_fresh_quorum() {
            progress.settle();
            progress.silence = Duration::ZERO;
        } else {
            progress.silence += elapsed;
        }

        // A late answer lengthens the lease, so the leader waits a little for it.
        let is_lost = progress.silence > timing.lease() / 2 + self.settling_time(progress);
        let quorum = if is_lost { Quorum::Lost } else { Quorum::Answers };

        // Until openraft's lease is over, this leader's own vote is not available to another candidate.
        // After that, periods without heartbeats alternate with periods in which the quorum can return.
        let heartbeats = match progress.silence.checked_sub(timing.lease_max()) {
            Some(overdue) if is_lost => {
                let period = overdue.as_millis() / timing.quiet_period().as_millis();
                if period.is_multiple_of(2) { Heartbeats::Paused } else { Heartbeats::Enabled }
            }
            _ => Heartbeats::Enabled,
        };
        self.publish(quorum, heartbeats);
    }

    fn has_fresh_quorum(&self) -> bool {
        let lease = self.peers.slowness().leader_lease();
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.voter_ids().eq([metrics.id])
            || metrics.last_quorum_acked.is_some_and(|acked| acked.into_inner().elapsed() < lease)
    }

    /// On any other node. Returns the time until the next campaign.
    async fn campaign_if_due(&self, progress: &mut Progress, vote: Vote) -> Duration {
        let slowness = self.peers.slowness();
        let settling_time = self.settling_time(progress);
        let campaign_at = *progress.campaign_at.get_or_insert_with(|| {
            let leader_id = vote.committed.then_some(vote.leader_id.voted_for);
            let lease = if vote.committed { slowness.follower_lease() } else { Duration::ZERO };
            // Over a slow link, the random part is too short to keep two candidates apart.
            let stagger = slowness.usual_round_trip() * 2 * self.rank(leader_id);
            lease + settling_time + stagger + self.random_timeout()
        });
        if progress.silence < campaign_at {
            return campaign_at - progress.silence;
        }

        // Failed pre-votes change nothing on any node, so they do not back off.
        self.campaign().await;
        let retry_after = self.random_timeout();
        progress.campaign_at = Some(progress.silence + retry_after);
        retry_after
    }

    /// The extra time for an election that is under way.
    fn settling_time(&self, progress: &Progress) -> Duration {
        if progress.is_settled {
            return Duration::ZERO;
        }
        let doublings = progress.failed_terms.min(DOUBLINGS_MAX);
        self.peers.slowness().election_allowance() + self.random_timeout() * (2_u32.pow(doublings) - 1)
    }

    fn random_timeout(&self) -> Duration {
        let timing = self.peers.timing();
        let random = Uuid::new_v4().as_u64_pair().1;
        let spread_ms = timing.election_max_ms - timing.election_min_ms;
        Duration::from_millis(timing.election_min_ms + random % spread_ms)
    }
}

impl Progress {
    /// Restarts the timer if the vote has changed.
    fn note_vote(&mut self, now: Observed) {
        let Some(before) = self.observed.filter(|before| before.vote != now.vote) else { return };
        if !self.is_settled && now.vote.leader_id.term > before.vote.leader_id.term {
            self.failed_terms += 1;
        }
        *self = Self { failed_terms: self.failed_terms, ..Self::default() };
    }

    /// On a node that does not lead: counts the silence, which each message of the leader ends.
    fn note_contact(&mut self, now: Observed, elapsed: Duration) {
        if self.observed == Some(now) {
            self.silence += elapsed;
            return;
        }

        if self.observed.is_some() && now.vote.committed {
            self.settle();
        }
        self.silence = now.touched_at.map_or(elapsed, |at| at.elapsed().min(elapsed));
        self.campaign_at = None;
    }

    fn settle(&mut self) {
        self.is_settled = true;
        self.failed_terms = 0;
    }
}
