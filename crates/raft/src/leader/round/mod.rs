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
use tokio_util::sync::CancellationToken;

use self::builder::BatchBuilder;
use self::commit::{ProposedRound, RoundResult};
use self::inbox::Inbox;
use self::pace::Pace;
use self::speculation::{Awaiting, SealedRound, Source, Speculation};
use super::context::Shared;
use super::intent::SubmitError;
use super::session::{Session, SessionEnd, Watchdog};
use crate::background;
use crate::scheduler::Advice;

/// A read barrier under way, or none.
type Proof = Option<BoxFuture<'static, Result<(), SubmitError>>>;

/// What is proposed and not answered, oldest first, each with its result.
type Proposed = VecDeque<(ProposedRound, BoxFuture<'static, RoundResult>)>;

/// One session being served.
pub(crate) struct SessionLoop {
    shared: Arc<Shared>,
    session: Arc<Session>,
    deciding: BatchBuilder,
    proposed: Proposed,
    watchdog: Watchdog,
    pace: Pace,
}

/// What woke the loop.
enum Wake {
    /// A round and its result, taken together, so that no other round can be answered with it.
    Settled(ProposedRound, RoundResult),
    Arrival,
    Tick,
    /// The solver is done; `None` if the runtime ends.
    Advised(Option<Advice>),
    Proved(Result<(), SubmitError>),
    Over(SessionEnd),
}

impl SessionLoop {
    pub(crate) fn new(shared: Arc<Shared>, session: Arc<Session>, speculation: Speculation) -> Self {
        let watchdog = Watchdog::new(shared.deps.clock.clone());
        let deciding = BatchBuilder::new(shared.clone(), session.clone(), speculation);
        Self { shared, session, deciding, proposed: Proposed::new(), watchdog, pace: Pace::default() }
    }

    /// Serves until the session ends, and then answers all waiting callers.
    pub(crate) async fn run(mut self, inbox: &mut Inbox, stop: &CancellationToken) -> SessionEnd {
        let end = self.serve(inbox, stop).await;
        self.session.end.cancel();
        self.shared.session.send_replace(None);
        self.deciding.refuse_waiting(&SubmitError::LeadershipLost);
        while let Some((round, result)) = oldest_settled(&mut self.proposed).now_or_never() {
            commit::settle_after_the_end(&self.shared, round, result);
        }
        // What is left is not known to have happened; its callers are told so when it is dropped.
        let unknown = u64::try_from(self.proposed.len()).unwrap_or(u64::MAX);
        self.shared.deps.metrics.rounds.outcome_unknown.inc_by(unknown);
        self.proposed.clear();
        // Freeing a large copy takes longer than a timer of Raft may wait.
        drop(background::run(move || drop(self.deciding)));
        end
    }

    async fn serve(&mut self, inbox: &mut Inbox, stop: &CancellationToken) -> SessionEnd {
        let session = self.session.clone();
        let mut leadership = self.shared.leadership.clone();
        let mut ticks = tokio::time::interval(self.shared.options.tick);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut proof: Proof = None;
        loop {
            if let Err(end) = self.propose_rounds(inbox).await {
                return end;
            }
            let (has_slot, until_date) = (self.has_slot(), self.deciding.until_next_date());
            // If another round could be proposed, work remains only because of the batching delay.
            let pause =
                (has_slot && self.deciding.has_work(inbox)).then(|| self.pace.pause().unwrap_or_default());
            if pause == Some(Duration::ZERO) && inbox.waiting() > 0 {
                // The select below goes on at once, so other tasks have their turn here.
                tokio::task::yield_now().await;
            }
            let until_round = pause.map(|pause| pause.max(self.deciding.throttle.sleep_min()));
            let wake = tokio::select! {
                biased;
                () = stop.cancelled() => Wake::Over(SessionEnd::Stopping),
                () = session.end.cancelled() => Wake::Over(SessionEnd::Cancelled),
                _ = leadership.wait_for(|now| now.term != Some(session.term)) => {
                    Wake::Over(SessionEnd::LeadershipLost)
                }
                (round, result) = oldest_settled(&mut self.proposed) => Wake::Settled(round, result),
                proved = wait_for(&mut proof) => Wake::Proved(proved),
                advice = solved(&mut self.deciding.solving) => Wake::Advised(advice),
                _ = ticks.tick() => Wake::Tick,
                // A timer that is due during a pause would wake the loop again and again.
                () = sleep(until_date), if has_slot && pause.is_none() => Wake::Arrival,
                () = sleep(until_round), if pause.is_some() => Wake::Arrival,
                // Between two steps through a backlog, a new request must not wait for the timer.
                () = inbox.arrival(), if has_slot && pause.is_none_or(|pause| pause.is_zero()) => Wake::Arrival,
            };
            if let Err(end) = self.wake(wake, &mut proof) {
                return end;
            }
        }
    }

    fn wake(&mut self, wake: Wake, proof: &mut Proof) -> Result<(), SessionEnd> {
        if let Err(gap) = self.watchdog.look() {
            if let Wake::Settled(round, result) = wake {
                commit::settle_after_the_end(&self.shared, round, result);
            }
            return Err(SessionEnd::Gap(gap));
        }
        match wake {
            Wake::Over(end) => Err(end),
            Wake::Settled(round, result) => commit::settle(&self.shared, &self.session, round, result),
            Wake::Proved(Ok(())) => {
                *proof = None;
                Ok(())
            }
            Wake::Proved(Err(_)) => Err(SessionEnd::BarrierFailed),
            Wake::Tick if proof.is_none() => {
                let barriers = self.session.barriers.clone();
                *proof = Some(async move { barriers.pass().await }.boxed());
                Ok(())
            }
            Wake::Advised(advice) => {
                self.deciding.scheduler.advise(advice.unwrap_or_default());
                Ok(())
            }
            Wake::Tick | Wake::Arrival => Ok(()),
        }
    }

    fn has_slot(&self) -> bool {
        let in_flight_max = if self.is_copy_stale() { 1 } else { self.shared.options.rounds_in_flight_max };
        self.proposed.len() < in_flight_max
    }

    fn is_copy_stale(&self) -> bool {
        self.deciding.speculation.is_stale(self.shared.options.copy_changes_max)
    }

    /// Refreshes the copy of the state if it is stale. No round may be in flight, so that the copy equals the
    /// applied state.
    async fn renew_copy(&mut self) {
        if !self.proposed.is_empty() || !self.is_copy_stale() {
            return;
        }
        let replica = self.shared.deps.replica.clone();
        // With a large state this takes longer than a timer of Raft may wait.
        let copying = background::run(move || replica.read().successor());
        // This fails only at runtime shutdown, and the old copy is still valid.
        let Ok(mut state) = copying.await else { return };
        if self.deciding.speculation.renew(&mut state) {
            self.shared.deps.metrics.rounds.copies.inc();
        }
        drop(background::run(move || drop(state)));
    }

    /// Decides and proposes rounds while there is work and room for another round in flight.
    async fn propose_rounds(&mut self, inbox: &mut Inbox) -> Result<(), SessionEnd> {
        self.renew_copy().await;
        while self.has_slot() && self.pace.pause().is_none() && self.deciding.has_work(inbox) {
            let started = self.shared.deps.clock.now();
            let is_busy = !self.proposed.is_empty();
            let draft =
                self.deciding.decide_round(inbox, is_busy, &self.watchdog).await.map_err(SessionEnd::Gap)?;
            match self.deciding.seal(draft) {
                Ok(sealed) => self.propose(sealed, started),
                Err(riders) => {
                    self.carry(riders);
                    // Others have their turn between rounds that decide nothing.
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
    fn carry(&mut self, riders: Vec<Awaiting>) {
        if let Some((last, _)) = self.proposed.back_mut() {
            last.decided.awaiting.extend(riders);
            return;
        }
        for Awaiting { source, reply_to } in riders {
            match source {
                Source::Given(outcome) => reply_to.answer(Ok(outcome)),
                Source::Command(_) => unreachable!("a round with a command is not empty"),
            }
        }
    }
}

/// Removes the oldest round once it has a result. Never resolves if there is no round. Cancel-safe.
async fn oldest_settled(proposed: &mut Proposed) -> (ProposedRound, RoundResult) {
    let Some((_, result)) = proposed.front_mut() else { return future::pending().await };
    let result = result.await;
    let (round, _) = proposed.pop_front().expect("its result has just come");
    (round, result)
}

/// Takes the solver's advice once it is there; never if the solver is idle.
async fn solved(solving: &mut Option<background::Working<Advice>>) -> Option<Advice> {
    let Some(working) = solving else { return future::pending().await };
    let advice = working.await.ok();
    *solving = None;
    advice
}

/// Sleeps for `duration`, or for ever.
async fn sleep(duration: Option<Duration>) {
    match duration {
        Some(duration) => tokio::time::sleep(duration).await,
        None => future::pending().await,
    }
}

async fn wait_for(proof: &mut Proof) -> Result<(), SubmitError> {
    match proof {
        Some(proof) => proof.await,
        None => future::pending().await,
    }
}
