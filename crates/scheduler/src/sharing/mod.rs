//! The `Scheduler`: owns all waiting demand and decides what is granted or revoked next.
//!
//! It is synchronous and reads no clock, so the leader and the simulator run the same code. The caller
//! applies each decision and passes the events to [`Scheduler::observe`] before it asks for the next.
//!
//! - The order is chosen again after every grant (`tree`, `job_order`, `backlog`).
//! - Demand that was tried in vain is tried again only after a change that can help it.
//!
//! A demand is *ready* until it is tried, and then granted, *blocked* or *infeasible*. To follow one:
//!
//! 1. It enters the `backlog` through `requests`, or through `events` if a job has declared it.
//! 2. `pass` takes the first ready demand of the `tree`. `binding` says which room is kept from it.
//! 3. If it does not fit, `blocked` sets it aside. It may get a `reservation`, or `preemption` may revoke
//!    `victims` for it, whose room its entry in `claims` keeps. A reservation follows a `timeline` of the
//!    ends that `estimates` expects. `victim_question` and `plan_question` search beside the pass.
//! 4. It waits in one of the `classes`. After a change that can help it, `retry` makes it ready again. Freed
//!    room does not wake all demand that fits: `pull` wakes the first for which there are `openings`.
//!
//! Beside that, `provision` finds the workers that demand needs, `explain` says why it waits, and
//! `expected_start` for how long. `moves` replaces slots, `past_use` adds to the shares, and `optimal` pauses
//! the pass for the solver.

mod affinity;
mod backlog;
mod binding;
mod blocked;
mod claims;
mod classes;
mod demand;
mod estimates;
mod events;
mod expected_start;
mod explain;
mod guarantees;
mod job_order;
mod moves;
mod notices;
mod openings;
mod optimal;
mod outlook;
mod pass;
mod past_use;
mod plan_question;
mod preemption;
mod provision;
mod pull;
mod ready_profiles;
mod requests;
mod reservation;
mod restarts;
mod retry;
mod spread;
mod timeline;
mod timers;
mod tree;
mod uncontested;
mod victim_question;
mod victims;

use std::collections::BTreeSet;

use self::backlog::Backlog;
use self::blocked::EmptyFleet;
use self::claims::StartingWorkers;
pub use self::demand::Ticket;
use self::demand::{Demand, Kind, Status};
pub use self::estimates::Certainty;
pub use self::expected_start::{ExpectedStart, StartQuestion};
pub use self::explain::{Cause, Explanation, MissingSlots};
use self::optimal::Advising;
pub use self::optimal::{Advice, Question};
pub use self::outlook::{Outlook, UnmetDemand, UnmetPart};
use self::past_use::PastUse;
pub use self::plan_question::{PlanAnswer, PlanQuestion};
use self::preemption::Preemptions;
pub(crate) use self::provision::Provision;
use self::requests::Requests;
use self::reservation::Reservation;
use self::retry::Blocking;
pub use self::victim_question::{VictimAnswer, VictimQuestion};
use crate::blocklist::Blocklist;
use crate::registry::Registry;
use slotkeeper_state::{Allocate, AllocationId, Command, JobId, LogicalTime, State};

/// How long the place and the notices of a request outlast it. A client needs this time to ask again.
const ABSENCE_MAX_MS: u64 = 2_000;

/// What the caller is to do next.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum Decision {
    /// Apply this grant or refusal of a request, then [withdraw](Scheduler::withdraw) its ticket.
    Answer(Ticket, Allocate),
    /// Apply these commands for a job in one round. If that is not possible, [skip](Scheduler::skip) the job.
    Commands(JobId, Vec<Command>),
    /// In the mode `observe`: these allocations would be revoked for the job.
    WouldPreempt(JobId, Vec<AllocationId>),
}

/// The inputs of one call of the scheduler.
#[derive(Clone, Copy)]
struct Inputs<'a> {
    state: &'a State,
    blocklist: &'a Blocklist,
    now: LogicalTime,
}

/// The scheduler of one leadership session, or of one simulation.
#[derive(Debug, Clone)]
pub struct Scheduler {
    registry: Registry,

