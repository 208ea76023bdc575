//! The searches of a sweep run on a copy, so that the pass does not wait for them.
//!
//! In a large backlog most searches find nothing, or more than the throttle allows. Only a demand that has
//! victims on the copy is tried again. Before any slot gets notice, the rules are applied again to the
//! TaskManagers of those victims, because an end in between may have taken a queue down to its guarantee.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::demand::{Needs, Ticket};
use super::preemption::Among;
use super::victims::Found;
use super::{Inputs, Scheduler};
use crate::blocklist::Blocklist;
use slotkeeper_state::{Forecast, LogicalTime, Preemption};

/// The askers of one question. Further ones follow in the next, so that a new asker waits only for these.
const ASKERS_MAX: usize = 256;

/// Demand whose victims are to be searched. It borrows nothing, so any thread can answer it.
#[derive(Debug, Clone)]
pub struct VictimQuestion {
    scheduler: Scheduler,
    state: Forecast,
    blocklist: Blocklist,
    now: LogicalTime,
    askers: Vec<Ticket>,
    /// How many more slots may get notice; `None` if no preemption is under way.
    allowed: Option<usize>,
}

/// The answer to a [`VictimQuestion`].
#[derive(Debug, Clone, Default)]
pub struct VictimAnswer {
    searches: Vec<Searched>,
    /// Whether the throttle has kept an asker from its search.
    is_throttled: bool,
    /// Whether the question had too many askers.
    is_unfinished: bool,
}

#[derive(Debug, Clone)]
struct Searched {
    ticket: Ticket,
    needs: Option<Arc<Needs>>,
    found: Option<Found>,
    is_throttled: bool,
}

/// The search that runs beside the pass.
#[derive(Debug, Clone, Default)]
pub(super) struct Searching {
    /// Whether the caller answers the questions.
    pub(super) is_beside: bool,
    phase: Phase,
}

#[derive(Debug, Clone, Default)]
enum Phase {
    #[default]
    Idle,
    Posed(Box<VictimQuestion>),
    Taken,
    Answered(VictimAnswer),
}

impl VictimQuestion {
    /// Searches for the askers in their order, as far as the throttle would let them revoke.
    pub fn answer(self) -> VictimAnswer {
        let Self { mut scheduler, state, blocklist, now, askers, mut allowed } = self;
        let inputs = Inputs { state: &state, blocklist: &blocklist, now };
        let settings = &state.settings().scheduling;
        let mut answer = VictimAnswer { is_unfinished: askers.len() > ASKERS_MAX, ..VictimAnswer::default() };

        // As in the pass, claims go first.
        let (mut order, others): (Vec<_>, Vec<_>) =
            askers.into_iter().partition(|ticket| scheduler.claim_of(*ticket).is_some());
        let backlog = &mut scheduler.backlog;
        let places: Vec<_> =
            others.iter().filter_map(|ticket| backlog.place(&state, backlog.get(*ticket)?)).collect();
        let places = places.iter().map(|(leaf, place)| (*leaf, place));
        order.extend(backlog.tree.in_order(&state, places, ASKERS_MAX));

        // The state after all claims are served, and the askers so far with these victims. No demand has the
        // default ticket.
        let (mut future, mut taken) = (scheduler.after_claims(inputs, Ticket::default()), Vec::new());
        for ticket in order {
            let Some(demand) = scheduler.backlog.get(ticket) else { continue };
            let Some(job) = state.jobs().get(&demand.job) else { continue };
            if allowed.is_some_and(|allowed| allowed < demand.progress.victims_needed.max(1)) {
                answer.is_throttled = true;
                continue;
            }

            let has_claim = scheduler.claim_of(ticket).is_some();
            let before = if has_claim { scheduler.after_claims(inputs, ticket) } else { future.clone() };
            let among = Among::AllBut(&taken);
            let found =
                scheduler.search_among(inputs, (demand, job), (before, among), allowed, settings.reclaim);

            let needed = found.as_ref().map_or(0, |found| found.victims.len());
            let is_throttled = allowed.is_some_and(|allowed| needed > allowed);
            if let Some(found) =
                found.as_ref().filter(|_| !is_throttled && settings.preemption == Preemption::On)
            {
                taken.extend(&found.victims);
                if !has_claim {
                    future = scheduler.after_found(inputs, future, ticket, found);
                }
                allowed =
                    Some(allowed.unwrap_or(settings.preemption_slots_max as usize).saturating_sub(needed));
            }
            answer.searches.push(Searched { ticket, needs: demand.needs.clone(), found, is_throttled });
        }
        answer
    }
}

impl Scheduler {
    /// The question that a sweep has posed, once. The pass goes on meanwhile.
    pub fn take_victim_question(&mut self) -> Option<Box<VictimQuestion>> {
        match std::mem::replace(&mut self.searching.phase, Phase::Taken) {
            Phase::Posed(question) => Some(question),
            other => {
                self.searching.phase = other;
                None
            }
        }
    }

    /// Hands in the answer to the last question.
    pub fn note_victim_answer(&mut self, answer: VictimAnswer) {
        self.searching.phase = Phase::Answered(answer);
        self.is_idle = false;
    }

    /// Poses the question of a sweep, once the pass has tried all demand. Returns whether it is answered.
    pub(super) fn ask_for_victims(&mut self, inputs: Inputs<'_>) -> bool {
        let Inputs { state, blocklist, now } = inputs;
        let is_off = state.settings().scheduling.preemption == Preemption::Off;
        if !std::mem::take(&mut self.preemptions.has_question) || is_off {
            return false;
        }
        if !matches!(self.searching.phase, Phase::Idle) {
            self.preemptions.note_change();
            return false;
        }
        let askers = self.askers(inputs);
        if askers.is_empty() {
            return false;
        }

        let claimants = self.claims.iter().filter_map(|claim| self.backlog.get(claim.ticket));
        let claimants: BTreeSet<_> = claimants.map(|demand| demand.job.clone()).collect();
        let mut scheduler = self.copy_for_forecast(&claimants);
        scheduler.preemptions.holders = self.preemptions.holders.take();
        let allowed = self.preemptions.allowed(state, now);
        let question = VictimQuestion {
            scheduler,
            state: Forecast::of(state),
            blocklist: blocklist.clone(),
            now,
            askers,
            allowed,
        };

        if self.searching.is_beside {
            self.searching.phase = Phase::Posed(Box::new(question));
            return false;
        }
        self.note_victim_answer(question.answer());
        self.follow_victim_answer(inputs);
        true
    }

    /// Wakes the askers that have victims, and lets all that were searched for pause.
    pub(super) fn follow_victim_answer(&mut self, Inputs { state, now, .. }: Inputs<'_>) {
        let Phase::Answered(answer) = &mut self.searching.phase else { return };
        let answer = std::mem::take(answer);
        self.searching.phase = Phase::Idle;

        if answer.is_unfinished {
            self.preemptions.sweep_again(now);
        } else if answer.is_throttled {
            self.preemptions.note_change();
        }
        for Searched { ticket, needs, found, is_throttled } in answer.searches {
            let Some(demand) = self.backlog.get(ticket) else { continue };
            if demand.has_needs(&needs) {
                self.pause_searches(ticket, now, found.as_ref().filter(|_| is_throttled));
            }
            if let Some(found) = found.filter(|_| !is_throttled) {
                self.preemptions.propose(ticket, found);
                self.wake(state, ticket);
            }
        }
    }
}
