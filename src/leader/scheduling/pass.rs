//! Scheduling pass: grants slots to waiting requests and declared requirements within one round.
//!
//! - Requests are served by priority, then by arrival. A later request never overtakes one that could be
//!   served.
//! - At equal priority, requirements go before requests.
//! - A request whose wait has expired is decided with the capacity at hand.
//! - A pass is bounded in time. It tries the head of the queue, then the rest round-robin, so none starves.
//! - A request that did not fit is not retried until capacity is added or freed.

use std::ops::Bound;
use std::time::{Duration, Instant};

use super::wait_queue::{Place, Waiting};
use crate::domain::{Command, KeyedCommand, Outcome, Rejection};
use crate::leader::intent::SubmitError;
use crate::leader::round::builder::BatchBuilder;
use crate::leader::round::speculation::{Draft, Measured};
use crate::leader::round::submission::RETRY_AFTER_MS;
use crate::leader::session::Watchdog;
use crate::scheduler::{Explains, Plan};

/// Waiting requests that one round tries at most, and for how long. Who is answered by an earlier round waits meanwhile.
const TRIES_PER_ROUND_MAX: usize = 1024;
const TRYING_MAX: Duration = Duration::from_millis(10);

/// What came of trying one request.
#[derive(Debug, PartialEq, Eq)]
enum Tried {
    /// It is decided, refused, or nobody waits for it any more.
    Done,
    /// It goes on waiting.
    Waits,
    /// This round has no room for its command.
    NoRoom,
}

impl BatchBuilder {
    /// Gives out slots to whoever is to be looked at.
    pub(crate) async fn place(&mut self, draft: &mut Draft, watchdog: &Watchdog) -> Result<(), Duration> {
        let clock = self.shared.deps.clock.clone();
        let now = clock.now();
        self.to_try.extend(self.waiting.due(now));
        if self.is_fulfilling_due {
            self.planning.begin_fulfilling();
        }
        let mut declared_down_to = None;
        // Without the time that declarations take.
        let mut began = now;
        for tries in 0..TRIES_PER_ROUND_MAX {
            let took = clock.now().saturating_duration_since(began);
            let is_in_order = tries < TRIES_PER_ROUND_MAX / 2 && took < TRYING_MAX / 2;
            if took >= TRYING_MAX && tries >= 2 {
                break;
            }
            let Some(place) = self.next_to_try(is_in_order) else { break };
            if declared_down_to != Some(place.priority()) {
                declared_down_to = Some(place.priority());
                let paused = clock.now();
                let is_cut = self.fulfil(draft, watchdog, declared_down_to).await?;
                began += clock.now().saturating_duration_since(paused);
                if is_cut {
                    // Declarations of lower priority wait as long as the request does, or they would get its slots.
                    self.to_try.insert(place);
                    return Ok(());
                }
            }
            if self.try_one(draft, place, now) == Tried::NoRoom {
                self.to_try.insert(place);
                break;
            }
            self.step(watchdog).await?;
        }
        self.fulfil(draft, watchdog, None).await.map(drop)
    }

    /// Takes the first to be tried, or the one behind whom it was whose turn came last.
    fn next_to_try(&mut self, is_in_order: bool) -> Option<Place> {
        if is_in_order {
            return self.to_try.pop_first();
        }
        let behind = self.last_turn.map_or(Bound::Unbounded, Bound::Excluded);
        let next = self.to_try.range((behind, Bound::Unbounded)).next().or_else(|| self.to_try.first());
        self.last_turn = next.copied();
        self.last_turn.filter(|place| self.to_try.remove(place))
    }

