//! Supervisor of the round loop: waits for leadership, opens a session, serves it, and repeats.
//!
//! - Each node runs exactly one.
//! - Every submission that reaches it is answered.
//! - A session opens only after its first records are applied locally, on a copy of exactly that state.
//! - Those records correct the date after an outage, so nothing of the session gets a date from before.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt as _;
use slotkeeper_base::backoff::Backoff;
use slotkeeper_base::logging;
use slotkeeper_state::{
    Applied, Command, FeatureLevel, LogicalTime, Record, Rejection, Round, SessionNumber, SessionStart, State,
};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::SessionLoop;
use super::inbox::Inbox;
use super::speculation::Speculation;
use crate::LeaderDeps;
use crate::context::Shared;
use crate::elections::expiry as election_expiry;
use crate::elections::leases::ElectionLeases;
use crate::fault::LeaderFault;
use crate::intent::SubmitError;
use crate::internal_queue::InternalQueue;
use crate::liveness::{LeaseTracker, failure_detector, timers};
use crate::log::Leadership;
use crate::read_index::PacedBarriers;
use crate::schedules;
use crate::session::{Session, SessionEnd};
use crate::state_clock::{self, LastApplied, StateClock};
use slotkeeper_base::background;
use slotkeeper_raft::OutdatedMember;
use slotkeeper_raft::replica;

/// The first delay between attempts to open a session. It is short, because a new leader's proposals are
/// refused only until a quorum has first answered it.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(2);
const RETRY_DELAY_MAX: Duration = Duration::from_millis(100);
/// The further delay while a member is outdated. Each attempt logs a warning.
const OUTDATED_DELAY: Duration = Duration::from_secs(2);
/// How long submissions may wait for a session to open before they are refused: longer than an election
/// takes, shorter than a client would wait.
const OPENING_WAIT_MAX: Duration = Duration::from_millis(500);

/// Owns the inbox, and runs one `SessionLoop` for each leadership session.
pub(crate) struct Supervisor {
    pub(crate) shared: Arc<Shared>,
    pub(crate) inbox: Inbox,
    pub(crate) internal_queue: InternalQueue,
    pub(crate) stop: CancellationToken,
}

impl Supervisor {
    /// Runs until the node stops or finds a fault.
    pub(crate) async fn run(self) {
        let shared = self.shared.clone();
        let last_applied = LastApplied::default();
        tokio::select! {
            biased;
            () = last_applied.follow(&shared.deps.replica, shared.deps.clock.as_ref()) => {}
            () = self.supervise(&last_applied) => {}
        }
    }

    async fn supervise(mut self, last_applied: &LastApplied) {
        let mut leadership = self.shared.leadership.clone();
        while !self.stop.is_cancelled() && self.shared.fault.borrow().is_none() {
            let term = leadership.borrow_and_update().term;
            match term {
                None => self.wait_to_lead(&mut leadership).await,
                Some(term) => self.serve_one_session(term, last_applied).await,
            }
        }

        self.inbox.close();
        self.inbox.refuse_all(&SubmitError::Stopped);
    }

    async fn wait_to_lead(&mut self, leadership: &mut watch::Receiver<Leadership>) {
        self.inbox.refuse_all(&self.shared.not_serving());
        tokio::select! {
            () = self.stop.cancelled() => {}
            changed = leadership.changed() => {
                if changed.is_err() {
                    self.stop.cancel();
                }
            }
            // The next call refuses submissions that were in flight when the last session ended.
            () = self.inbox.arrival() => {}
        }
    }

    async fn serve_one_session(&mut self, term: u64, last_applied: &LastApplied) {
        match self.open(term, last_applied).await {
            None => {}
            Some(Ok((session, state))) => self.serve(session, state).await,
            Some(Err(fault)) => {
                self.shared.fault.send_replace(Some(fault));
            }
        }
    }

    /// Opens a session. Returns `None` if the term ends or the node stops first. Meanwhile, queued
    /// submissions are refused every `OPENING_WAIT_MAX`.
    async fn open(
        &mut self,
        term: u64,
        last_applied: &LastApplied,
    ) -> Option<Result<(Arc<Session>, State), LeaderFault>> {
        let shared = self.shared.clone();
        let mut leadership = shared.leadership.clone();
        let opening = open_with_retries(&shared, term, last_applied);
        tokio::pin!(opening);
        let mut refusal_timer = tokio::time::interval(OPENING_WAIT_MAX);
        // The first tick of an interval completes at once.
        refusal_timer.tick().await;

        loop {
            tokio::select! {
                () = self.stop.cancelled() => return None,
                opened = &mut opening => return Some(opened),
                changed = leadership.wait_for(|now| now.term != Some(term)) => {
                    changed.ok()?;
                    return None;
                }
                _ = refusal_timer.tick() => self.inbox.refuse_all(&shared.not_serving()),
            }
        }
    }