    // What waits, and in which order.
    backlog: Backlog,
    requests: Requests,
    past_use: PastUse,

    // The room that is kept for waiting demand, and how more room is made.
    reservations: Vec<Reservation>,
    planning: plan_question::Planning,
    /// Oldest first.
    claims: Vec<claims::Claim>,
    preemptions: Preemptions,
    searching: victim_question::Searching,
    moves: moves::Moves,

    // Whether demand can ever fit, or will fit soon.
    empty_fleet: EmptyFleet,
    starting: StartingWorkers,

    // When demand is tried again.
    retries: retry::Retries,
    pulls: pull::Pulls,
    restarts: restarts::Restarts,
    timers: timers::Timers<Ticket>,
    advising: Advising,
    /// Whether the last call of `next` found nothing to do, and nothing has happened since.
    is_idle: bool,
}

impl Scheduler {
    /// A scheduler for the requirements and revocations of `state`.
    pub fn new(registry: Registry, state: &State) -> Self {
        let mut scheduler = Self {
            registry,
            backlog: Backlog::of(state),
            requests: Requests { first_revision: state.revision(), ..Requests::default() },
            past_use: PastUse::of(state),
            reservations: Vec::new(),
            planning: Default::default(),
            claims: Vec::new(),
            preemptions: Preemptions::default(),
            searching: Default::default(),
            moves: Default::default(),
            empty_fleet: EmptyFleet::default(),
            starting: StartingWorkers { last_order: claims::last_order(state), forecast: None },
            retries: Default::default(),
            pulls: Default::default(),
            restarts: Default::default(),
            timers: Default::default(),
            advising: Advising::default(),
            is_idle: false,
        };
        scheduler.restore(state);
        scheduler
    }

    /// Promises to answer each [`Scheduler::take_victim_question`] and [`Scheduler::take_plan_question`].
    /// Otherwise the scheduler searches within [`Scheduler::next`]. It still plans reservations there while
    /// the cluster holds fewer than `plans_from_slots` slots.
    #[must_use]
    pub fn with_searches_beside(mut self, plans_from_slots: usize) -> Self {
        self.searching.is_beside = true;
        self.planning.beside_from_slots = Some(plans_from_slots);
        self
    }

    /// A copy that plans on another thread, and decides nothing. See [`Backlog::copy_for_forecast`].
    fn copy_for_forecast(&self, jobs: &BTreeSet<JobId>) -> Self {
        Self {
            backlog: self.backlog.copy_for_forecast(jobs),
            reservations: self.reservations.clone(),
            claims: self.claims.clone(),
            empty_fleet: self.empty_fleet.clone(),
            restarts: self.restarts.clone(),
            ..Self::new(self.registry.clone(), &State::new())
        }
    }

    /// Sets the job's declared demand aside until capacity is freed, because its decision could not be
    /// applied.
    pub fn skip(&mut self, state: &State, job: &JobId) {
        let inputs = Inputs { state, blocklist: &Default::default(), now: state.now() };
        let declared = self
            .backlog
            .of_job(job)
            .filter(|demand| !matches!(demand.kind, Kind::Request(_)) && demand.status == Status::Ready);
        for ticket in declared.map(Demand::ticket).collect::<Vec<_>>() {
            self.block(inputs, ticket, Blocking { may_reserve: false, is_special: true });
        }
    }

    /// The caller's blocklist has changed.
    pub fn note_blocklist_change(&mut self) {
        self.note(|changes| changes.is_all = true);
    }

    /// Whether [`Scheduler::next`] has anything to look at before [`Scheduler::wake_at`].
    pub fn has_work(&self) -> bool {
        !self.is_idle
    }

    /// When a timer of the scheduler is due.
    pub fn wake_at(&self) -> Option<LogicalTime> {
        [
            self.timers.next(),
            self.retries.replans.next(),
            self.moves.due.next(),
            self.preemptions.sweep_at(),
            self.advising.wake_at(),
        ]
        .into_iter()
        .flatten()
        .min()
    }
}