    /// Plans and decides what declarations of this priority and above lack, or all, once after anything changed for them. Says whether some of
    /// them are left for the next round, and requests have to wait for that.
    async fn fulfil(
        &mut self,
        draft: &mut Draft,
        watchdog: &Watchdog,
        down_to: Option<i32>,
    ) -> Result<bool, Duration> {
        if !self.is_fulfilling_due {
            return Ok(false);
        }
        let mut has_given = false;
        self.planning.hold_below(down_to);
        // One at least, however much of the round others have filled: who is passed over here is passed by requests.
        while draft.is_roomy() || (!has_given && draft.takes_a_command()) {
            let next = {
                let failures = self.session.start_failures();
                self.planning.next_fulfil(self.speculation.state(), failures.avoidance())
            };
            let Some(fulfil) = next else {
                if self.planning.looks_further(self.shared.deps.clock.now()) {
                    tokio::task::yield_now().await;
                    watchdog.look()?;
                    continue;
                }
                break;
            };
            let (job, line) = (fulfil.job.clone(), fulfil.requirement.clone());
            let measured = Measured::of(KeyedCommand { key: None, command: Command::Fulfil(fulfil) });
            if draft.fits_with(&measured) {
                note_refusal(&self.speculation.decide(draft, measured, Vec::new()));
                has_given = true;
            } else {
                // Declared when there was no bound. Refused by the log, it would end this session and each one after it.
                tracing::warn!(%job, %line, "the minimum of a requirement is too large to be given at once");
            }
            self.step(watchdog).await?;
        }
        self.is_fulfilling_due = !self.planning.is_fulfilling_finished();
        Ok(self.planning.holds_up_requests(has_given, self.shared.deps.clock.now()))
    }

    fn try_one(&mut self, draft: &mut Draft, place: Place, now: Instant) -> Tried {
        let Some(waiting) = self.waiting.get_mut(place) else { return Tried::Done };
        waiting.askers.retain(|reply_to| !reply_to.has_gone());
        if waiting.askers.is_empty() {
            self.waiting.remove(place);
            return Tried::Done;
        }
        let state = self.speculation.state();
        let may_wait = now < waiting.deadline && waiting.request.may_be_served(state);
        let explains = if may_wait { Explains::Nothing } else { Explains::Refusals };
        let plan = {
            let failures = self.session.start_failures();
            self.planning.plan(state, &waiting.request, failures.avoidance(), explains)
        };
        let plan = match plan {
            Ok(plan) => plan,
            // What the request itself is wrong about needs no log; what the state says of it does.
            Err(rejection @ Rejection::InvalidCommand { .. }) => {
                let refusal = self.speculation.refusal(rejection);
                self.answer_all(place, &Ok(refusal));
                return Tried::Done;
            }
            Err(_) => Plan { missing: waiting.request.slots, ..Plan::default() },
        };
        if plan.missing > 0 && may_wait {
            if std::mem::replace(&mut waiting.is_new, false) {
                self.check_length(place);
            }
            return Tried::Waits;
        }
        let command = Command::Allocate(waiting.request.decided(plan));
        let keyed = KeyedCommand { key: waiting.key.clone(), command };
        let measured = Measured::of(keyed);
        if !draft.has_room(&measured) {
            return Tried::NoRoom;
        }
        let Waiting { askers, .. } = self.waiting.remove(place).expect("it was just looked at");
        let askers: Vec<_> = askers.into_iter().filter(|reply_to| reply_to.claim()).collect();
        if !askers.is_empty() {
            note_refusal(&self.speculation.decide(draft, measured, askers));
        }
        Tried::Done
    }

    /// Refuses the request at `place`, which was tried for the first time, if too many wait already.
    fn check_length(&mut self, place: Place) {
        if self.waiting.len() > self.shared.options.waiting_length {
            self.shared.deps.metrics.rounds.overloaded.inc();
            self.answer_all(place, &Err(SubmitError::Overloaded { retry_after_ms: RETRY_AFTER_MS }));
        }
    }

    fn answer_all(&mut self, place: Place, answer: &Result<Outcome, SubmitError>) {
        for reply_to in self.waiting.remove(place).into_iter().flat_map(|waiting| waiting.askers) {
            reply_to.answer(answer.clone());
        }
    }
}

/// The copy refuses what was just planned on it: planner and checks disagree. Safe, but somebody has to know.
fn note_refusal(outcome: &Outcome) {
    if let Err(Rejection::StaleDecision(check)) = &*outcome.result {
        tracing::warn!(%check, "a placement that was just planned was refused");
    }
}
