//! The round loop: batches submissions into a round, proposes it, and answers once it is applied.
//!
//! - An idle loop decides at once. A busy loop batches everything that arrived meanwhile.
//! - Rounds are pipelined: at most `rounds_in_flight_max` are proposed and unanswered.
//! - Answers come only from locally applied results.
//! - When the session ends, every waiting caller learns whether its submission may have taken effect.
//!
//! `supervisor` opens a session and runs this loop in it. A `submission` arrives through `inbox`, `builder`
//! decides it against `speculation`, and `commit` answers it. `pace` sets the delay between rounds.

pub(crate) mod builder;
pub(crate) mod commit;
pub(crate) mod inbox;
pub(crate) mod pace;
pub(crate) mod speculation;
pub(crate) mod submission;
pub mod supervisor;

use std::collections::VecDeque;
use std::future;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, FutureExt};
use slotkeeper_scheduler::{Advice, PlanAnswer, VictimAnswer};
use tokio_util::sync::CancellationToken;

use self::builder::BatchBuilder;
use self::commit::{ProposedRound, RoundResult};
use self::inbox::Inbox;
use self::pace::Pace;
use self::speculation::{Awaiting, SealedRound, Source, Speculation};
use crate::context::Shared;
use crate::intent::SubmitError;
use crate::session::{Session, SessionEnd, Watchdog};
use slotkeeper_base::background;

/// The periodic read barrier that confirms leadership, while one is in flight.
type PendingBarrier = Option<BoxFuture<'static, Result<(), SubmitError>>>;