    /// Runs the round loop and the leader's background tasks until the session ends.
    async fn serve(&mut self, session: Arc<Session>, state: State) {
        logging::info!(term = session.term, session = %session.number, "a leadership session begins");
        self.shared.deps.metrics.rounds.sessions.inc();

        let background_tasks = [
            tokio::spawn(
                failure_detector::run(self.shared.clone(), session.clone(), self.internal_queue.clone())
                    .boxed(),
            ),
            tokio::spawn(
                election_expiry::run(self.shared.clone(), session.clone(), self.internal_queue.clone())
                    .boxed(),
            ),
            tokio::spawn(
                timers::run(self.shared.clone(), session.clone(), self.internal_queue.clone()).boxed(),
            ),
            tokio::spawn(
                schedules::run(self.shared.clone(), session.clone(), self.internal_queue.clone()).boxed(),
            ),
        ];

        self.shared.session.send_replace(Some(session.clone()));
        let speculation = Speculation::new(state, session.number);
        let session_loop = SessionLoop::new(self.shared.clone(), session.clone(), speculation);
        let end = session_loop.run(&mut self.inbox, &self.stop).await;

        session.end.cancel();
        self.shared.session.send_replace(None);
        self.shared.deps.metrics.rounds.clock_offset_seconds.set(0.0);
        logging::info!(term = session.term, session = %session.number, reason = %end, "the leadership session is over");
        self.inbox.refuse_all(&refusal_after(&end));

        for task in background_tasks {
            // Each task ends with the session. If one panicked, the panic hook has ended the process.
            let _ = task.await;
        }
    }
}

fn refusal_after(end: &SessionEnd) -> SubmitError {
    match end {
        SessionEnd::Stopping | SessionEnd::Fault => SubmitError::Stopped,
        _ => SubmitError::LeadershipLost,
    }
}

