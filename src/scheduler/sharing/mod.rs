//! The `Scheduler`: owns all waiting demand and decides what is granted or revoked next.
//!
//! It is synchronous and reads no clock, so the leader and the simulator run the same code. The caller
//! applies each decision and passes the events to [`Scheduler::observe`] before it asks for the next.
//!
//! - The order is chosen again after every grant (`tree`, `backlog`).
//! - Demand that was tried in vain is tried again only after a change that can help it.
//!
//! `pass` tries demand, `blocked` and `claims` reserve for it, and `retry` wakes it again. `preemption`
//! revokes for it, `provision` finds the workers that it needs, and `explain` says why it waits. `moves`
//! replaces slots, `past_use` adds to the shares, and `optimal` pauses the pass for the solver.

mod affinity;
mod backlog;
mod binding;
mod blocked;
mod claims;
mod classes;
mod demand;
mod events;
mod explain;
mod guarantees;
mod moves;
mod notices;
mod optimal;
mod outlook;
mod pass;
mod past_use;
mod preemption;
mod provision;
mod ready_profiles;
mod reservation;
mod restarts;
mod retry;
mod timers;
mod tree;
mod victims;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use self::backlog::Backlog;
pub use self::demand::Ticket;
use self::demand::{Demand, Kind, Status};
pub use self::explain::{Cause, Explanation, MissingSlots};
use self::optimal::Advising;
pub use self::optimal::{Advice, Question};
pub use self::outlook::{Outlook, UnmetDemand, UnmetPart};
use self::preemption::Preemptions;
pub(crate) use self::provision::Provision;
use self::reservation::Reservation;
use super::registry::Registry;
use super::request::SlotRequest;
use crate::domain::capacity::Capacity;
use crate::domain::{
    Allocate, AllocationId, Amounts, Command, Forecast, JobId, LogicalTime, Payer, QueueName, Revision, State,
};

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

/// The scheduler of one leadership session, or of one simulation.
#[derive(Debug, Clone)]
pub struct Scheduler {
    registry: Registry,
    backlog: Backlog,
    /// Requests that are answered at their next try.
    finals: BTreeSet<Ticket>,
    /// Those of them that may yet pass the ready demand.
    new_finals: BTreeSet<Ticket>,
    /// Requests whose job has ended or has another master. `apply` refuses them.
    invalid: BTreeSet<Ticket>,
    reservations: Vec<Reservation>,
    preemptions: Preemptions,
    advising: Advising,
    /// The fleet with no slot taken. Built at the first need.
    empty_fleet: Option<Arc<Capacity>>,
    /// Grows whenever the empty fleet or the queues may have changed.
    fleet_version: u64,
    /// When the newest starting worker was requested, and the present state with all those workers.
    last_order: Option<LogicalTime>,
    with_starting: Option<Arc<Forecast>>,
    /// Oldest first.
    claims: Vec<claims::Claim>,
    restarts: restarts::Restarts,
    moves: moves::Moves,
    /// The revision at which this scheduler began.
    first_revision: Revision,
    /// The last refusal. Under overload the same request is refused many times between two changes.
    last_refusal: Option<(SlotRequest, Allocate)>,
    free_indexes: super::free_index::FreeIndexes,
    retries: retry::Retries,
    /// Whether the last call of `next` found nothing to do, and nothing has happened since.
    is_idle: bool,
    timers: timers::Timers<Ticket>,
    /// The step of the decay, and the past use of owners, that the order is based on.
    past_use_step: Option<(u64, LogicalTime)>,
    owners_past: BTreeMap<Payer, Amounts>,
}

impl Scheduler {
    /// A scheduler for the requirements and revocations of `state`.
    pub fn new(registry: Registry, state: &State) -> Self {
        let mut scheduler = Self {
            registry,
            backlog: Backlog::of(state),
            finals: BTreeSet::new(),
            new_finals: BTreeSet::new(),
            invalid: BTreeSet::new(),
            reservations: Vec::new(),
            preemptions: Preemptions::default(),
            advising: Advising::default(),
            empty_fleet: None,
            fleet_version: 0,
            last_order: claims::last_order(state),
            with_starting: None,
            claims: Vec::new(),
            restarts: Default::default(),
            moves: Default::default(),
            first_revision: state.revision(),
            last_refusal: None,
            free_indexes: Default::default(),
            retries: Default::default(),
            is_idle: false,
            timers: Default::default(),
            past_use_step: state.past_use_step(),
            owners_past: BTreeMap::new(),
        };
        scheduler.restore(state);
        scheduler
    }

    /// Adds a request. With `wait_ms` above 0 it waits for all its slots until [`Scheduler::expire`].
    pub fn submit(&mut self, state: &State, request: SlotRequest, now: LogicalTime) -> Ticket {
        self.submit_since(state, request, None, now)
    }

