//! Context shared by the leader's tasks: injected dependencies, options and the open session.
//!
//! The session is `Some` only while the round loop serves it. State private to the round loop lives
//! elsewhere.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use slotkeeper_base::clock::Clock;
use slotkeeper_scheduler::Registry;
use tokio::sync::watch;

use crate::alarms::Alarms;
use crate::fault::LeaderFault;
use crate::intent::SubmitError;
use crate::log::{Leadership, Log};
use crate::session::Session;
use slotkeeper_raft::replica::Replica;
use slotkeeper_telemetry::Metrics;

/// The injected dependencies of the leader.
#[derive(Clone)]
pub struct LeaderDeps {
    /// The replicated log.
    pub log: Arc<dyn Log>,
    /// This node's applied state.
    pub replica: Replica,
    /// The time.
    pub clock: Arc<dyn Clock>,
    /// How placements are chosen.
    pub strategies: Registry,
    /// The node's metrics.
    pub metrics: Metrics,
}

/// Bounds and intervals of the leader, all local to this node.
#[derive(Debug, Clone)]
pub struct LeaderOptions {
    /// Submissions that may wait for a round; beyond it they are refused with `Overloaded`.
    pub queue_length: usize,
    /// Allocation requests that may wait for capacity; beyond it they are refused with `Overloaded`.
    pub waiting_length: usize,
    /// How long a submission may take, waits for capacity not counted.
    pub submission_deadline: Duration,
    /// Bytes of one sealed round. A single command that is larger ends it.
    pub round_bytes_max: usize,
    /// Commands of one round.
    pub round_commands_max: usize,
    /// Rounds that may be proposed and not answered.
    pub rounds_in_flight_max: usize,
    /// How often an idle session proves that it still leads, and the loop looks at the clock.
    pub tick: Duration,
    /// How often leases are looked at.
    pub lease_check_interval: Duration,
    /// The least time between two read barriers; longer than zero.
    pub barrier_spacing: Duration,
    /// The number of commands plus changes after which the leader refreshes its copy of the state, to share
    /// memory with the replica again. A large state allows more; see `Speculation::is_stale`.
    pub copy_changes_max: u64,
}

impl Default for LeaderOptions {
    fn default() -> Self {
        Self {
            queue_length: 8_192,
            waiting_length: 8_192,
            submission_deadline: Duration::from_secs(10),
            round_bytes_max: 48 << 10,
            round_commands_max: slotkeeper_state::limits::COMMANDS_PER_BATCH_MAX,
            rounds_in_flight_max: 2,
            tick: Duration::from_millis(500),
            lease_check_interval: Duration::from_millis(100),
            barrier_spacing: Duration::from_millis(40),
            copy_changes_max: 1 << 16,
        }
    }
}

/// When to try again while no leader is known.
const NO_LEADER_RETRY_AFTER_MS: u64 = 100;

/// What all parts share.
pub(crate) struct Shared {
    pub(crate) deps: LeaderDeps,
    pub(crate) options: LeaderOptions,
    pub(crate) leadership: watch::Receiver<Leadership>,
    pub(crate) session: watch::Sender<Option<Arc<Session>>>,
    pub(crate) alarms: Alarms,
    /// Whether clients' writes are refused because the disk is full.
    pub(crate) is_disk_full: AtomicBool,
    /// Whether the last round left no room for a key. Only a hint; the state decides.
    pub(crate) lacks_room_for_keys: AtomicBool,
    pub(crate) fault: watch::Sender<Option<LeaderFault>>,
    /// The providers of this node's configuration.
    pub(crate) providers: std::sync::OnceLock<Vec<slotkeeper_state::Name>>,
    /// The providers whose workers all run on one machine.
    pub(crate) local_providers: std::sync::OnceLock<Vec<slotkeeper_state::Name>>,
}

impl Shared {
    /// What to tell a caller of a node that serves no session.
    pub(crate) fn not_serving(&self) -> SubmitError {
        let leadership = self.leadership.borrow();
        match &leadership.leader {
            Some(leader) if leadership.term.is_none() => SubmitError::NotLeader { leader: leader.clone() },
            _ => SubmitError::NoLeader { retry_after_ms: NO_LEADER_RETRY_AFTER_MS },
        }
    }

    /// The session that is open.
    pub(crate) fn session(&self) -> Result<Arc<Session>, SubmitError> {
        let session = self.session.borrow().clone();
        session.ok_or_else(|| self.not_serving())
    }
}
