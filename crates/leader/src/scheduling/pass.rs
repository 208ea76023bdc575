//! The scheduling pass of a round: puts the scheduler's decisions into the round, within its size and its
//! time.
//!
//! The leader keeps the reply channels, the deadlines and the clock. The order is the scheduler's alone.

use std::time::{Duration, Instant};

use slotkeeper_base::logging;
use slotkeeper_scheduler::{Decision, Ticket};
use slotkeeper_state::{Allocate, Command, JobId, Outcome, Rejection, Step};

use crate::intent::SubmitError;
use crate::round::builder::BatchBuilder;
use crate::round::inbox::Inbox;
use crate::round::speculation::{Draft, Measured};
use crate::round::submission::{RETRY_AFTER_MS, ReplyChannel};
use crate::session::Watchdog;

/// Demands that the scheduler tries between two yields. Each may cost a look at every label in the fleet.
const LOOKS_PER_STEP: u32 = 8;
/// How long and how often a round goes on trying; the next round continues.
const PASS_MAX: Duration = Duration::from_millis(10);
const STEPS_MAX: usize = 2048;
/// How often requests whose callers have gone are removed, so that they reserve nothing.
pub(crate) const PRUNE_INTERVAL: Duration = Duration::from_millis(500);

impl BatchBuilder {
    /// Decides what the scheduler proposes. `is_busy` says that earlier rounds wait for their results.
    pub(crate) async fn place(
        &mut self,
        draft: &mut Draft,
        inbox: &mut Inbox,
        is_busy: bool,
        watchdog: &Watchdog,
    ) -> Result<(), Duration> {
        let began = self.shared.deps.clock.now();
        self.end_waits(began);

        // The throttle limits how long tries without a result may delay the callers.
        let has_callers = is_busy || draft.has_callers() || self.scheduler.has_final_requests();
        let turn = self.throttle.turn(began, has_callers);
        let looks = if self.throttle.is_behind() { 1 } else { LOOKS_PER_STEP };

        let mut has_decided = false;
        let mut fruitless_since = None;
        let mut longest_step = Duration::ZERO;
        for step in 0..STEPS_MAX {
            // If a request cannot wait any longer, it is tried even when the pass has no turn.
            let step_began = self.shared.deps.clock.now();
            let is_over = !draft.takes_a_command() || (step >= 2 && step_began >= began + PASS_MAX);
            let had_final_requests = self.scheduler.has_final_requests();
            if is_over || (turn.is_none() && !had_final_requests) {
                break;
            }

            let decision = {
                let failures = self.session.start_failures();
                let state = self.speculation.state();
                let mut looks_left = looks;
                self.scheduler.next(state, failures.avoidance(), draft.time(state), &mut looks_left)
            };
            let now = self.shared.deps.clock.now();
            longest_step = longest_step.max(now.saturating_duration_since(step_began));

            if let Some(decision) = decision {
                let is_throttled = is_result_of_search(&decision);
                if !self.take(draft, decision, has_decided) {
                    break;
                }
                has_decided = true;
                self.step(watchdog).await?;

                // Send the answers before a search for victims delays them.
                if had_final_requests && self.postpones_sweep(draft) {
                    self.throttle.note_unfinished(now, None);
                    break;
                }

                // A useful decision restarts the time that the turn allows.
                if !is_throttled {
                    fruitless_since = None;
                    continue;
                }
            } else if !self.scheduler.has_work() {
                self.throttle.note_finished();
                if !self.scheduler.is_paused() {
                    self.limit_new_waits(draft);
                }
                break;
            }

            // The step had no useful result. Stop if the turn is over, or if the pass must give way.
            let is_used_up = now >= *fruitless_since.get_or_insert(step_began) + turn.unwrap_or_default();
            let has_new_caller = !has_callers && inbox.waiting() > 0;
            let gives_way = self.throttle.is_behind() && has_new_caller;
            if (is_used_up || gives_way) && !self.scheduler.has_final_requests() {
                self.throttle.note_unfinished(now, (has_callers || has_new_caller).then_some(longest_step));
                break;
            }

            tokio::task::yield_now().await;
            watchdog.look()?;
        }
        Ok(())
    }

    /// Whether the round's answers go out before the sweep continues. A pass that is behind has waited for
    /// its turn and keeps it, so callers cannot starve preemption.
    fn postpones_sweep(&self, draft: &Draft) -> bool {
        !self.throttle.is_behind()
            && !self.scheduler.has_final_requests()
            && self.scheduler.has_sweep(draft.time(self.speculation.state()))
    }

    /// Returns false if this round has no room for the decision.
    fn take(&mut self, draft: &mut Draft, decision: Decision, has_decided: bool) -> bool {
        match decision {
            Decision::Answer(ticket, answer) => self.answer(draft, ticket, answer),
            Decision::Commands(job, commands) => self.decide_together(draft, &job, commands, has_decided),
            Decision::WouldPreempt(job, victims) => {
                logging::info!(%job, victims = victims.len(), first = ?victims.first(), "preemption is only observed; it would revoke slots");
                true
            }
            other => unreachable!("the leader does not know the decision {other:?}"),
        }
    }

