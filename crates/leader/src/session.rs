//! Leadership session: lasts from the application of its `Begin` record to the first sign of lost leadership.
//!
//! All leader-only work stops on `Session::end`. An ended session never resumes, even in the same term, and
//! no session outlives the round loop that opened it.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use slotkeeper_base::clock::Clock;
use slotkeeper_base::sync::locked;
use slotkeeper_state::SessionNumber;
use tokio_util::sync::CancellationToken;

use crate::elections::leases::ElectionLeases;
use crate::liveness::LeaseTracker;
use crate::read_index::PacedBarriers;
use crate::scheduling::blocklist::StartFailures;
use crate::state_clock::StateClock;

/// The longest allowed gap between two clock readings. A longer gap means that the process was paused or
/// starved of CPU. The leader may have missed events, so the session ends.
pub(crate) const GAP_MAX: Duration = Duration::from_secs(2);

/// One leadership session.
#[derive(Debug)]
pub struct Session {
    pub number: SessionNumber,
    pub term: u64,
    pub clock: StateClock,
    pub(crate) leases: LeaseTracker,
    pub elections: ElectionLeases,
    pub(crate) barriers: PacedBarriers,
    pub(crate) start_failures: Mutex<StartFailures>,
    pub usage: Mutex<crate::usage::Reports>,
    /// Held while moves are planned, so that planning takes one core at most.
    pub(crate) defrag_turn: Arc<tokio::sync::Mutex<()>>,
    /// Held while starts are forecast, for the same reason.
    pub(crate) forecast_turn: Arc<tokio::sync::Mutex<()>>,
    /// Cancelled when the session is over.
    pub end: CancellationToken,
}

impl Session {
    /// Locks the blocklist of TaskManagers on which work failed to start in this session.
    pub(crate) fn start_failures(&self) -> MutexGuard<'_, StartFailures> {
        locked(&self.start_failures)
    }
}

/// Why a session ended.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SessionEnd {
    #[error("another node leads, or this one in another term")]
    LeadershipLost,
    #[error("a later session has begun")]
    Superseded,
    #[error("a round was not appended to the log: {0}")]
    ProposalFailed(String),
    #[error("the leadership could not be confirmed")]
    BarrierFailed,
    #[error("the process was paused for {0:?}")]
    Gap(Duration),
    #[error("a duty of the leader ended the session")]
    Cancelled,
    #[error("this node is stopping")]
    Stopping,
    #[error("a fault")]
    Fault,
}

/// Detects a gap of more than [`GAP_MAX`] between two clock readings.
#[derive(Debug)]
pub(crate) struct Watchdog {
    clock: Arc<dyn Clock>,
    last: Mutex<Instant>,
}

impl Watchdog {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        let last = Mutex::new(clock.now());
        Self { clock, last }
    }

    /// Reads the clock.
    ///
    /// # Errors
    /// The time since the previous reading, if it exceeds [`GAP_MAX`].
    pub(crate) fn look(&self) -> Result<Instant, Duration> {
        let now = self.clock.now();
        let last = std::mem::replace(&mut *locked(&self.last), now);

        let gap = now.saturating_duration_since(last);
        if gap > GAP_MAX { Err(gap) } else { Ok(now) }
    }
}
