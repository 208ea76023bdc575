//! The scheduler's side of the strategy `optimal`: the pass pauses, the caller has a [`Question`] answered
//! elsewhere, and the pass goes on with the [`Advice`].
//!
//! - Advice says only where slots go. The order, the limits and the reservations stay in force.
//! - The pause ends after [`PAUSE_MAX_MS`], and at once for a request that cannot wait.
//! - After a pause the scheduler makes none for as long as that one took.

mod question;

use std::collections::BTreeMap;

pub use self::question::Question;
use super::demand::{Demand, Kind, Ticket};
use super::{Inputs, Scheduler};
use crate::blocklist::Blocklist;
use crate::filter::Part;
use crate::strategies::Optimal;
use slotkeeper_state::{Job, JobId, LogicalTime, RequirementName, State, TaskManagerId};

/// How long the pass waits for advice.
const PAUSE_MAX_MS: u64 = 500;
/// A question copies the backlog on the caller's thread, so a larger one gets the heuristic.
const BACKLOG_MAX: usize = 2_000;

/// Slots that are granted under one name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum DemandKey {
    Request(Ticket),
    Requirement(JobId, RequirementName),
}

/// The TaskManager of each slot, by request or requirement.
type Places = BTreeMap<DemandKey, Vec<TaskManagerId>>;

/// The answer to a [`Question`].
#[derive(Debug, Clone, Default)]
pub struct Advice {
    question: u64,
    /// For each request or requirement: the slots that it held at the question, and where its next ones go.
    requirements: BTreeMap<DemandKey, (usize, Vec<TaskManagerId>)>,
}

impl Advice {
    /// Whether the solver has placed more than the heuristic would.
    pub fn improves(&self) -> bool {
        !self.requirements.is_empty()
    }
}

#[derive(Debug, Clone, Default)]
enum Phase {
    /// The caller has no solver.
    #[default]
    Off,
    /// The pass may pause from this time on.
    Ready(LogicalTime),
    Paused {
        since: LogicalTime,
        is_asked: bool,
    },
    /// Until the pass ends.
    Following {
        advice: Advice,
        paused_ms: Option<u64>,
        since: LogicalTime,
    },
}

#[derive(Debug, Clone, Default)]
pub(super) struct Advising {
    phase: Phase,
    questions: u64,
}

impl Advising {
    pub(super) fn wake_at(&self) -> Option<LogicalTime> {
        if let Phase::Paused { since, .. } = self.phase { Some(since.after(PAUSE_MAX_MS)) } else { None }
    }

    pub(super) fn end_pass(&mut self, now: LogicalTime) {
        match self.phase {
            Phase::Following { paused_ms, .. } => {
                self.phase = Phase::Ready(now.after(paused_ms.unwrap_or(0)))
            }
            Phase::Paused { .. } => self.phase = Phase::Ready(now),
            Phase::Off | Phase::Ready(_) => {}
        }
    }

    /// The parts of a demand with the places that the advice has for them; `None` unless it has some for
    /// each.
    pub(super) fn advised<'a>(
        &'a self,
        demand: &Demand,
        job: &Job,
        parts: &[Part<'a>],
    ) -> Option<Vec<Part<'a>>> {
        let Phase::Following { advice, .. } = &self.phase else { return None };
        let declared = |name: &RequirementName| {
            (
                DemandKey::Requirement(demand.job.clone(), name.clone()),
                job.requirements.get(name).map_or(0, |required| required.granted.len()),
            )
        };
        let requirements: Vec<_> = match &demand.kind {
            Kind::Request(_) => vec![(DemandKey::Request(demand.arrival.1), 0)],
            Kind::Growth(name) => vec![declared(name)],
            Kind::Gang => {
                let short = job.requirements.iter().filter(|(_, required)| required.below_minimum() > 0);
                short.map(|(name, _)| declared(name)).collect()
            }
        };
        let advised = |((key, held), part): (&(DemandKey, usize), &Part<'a>)| {
            let (held_then, places) = advice.requirements.get(key)?;
            let advice = places.get(held.checked_sub(*held_then)?..).filter(|rest| !rest.is_empty())?;
            Some(Part { advice, ..*part })
        };
        requirements.iter().zip(parts).map(advised).collect()
    }
}

impl Scheduler {
    /// Promises to answer each [`Scheduler::take_question`]. Without this, `optimal` is its heuristic alone.
    #[must_use]
    pub fn with_solver(mut self) -> Self {
        self.advising.phase = Phase::Ready(LogicalTime(0));
        self
    }

    /// Whether the pass waits for [`Scheduler::advise`].
    pub fn is_paused(&self) -> bool {
        matches!(self.advising.phase, Phase::Paused { .. })
    }

    /// The question for which the pass has paused, once.
    pub fn take_question(
        &mut self,
        state: &State,
        blocklist: &Blocklist,
        now: LogicalTime,
    ) -> Option<Question> {
        let Phase::Paused { is_asked: is_asked @ false, .. } = &mut self.advising.phase else { return None };
        *is_asked = true;
        self.advising.questions += 1;
        let scheduler = Self { advising: Advising::default(), planning: Default::default(), ..self.clone() };
        Some(Question {
            number: self.advising.questions,
            scheduler,
            state: state.clone(),
            blocklist: blocklist.clone(),
            now,
        })
    }

    /// Lets the pass go on. Advice that comes too late is dropped.
    pub fn advise(&mut self, advice: Advice) {
        if let Phase::Paused { since, is_asked: true } = self.advising.phase
            && advice.question == self.advising.questions
        {
            self.advising.phase = Phase::Following { advice, paused_ms: None, since };
        }
        self.is_idle = false;
    }

    /// Whether the pass waits for advice before it tries `ticket`.
    pub(super) fn pauses_at(&mut self, Inputs { state, now, .. }: Inputs<'_>, ticket: Ticket) -> bool {
        let may_wait = self.requests.finals.is_empty() && self.claims.is_empty();
        let starts = may_wait
            && matches!(self.advising.phase, Phase::Ready(from) if now >= from)
            && (2..=BACKLOG_MAX).contains(&self.backlog.len())
            && self.backlog.get(ticket).is_some_and(|demand| self.is_optimal(state, demand));
        match &mut self.advising.phase {
            phase if starts => *phase = Phase::Paused { since: now, is_asked: false },
            &mut Phase::Paused { since, .. } if !may_wait || now >= since.after(PAUSE_MAX_MS) => {
                let paused_ms = Some(now.0.saturating_sub(since.0));
                self.advising.phase = Phase::Following { advice: Advice::default(), paused_ms, since };
            }
            Phase::Following { paused_ms, since, .. } => {
                paused_ms.get_or_insert(now.0.saturating_sub(since.0));
            }
            _ => {}
        }
        self.is_paused()
    }

    fn is_optimal(&self, state: &State, demand: &Demand) -> bool {
        let Some(job) = state.jobs().get(&demand.job) else { return false };
        let parts = demand.parts(state, job, 1);
        // Most clusters never name the strategy, and then need not compute the quota.
        let of_queues = state.queue_path(&job.queue).map(|(_, queue)| &queue.policy.strategy);
        let named = parts.iter().map(|part| &part.rules.strategy).chain(of_queues).flatten();
        if !named.chain([&state.settings().strategy]).any(|name| name.as_str() == Optimal::NAME) {
            return false;
        }
        let Some(quota) = state.quota_of(job) else { return false };
        let strategy =
            |part: &Part<'_>| self.registry.of_queue(part.rules.strategy.as_ref(), &quota, state.settings());
        parts.iter().all(|part| strategy(part).name() == Optimal::NAME)
    }
}