    fn end_waits(&mut self, now: Instant) {
        while let Some(ticket) = self.waiting.pop_due(now) {
            self.scheduler.expire(self.speculation.state(), ticket);
        }
        if now >= self.prune_at {
            self.prune_at = now + PRUNE_INTERVAL;
            self.waiting.abandoned().into_iter().for_each(|ticket| drop(self.withdraw(ticket)));
        }
    }

    /// Removes a request and returns its callers.
    fn withdraw(&mut self, ticket: Ticket) -> Vec<ReplyChannel> {
        self.scheduler.withdraw(self.speculation.state(), ticket);
        self.waiting.remove(ticket).map(|waiting| waiting.askers).unwrap_or_default()
    }

    /// Returns false if this round has no room for the answer.
    fn answer(&mut self, draft: &mut Draft, ticket: Ticket, answer: Allocate) -> bool {
        let key = self.waiting.get_mut(ticket).and_then(|waiting| waiting.key.clone());
        let measured = Measured::new(Step::new(key, Command::Allocate(answer)));
        if !draft.has_room(&measured) {
            return false;
        }

        let mut askers = self.withdraw(ticket);
        askers.retain(ReplyChannel::claim);
        if !askers.is_empty() {
            note_refusal(&self.decide(draft, measured, askers));
        }
        true
    }

    /// Puts all commands into this round or none; returns false for none. The first decision of a round may
    /// exceed its usual size, or a large gang would wait for ever. A revocation is not proposed twice, so it
    /// may as well.
    fn decide_together(
        &mut self,
        draft: &mut Draft,
        job: &JobId,
        commands: Vec<Command>,
        has_decided: bool,
    ) -> bool {
        let is_grant = matches!(commands.first(), Some(Command::Fulfil(_)));
        let measured: Vec<_> =
            commands.into_iter().map(|command| Measured::new(Step::new(None, command))).collect();
        if is_grant && has_decided && !draft.has_room_for_all(&measured) {
            return false;
        }

        let mut is_applied = draft.fits_with(&measured);
        if !is_applied {
            // The log would refuse the round, which would end this session and each one after it.
            logging::warn!(%job, "the minimums of the job are too large to be granted at once");
        }

        for command in measured {
            if !is_applied {
                break;
            }
            if let Command::Revoke { allocations, cause, grace_ms, .. } = &command.step.command {
                logging::info!(%job, victims = allocations.len(), ?cause, grace_ms, "slots are revoked");
            }
            let outcome = self.decide(draft, command, Vec::new());
            note_refusal(&outcome);
            is_applied = outcome.result.is_ok();
        }
        if !is_applied {
            self.scheduler.skip(self.speculation.state(), job);
        }
        true
    }

    /// Refuses the newest of the requests that have begun to wait, if too many wait in all or in their queue.
    fn limit_new_waits(&mut self, draft: &mut Draft) {
        while let Some((ticket, job, slots)) = self.new_waits.pop() {
            let state = self.speculation.state();
            let Some(job) = state.jobs().get(&job) else { continue };
            // The request may have been answered or withdrawn meanwhile.
            if self.waiting.get_mut(ticket).is_none() {
                continue;
            }

            let slots = u64::from(slots);
            let others = |queue: &_| self.scheduler.requested_slots(state, queue).saturating_sub(slots);
            if let Err(rejection) = state.check_pending(&job.queue, slots, others) {
                let refusal = self.speculation.refusal(rejection);
                self.withdraw(ticket)
                    .into_iter()
                    .for_each(|asker| draft.attach_to_batch(asker, refusal.clone()));
            } else if self.waiting.len() > self.shared.options.waiting_length {
                self.shared.deps.metrics.rounds.overloaded.inc();
                for asker in self.withdraw(ticket) {
                    asker.answer(Err(SubmitError::Overloaded { retry_after_ms: RETRY_AFTER_MS }));
                }
            }
        }
    }
}

/// Whether a decision has cost a search for victims or a review of all notices. It answers no caller, so the
/// throttle counts it as a try without a result.
fn is_result_of_search(decision: &Decision) -> bool {
    match decision {
        Decision::Commands(_, commands) => {
            matches!(commands.first(), Some(Command::Revoke { .. } | Command::WithdrawNotices(_)))
        }
        other => matches!(other, Decision::WouldPreempt(..)),
    }
}

/// The state refuses what was just planned on it, so the planner and the checks disagree. It is safe, and a
/// bug.
fn note_refusal(outcome: &Outcome) {
    if let Err(Rejection::StaleDecision(check)) = &*outcome.result {
        logging::warn!(%check, "a placement that was just planned was refused");
    }
}