    /// Like [`Scheduler::submit`], for a request that goes on with a wait which began in an earlier revision.
    pub(crate) fn submit_since(
        &mut self,
        state: &State,
        request: SlotRequest,
        since: Option<Revision>,
        now: LogicalTime,
    ) -> Ticket {
        let (is_final, is_valid, next) =
            (request.wait_ms == 0, request.is_valid(state), state.revision().next());
        // The revision 0 is the place of a gang that has lost a slot.
        let since = since.filter(|_| !is_final && is_valid).map(|since| since.clamp(Revision(1), next));
        let is_the_same = |known: &&Demand| {
            known.absent_until.is_some()
                && Some(known.arrival.0) == since
                && !self.finals.contains(&known.ticket())
                && matches!(&known.kind, Kind::Request(earlier) if SlotRequest { wait_ms: request.wait_ms, ..earlier.clone() } == request)
        };
        if let Some(ticket) =
            since.and_then(|_| self.backlog.of_job(&request.job).find(is_the_same)).map(Demand::ticket)
        {
            self.backlog.set_absent(ticket, None);
            self.timers.cancel(&ticket);
            self.reconsider(state, ticket);
            self.preemptions.note_change();
            return ticket;
        }
        let (job, mut demand) =
            (request.job.clone(), Demand::of_request(request, since.unwrap_or(next), now));
        demand.is_continued = since.is_some();
        if since.is_some_and(|since| since < self.first_revision) {
            // It has waited under an earlier leader, so it reserves at once.
            demand.since =
                LogicalTime(now.0.saturating_sub(state.settings().scheduling.reservation_delay_ms));
        }
        let ticket = self.backlog.insert(state, demand);
        if !is_valid {
            self.invalid.insert(ticket);
        }
        if is_final {
            self.finals.insert(ticket);
            if self.backlog.waiting_count > 0 {
                self.new_finals.insert(ticket);
            }
        } else if is_valid {
            self.adopt_notices(state, &job);
        }
        self.is_idle = false;
        ticket
    }

    /// Ends a request's wait: it is answered with what there is.
    pub fn expire(&mut self, state: &State, ticket: Ticket) {
        if self.backlog.get(ticket).is_some() {
            self.finals.insert(ticket);
            self.new_finals.insert(ticket);
            self.wake(state, ticket);
        }
    }

    /// Removes a request that was answered or given up.
    pub fn withdraw(&mut self, state: &State, ticket: Ticket) {
        self.finals.remove(&ticket);
        self.new_finals.remove(&ticket);
        let is_valid = !self.invalid.remove(&ticket);
        match self.backlog.get(ticket).and_then(|demand| demand.absent_until).filter(|_| is_valid) {
            Some(until) => self.timers.set(ticket, until),
            None => self.remove_request(state, ticket),
        }
    }

    fn remove_request(&mut self, state: &State, ticket: Ticket) {
        // The answer of a final request is still to come.
        if self.finals.contains(&ticket) {
            return self.backlog.set_absent(ticket, None);
        }
        let has_waited = self.backlog.get(ticket).is_some_and(|demand| demand.needs.is_some());
        self.backlog.remove(state, ticket);
        self.invalid.remove(&ticket);
        if has_waited {
            self.end_claim(state, ticket);
            self.preemptions.note_change();
        }
    }

    /// Sets the job's declared demand aside until capacity is freed, because its decision could not be
    /// applied.
    pub fn skip(&mut self, state: &State, job: &JobId) {
        let inputs = pass::Inputs { state, blocklist: &Default::default(), now: state.now() };
        let declared = self
            .backlog
            .of_job(job)
            .filter(|demand| !matches!(demand.kind, Kind::Request(_)) && demand.status == Status::Ready);
        for ticket in declared.map(Demand::ticket).collect::<Vec<_>>() {
            self.block(inputs, ticket, false, true);
        }
    }

    /// The caller's blocklist has changed.
    pub fn note_blocklist_change(&mut self) {
        self.note(|changes| changes.is_all = true);
    }

    /// Whether a caller waits for an answer that needs no further capacity.
    pub(crate) fn has_final_requests(&self) -> bool {
        !self.finals.is_empty()
    }

    /// Whether [`Scheduler::next`] has anything to look at before [`Scheduler::wake_at`].
    pub fn has_work(&self) -> bool {
        !self.is_idle
    }

    /// When a timer of the scheduler is due.
    pub fn wake_at(&self) -> Option<LogicalTime> {
        [self.timers.next(), self.moves.due.next(), self.preemptions.sweep_at(), self.advising.wake_at()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Slots that requests wait for in the subtree of `queue`.
    pub fn requested_slots(&self, state: &State, queue: &QueueName) -> u64 {
        let is_within =
            |job: &JobId| state.jobs().get(job).is_some_and(|job| state.is_within_queue(&job.queue, queue));
        let waits = |demand: &&Demand| matches!(&demand.kind, Kind::Request(request) if request.wait_ms > 0);
        self.backlog
            .iter()
            .filter(waits)
            .filter(|demand| is_within(&demand.job))
            .map(|demand| u64::from(demand.slots))
            .sum()
    }
}