/// Why no session could be opened.
#[derive(Debug, thiserror::Error)]
enum OpenFailure {
    #[error("this node does not belong to a cluster yet")]
    NoIdentity,
    #[error("the start of the session was not appended to the log: {0}")]
    NotProposed(String),
    #[error("another session began in between")]
    Superseded,
    #[error(transparent)]
    Outdated(#[from] OutdatedMember),
    #[error("{0}")]
    Fault(LeaderFault),
}

/// Retries with exponential backoff until a session is open or a fault is found.
async fn open_with_retries(
    shared: &Shared,
    term: u64,
    last_applied: &LastApplied,
) -> Result<(Arc<Session>, State), LeaderFault> {
    let mut backoff = Backoff::new(RETRY_DELAY_MIN, RETRY_DELAY_MAX);
    let mut is_logged = false;
    loop {
        let pause = backoff.step();
        match try_open(shared, term, last_applied).await {
            Ok(opened) => return Ok(opened),
            Err(OpenFailure::Fault(fault)) => return Err(fault),
            Err(OpenFailure::Outdated(_)) => tokio::time::sleep(OUTDATED_DELAY).await,
            Err(failure) if pause == RETRY_DELAY_MAX && !is_logged => {
                is_logged = true;
                logging::info!(term, %failure, "no leadership session can be opened");
            }
            Err(failure) => logging::debug!(term, %failure, "no leadership session could be opened yet"),
        }

        tokio::time::sleep(pause).await;
    }
}

/// The timestamp of a new session: the state's time plus the time since this node applied the last record.
/// Only the first record of a cluster takes the wall clock.
async fn session_start_time(shared: &Shared, last_applied: &LastApplied) -> Result<LogicalTime, OpenFailure> {
    let replica = &shared.deps.replica;
    let time_from_state = || {
        let state = replica.read();
        state.cluster().is_some().then(|| last_applied.stamp(shared.deps.clock.clone(), &state))
    };
    let has_true_date =
        |now| replica.read().dates().corrected_offset_ms(now, shared.deps.clock.wall_ms()).is_none();
    if let Some(now) = time_from_state().filter(|now| has_true_date(*now)) {
        return Ok(now);
    }

    // After a restart, committed records may not be applied yet. The barrier waits for them.
    shared.deps.log.read_barrier().await.map_err(|error| OpenFailure::NotProposed(error.to_string()))?;
    if time_from_state().is_none() {
        return Ok(LogicalTime(shared.deps.clock.wall_ms()));
    }

    // The date will be corrected from the session's start on. The last record must have an earlier time, so
    // that it keeps its date.
    tokio::time::sleep(Duration::from_millis(2)).await;
    Ok(last_applied.stamp(shared.deps.clock.clone(), &replica.read()))
}

/// Begins the session, and copies the state right after that.
async fn try_open(
    shared: &Shared,
    term: u64,
    last_applied: &LastApplied,
) -> Result<(Arc<Session>, State), OpenFailure> {
    let identity = shared.deps.log.identity().ok_or(OpenFailure::NoIdentity)?;
    let at = session_start_time(shared, last_applied).await?;
    let begin = SessionStart { cluster: identity.cluster, node_id: identity.node_id, at };
    let previous_time = shared.deps.replica.read().now();
    let begun = begin_session(shared, begin).await?;

    // A session's number is the revision of its first record.
    let number = SessionNumber(begun.revision.0);
    let raised = raise_to_oldest_served(shared, number, begun).await?;
    let applied = correct_date(shared, number, raised, previous_time).await?;

    let replica = shared.deps.replica.clone();
    let clock = shared.deps.clock.clone();
    // Copying a large state on this thread would delay Raft's timers.
    let copying = background::run(move || {
        let state = replica.read().clone();
        let leases = LeaseTracker::begin(replica, &state, clock.now());
        (state, leases)
    });
    let (state, leases) = copying.await.expect("copying the state does not panic");

    // If a further record was applied, the copy is not the state from which this session starts.
    if state.revision() != applied.revision || state.chain() != applied.chain {
        return Err(OpenFailure::Superseded);
    }

    let end = CancellationToken::new();
    let session = Session {
        number: state.session(),
        term,
        clock: StateClock::begin(shared.deps.clock.clone(), state.now()),
        leases,
        elections: ElectionLeases::begin(shared.deps.replica.clone(), &state, shared.deps.clock.now()),
        barriers: PacedBarriers::start(shared.deps.log.clone(), shared.options.barrier_spacing, end.clone()),
        start_failures: Mutex::new(crate::scheduling::blocklist::StartFailures::from_state(&state)),
        usage: Mutex::default(),
        defrag_turn: Arc::default(),
        forecast_turn: Arc::default(),
        end,
    };
    Ok((Arc::new(session), state))
}

/// Commits the session's first record. A new cluster starts at the highest level that all its members
/// support.
async fn begin_session(shared: &Shared, start: SessionStart) -> Result<Arc<Applied>, OpenFailure> {
    let LeaderDeps { log, replica, .. } = &shared.deps;
    let mut record = Record::Begin(start.clone());
    if replica.read().feature_level() < FeatureLevel::OLDEST_SERVED {
        let common = log.common_feature_level().await?;
        if replica.read().cluster().is_none() {
            record = Record::Found(common, start);
        }
    }

    let begun = commit(shared, &record).await?;
    if begun.outcomes.iter().any(|outcome| matches!(&*outcome.result, Err(Rejection::WrongCluster))) {
        return Err(OpenFailure::Fault(LeaderFault::WrongCluster));
    }
    Ok(begun)
}

/// Raises a cluster below the oldest level that this release serves. Returns the session's last record.
async fn raise_to_oldest_served(
    shared: &Shared,
    session: SessionNumber,
    last: Arc<Applied>,
) -> Result<Arc<Applied>, OpenFailure> {
    let previous = shared.deps.replica.read().feature_level();
    let level = FeatureLevel::OLDEST_SERVED;
    if previous >= level {
        return Ok(last);
    }

    let command = Command::RaiseFeatureLevel { level, confirmed_in: session };
    let raised = commit_after(shared, session, &last, command).await?;
    logging::info!(%previous, %level, "the feature level is raised to the oldest that this release serves");
    Ok(raised)
}

/// Gives the session's start the date of the wall clock, and leaves the dates up to `previous_time` as they
/// are. Returns the session's last record.
async fn correct_date(
    shared: &Shared,
    session: SessionNumber,
    last: Arc<Applied>,
    previous_time: LogicalTime,
) -> Result<Arc<Applied>, OpenFailure> {
    let correction = {
        let state = shared.deps.replica.read();
        let from = state.now().max(previous_time.after(1));
        state_clock::date_correction(shared.deps.clock.as_ref(), &state, state.now(), from)
    };

    match correction {
        Some(command) => commit_after(shared, session, &last, command).await,
        None => Ok(last),
    }
}

/// Commits a round with one command, which applies only directly after `last`.
async fn commit_after(
    shared: &Shared,
    session: SessionNumber,
    last: &Applied,
    command: Command,
) -> Result<Arc<Applied>, OpenFailure> {
    let at = shared.deps.replica.read().now();
    let round = Round { session, at, steps: vec![command.into()] };

    let applied = commit(shared, &Record::RoundAfter(last.revision, round)).await?;
    if applied.outcomes.iter().any(|outcome| outcome.result.is_err()) {
        return Err(OpenFailure::Superseded);
    }
    Ok(applied)
}

async fn commit(shared: &Shared, record: &Record) -> Result<Arc<Applied>, OpenFailure> {
    let level = shared.deps.replica.read().feature_level();
    let proposed = shared.deps.log.propose(replica::seal_at(level, record));
    proposed.await.map_err(|error| OpenFailure::NotProposed(error.to_string()))
}