/// The proposed and unanswered rounds, oldest first, each with its future result.
type InFlightRounds = VecDeque<(ProposedRound, BoxFuture<'static, RoundResult>)>;

/// The round loop of one leadership session.
pub(crate) struct SessionLoop {
    shared: Arc<Shared>,
    session: Arc<Session>,
    builder: BatchBuilder,
    proposed: InFlightRounds,
    watchdog: Watchdog,
    pace: Pace,
}

/// What woke the loop.
enum Wake {
    /// A round and its result, taken together, so that no other round can be answered with it.
    RoundDone(ProposedRound, RoundResult),
    /// A submission has arrived, or a timer or the batching delay has ended.
    Arrival,
    Tick,
    /// The solver has finished. The advice is `None` if the runtime is shutting down.
    SolverDone(Option<Advice>),
    /// The same for the search for victims.
    SearchDone(Option<VictimAnswer>),
    /// The same for the planning of reservations.
    PlansDone(Option<PlanAnswer>),
    BarrierDone(Result<(), SubmitError>),
    SessionEnded(SessionEnd),
}

impl SessionLoop {
    pub(crate) fn new(shared: Arc<Shared>, session: Arc<Session>, speculation: Speculation) -> Self {
        let watchdog = Watchdog::new(shared.deps.clock.clone());
        let builder = BatchBuilder::new(shared.clone(), session.clone(), speculation);
        Self { shared, session, builder, proposed: InFlightRounds::new(), watchdog, pace: Pace::default() }
    }

    /// Serves until the session ends, and then answers all waiting callers.
    pub(crate) async fn run(mut self, inbox: &mut Inbox, stop: &CancellationToken) -> SessionEnd {
        let end = self.serve(inbox, stop).await;

        self.session.end.cancel();
        self.shared.session.send_replace(None);
        self.builder.refuse_waiting(&SubmitError::LeadershipLost);

        // The callers of a round that already has its result still get their true answer.
        while let Some((round, result)) = next_finished_round(&mut self.proposed).now_or_never() {
            commit::finish_round_after_session(&self.shared, round, result);
        }

        // The remaining rounds may still commit. Dropping them answers their callers with `OutcomeUnknown`.
        let unknown = u64::try_from(self.proposed.len()).unwrap_or(u64::MAX);
        self.shared.deps.metrics.rounds.outcome_unknown.inc_by(unknown);
        self.proposed.clear();

        // Freeing a large state on this thread would delay Raft's timers.
        drop(background::run(move || drop(self.builder)));
        end
    }

    async fn serve(&mut self, inbox: &mut Inbox, stop: &CancellationToken) -> SessionEnd {
        let session = self.session.clone();
        let mut leadership = self.shared.leadership.clone();
        let mut ticks = tokio::time::interval(self.shared.options.tick);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut barrier: PendingBarrier = None;

        loop {
            if let Err(end) = self.propose_rounds(inbox).await {
                return end;
            }

            let can_propose = self.can_propose();
            let until_timer = self.builder.until_next_timer();
            // If another round could be proposed, work remains only because of the batching delay.
            let pause = if can_propose && self.builder.has_work(inbox) {
                Some(self.pace.pause().unwrap_or_default())
            } else {
                None
            };
            if pause == Some(Duration::ZERO) && inbox.waiting() > 0 {
                // The select below will not block, so yield to other tasks here.
                tokio::task::yield_now().await;
            }

            let until_round = pause.map(|pause| pause.max(self.builder.throttle.sleep_min()));
            let accepts_arrival = can_propose && pause.is_none_or(|pause| pause.is_zero());
            let wake = tokio::select! {
                biased;
                () = stop.cancelled() => Wake::SessionEnded(SessionEnd::Stopping),
                () = session.end.cancelled() => Wake::SessionEnded(SessionEnd::Cancelled),
                _ = leadership.wait_for(|now| now.term != Some(session.term)) => {
                    Wake::SessionEnded(SessionEnd::LeadershipLost)
                }
                (round, result) = next_finished_round(&mut self.proposed) => Wake::RoundDone(round, result),
                result = wait_for_barrier(&mut barrier) => Wake::BarrierDone(result),
                advice = wait_for_work(&mut self.builder.solving) => Wake::SolverDone(advice),
                answer = wait_for_work(&mut self.builder.searching) => Wake::SearchDone(answer),
                answer = wait_for_work(&mut self.builder.planning) => Wake::PlansDone(answer),
                _ = ticks.tick() => Wake::Tick,
                // A timer that is due during a pause would wake the loop again and again.
                () = sleep(until_timer), if can_propose && pause.is_none() => Wake::Arrival,
                () = sleep(until_round), if pause.is_some() => Wake::Arrival,
                // Between two steps through a backlog, a new request must not wait for the timer.
                () = inbox.arrival(), if accepts_arrival => Wake::Arrival,
            };

            if let Err(end) = self.wake(wake, &mut barrier) {
                return end;
            }
        }
    }

    /// Handles one wake-up. An error ends the session.
    fn wake(&mut self, wake: Wake, barrier: &mut PendingBarrier) -> Result<(), SessionEnd> {
        if let Err(gap) = self.watchdog.look() {
            if let Wake::RoundDone(round, result) = wake {
                commit::finish_round_after_session(&self.shared, round, result);
            }
            return Err(SessionEnd::Gap(gap));
        }

        match wake {
            Wake::SessionEnded(end) => Err(end),
            Wake::RoundDone(round, result) => {
                commit::finish_round(&self.shared, &self.session, round, result)
            }
            Wake::BarrierDone(Ok(())) => {
                *barrier = None;
                Ok(())
            }
            Wake::BarrierDone(Err(_)) => Err(SessionEnd::BarrierFailed),
            Wake::Tick if barrier.is_none() => {
                let barriers = self.session.barriers.clone();
                *barrier = Some(async move { barriers.pass().await }.boxed());
                Ok(())
            }
            Wake::SolverDone(advice) => {
                self.builder.scheduler.advise(advice.unwrap_or_default());
                Ok(())
            }
            Wake::SearchDone(answer) => {
                self.builder.scheduler.note_victim_answer(answer.unwrap_or_default());
                Ok(())
            }
            Wake::PlansDone(answer) => {
                let state = self.builder.speculation.state();
                self.builder.scheduler.note_plan_answer(state, answer.unwrap_or_default());
                Ok(())
            }
            Wake::Tick | Wake::Arrival => Ok(()),
        }
    }

    /// Whether another round may be in flight. A stale copy drains the pipeline, so that it can be refreshed.
    fn can_propose(&self) -> bool {
        let in_flight_max = if self.is_copy_stale() { 1 } else { self.shared.options.rounds_in_flight_max };
        self.proposed.len() < in_flight_max
    }

    fn is_copy_stale(&self) -> bool {
        self.builder.speculation.is_stale(self.shared.options.copy_changes_max)
    }

    /// Refreshes the copy of the state if it is stale. No round may be in flight, so that the copy equals the
    /// applied state.
    async fn refresh_speculative_state(&mut self) {
        if !self.proposed.is_empty() || !self.is_copy_stale() {
            return;
        }

        let replica = self.shared.deps.replica.clone();
        // Copying a large state on this thread would delay Raft's timers.
        let copying = background::run(move || replica.read().successor());
        // This fails only at runtime shutdown, and the old copy is still valid.
        let Ok(mut state) = copying.await else { return };

        if self.builder.speculation.renew(&mut state) {
            self.shared.deps.metrics.rounds.copies.inc();
        }
        drop(background::run(move || drop(state)));
    }

    /// Decides and proposes rounds while there is work and room for another round in flight.
    async fn propose_rounds(&mut self, inbox: &mut Inbox) -> Result<(), SessionEnd> {
        self.refresh_speculative_state().await;

        while self.can_propose() && self.pace.pause().is_none() && self.builder.has_work(inbox) {
            let started = self.shared.deps.clock.now();
            let is_busy = !self.proposed.is_empty();
            let draft =
                self.builder.decide_round(inbox, is_busy, &self.watchdog).await.map_err(SessionEnd::Gap)?;

            match self.builder.seal(draft) {
                Ok(sealed) => self.propose(sealed, started),
                Err(callers) => {
                    self.answer_after_rounds_in_flight(callers);
                    // Return after an empty round, so that other tasks can run.
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    fn propose(&mut self, sealed: SealedRound, started: Instant) {
        let metrics = &self.shared.deps.metrics.rounds;
        metrics.proposed.inc();
        metrics.commands.observe(f64::from(u32::try_from(sealed.commands).unwrap_or(u32::MAX)));
        let planned = self.shared.deps.clock.now().saturating_duration_since(started);
        self.pace.note(sealed.commands, planned);
        metrics.planning_seconds.observe(planned.as_secs_f64());

        let result = self.shared.deps.log.propose(sealed.payload);
        self.proposed.push_back((ProposedRound { decided: sealed.decided, started }, result));
    }

    /// Delays known answers until the rounds in flight are applied, because they may depend on those rounds.
    /// With no round in flight, answers at once.
    fn answer_after_rounds_in_flight(&mut self, callers: Vec<Awaiting>) {
        if let Some((last, _)) = self.proposed.back_mut() {
            last.decided.awaiting.extend(callers);
            return;
        }

        for Awaiting { source, reply_to } in callers {
            match source {
                Source::Known(outcome) => reply_to.answer(Ok(outcome)),
                Source::Command(_) => unreachable!("a round with a command is not empty"),
            }
        }
    }
}

/// Removes the oldest round once it has a result. Never resolves if there is no round. Cancel-safe.
async fn next_finished_round(proposed: &mut InFlightRounds) -> (ProposedRound, RoundResult) {
    let Some((_, result)) = proposed.front_mut() else { return future::pending().await };
    let result = result.await;
    let (round, _) = proposed.pop_front().expect("its result has just come");
    (round, result)
}

/// Waits for the result of work on another thread. Never resolves if there is no such work.
async fn wait_for_work<T>(work: &mut Option<background::Working<T>>) -> Option<T> {
    let Some(working) = work else { return future::pending().await };
    let result = working.await.ok();
    *work = None;
    result
}

/// Sleeps for `duration`, or for ever.
async fn sleep(duration: Option<Duration>) {
    match duration {
        Some(duration) => tokio::time::sleep(duration).await,
        None => future::pending().await,
    }
}

/// Never resolves if no barrier is in flight.
async fn wait_for_barrier(barrier: &mut PendingBarrier) -> Result<(), SubmitError> {
    match barrier {
        Some(barrier) => barrier.await,
        None => future::pending().await,
    }
}
