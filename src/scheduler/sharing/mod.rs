//! The `Scheduler`: owns all waiting demand and decides what is granted or revoked next.
//!
//! It is synchronous and reads no clock, so the leader and the simulator run the same code. The caller
//! applies each decision and passes the events to [`Scheduler::observe`] before it asks for the next.
//!
//! - The order is chosen again after every grant (`tree`, `backlog`).
//! - Demand that was tried in vain is tried again only after a change that can help it.
//! - A change restarts the pass at the head. If passes have not reached the end for a second, the restart
//!   waits, so that demand behind thousands of blocked ones gets its turn.
//!
//! `pass` tries demand, `blocked` reserves for it, `preemption` revokes for it, and `explain` says why it
//! waits. `optimal` pauses the pass for the solver.

mod backlog;
mod blocked;
mod demand;
mod explain;
mod optimal;
mod outlook;
mod pass;
mod preemption;
mod reservation;
mod tree;
mod victims;

use std::collections::{BTreeMap, BTreeSet};

use self::backlog::Backlog;
pub use self::demand::Ticket;
use self::demand::{Demand, Kind, Status};
pub use self::explain::{Cause, Explanation, MissingSlots};
use self::optimal::Advising;
pub use self::optimal::{Advice, Question};
pub use self::outlook::{Outlook, UnmetDemand, UnmetPart};
use self::preemption::Preemptions;
use self::reservation::Reservation;
use super::registry::Registry;
use super::request::SlotRequest;
use crate::domain::capacity::Capacity;
use crate::domain::{
    Allocate, AllocationId, Command, EndReason, Event, JobId, LogicalTime, QueueName, RequirementName, State,
    TaskManagerId,
};

/// How long a requirement waits after its process has exited. It doubles with each further exit, up to the
/// maximum.
const RESTART_DELAY_MS: u64 = 1_000;
const RESTART_DELAY_MAX_MS: u64 = 60_000;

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

/// Changes that the next pass has yet to take in.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Change {
    #[default]
    Nothing,
    /// Capacity or quota was freed, or a reservation ended.
    Freed,
    /// TaskManagers, queues, settings or the blocklist changed.
    Fleet,
}

/// The scheduler of one leadership session, or of one simulation.
#[derive(Debug, Clone)]
pub struct Scheduler {
    registry: Registry,
    backlog: Backlog,
    /// Requests that are answered at their next try.
    finals: BTreeSet<Ticket>,
    /// Requests whose job has ended or has another master. `apply` refuses them.
    invalid: BTreeSet<Ticket>,
    reservations: Vec<Reservation>,
    preemptions: Preemptions,
    advising: Advising,
    /// The fleet with no slot taken. Built at the first need.
    empty_fleet: Option<Capacity>,
    /// For each requirement whose process has exited: the last delay, and its end.
    restarts: BTreeMap<(JobId, RequirementName), (u64, LogicalTime)>,
    /// The last refusal. Under overload the same request is refused many times between two changes.
    last_refusal: Option<(SlotRequest, Allocate)>,
    change: Change,
    /// Whether the last call of `next` found nothing to do, and nothing has happened since.
    is_idle: bool,
    /// Since when no pass has reached the end, and the tries since the last restart.
    unfinished: Option<(LogicalTime, usize)>,
    timer: Option<LogicalTime>,
}

impl Scheduler {
    /// A scheduler for the requirements and revocations of `state`.
    pub fn new(registry: Registry, state: &State) -> Self {
        Self {
            registry,
            backlog: Backlog::of(state),
            finals: BTreeSet::new(),
            invalid: BTreeSet::new(),
            reservations: Vec::new(),
            preemptions: Preemptions::of(state),
            advising: Advising::default(),
            empty_fleet: None,
            restarts: BTreeMap::new(),
            last_refusal: None,
            change: Change::Freed,
            is_idle: false,
            unfinished: None,
            timer: None,
        }
    }

    /// Adds a request. With `wait_ms` above 0 it waits for all its slots until [`Scheduler::expire`].
    pub fn submit(&mut self, state: &State, request: SlotRequest, now: LogicalTime) -> Ticket {
        let (is_final, is_valid) = (request.wait_ms == 0, request.is_valid(state));
        let ticket = self.backlog.insert(state, Demand::of_request(request, state.revision().next(), now));
        if is_final {
            self.finals.insert(ticket);
        } else {
            self.preemptions.note_change();
        }
        if !is_valid {
            self.invalid.insert(ticket);
        }
        self.is_idle = false;
        ticket
    }

    /// Ends a request's wait: it is answered with what there is.
    pub fn expire(&mut self, state: &State, ticket: Ticket) {
        if self.backlog.get(ticket).is_some() {
            self.finals.insert(ticket);
            self.backlog.set_status(state, ticket, Status::Ready);
            self.is_idle = false;
        }
    }

    /// Removes a request that was answered or given up.
    pub fn withdraw(&mut self, state: &State, ticket: Ticket) {
        self.backlog.remove(state, ticket);
        self.finals.remove(&ticket);
        self.invalid.remove(&ticket);
        self.drop_reservation(ticket);
        self.preemptions.note_withdrawal();
    }

    /// Sets the job's declared demand aside until capacity is freed, because its decision could not be
    /// applied.
    pub fn skip(&mut self, state: &State, job: &JobId) {
        let declared = self.backlog.of_job(job).filter(|demand| !matches!(demand.kind, Kind::Request(_)));
        for ticket in declared.map(|demand| demand.arrival.1).collect::<Vec<_>>() {
            self.backlog.set_status(state, ticket, Status::Blocked);
        }
    }

    /// The caller's blocklist has changed.
    pub fn note_blocklist_change(&mut self) {
        self.note(Change::Fleet);
    }

    /// Whether [`Scheduler::next`] has anything to look at before [`Scheduler::wake_at`].
    pub fn has_work(&self) -> bool {
        !self.is_idle
    }

    /// When a timer of the scheduler is due.
    pub fn wake_at(&self) -> Option<LogicalTime> {
        self.timer.into_iter().chain(self.preemptions.sweep_at()).chain(self.advising.wake_at()).min()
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

    /// Takes in the events of one command; `state` is the state after it.
    pub fn observe(&mut self, state: &State, events: &[Event]) {
        let queues_changed =
            events.iter().any(|event| matches!(event, Event::QueuePut { .. } | Event::QueueDeleted { .. }));
        if queues_changed {
            self.backlog.rebuild(state);
            self.note(Change::Fleet);
        }
        let mut last_job = None;
        for event in events {
            match event {
                Event::AllocationGranted { job, .. } | Event::AllocationEnded { job, .. }
                    if last_job != Some(job) =>
                {
                    last_job = Some(job);
                    self.follow_use(state, job);
                }
                Event::RequirementsPut { job, .. } => {
                    self.forget_restarts(job);
                    self.follow_requirements(state, job, true);
                }
                Event::JobPut { id } | Event::JobFinished { id, .. } => self.follow_job(state, id),
                Event::TaskManagerRegistered { id, .. }
                | Event::TaskManagerChanged { id, .. }
                | Event::TaskManagerRemoved { id }
                | Event::TaskManagerHealthChanged { id, .. } => self.follow_task_manager(state, id),
                Event::SettingsChanged | Event::FeatureLevelRaised { .. } => self.note(Change::Fleet),
                Event::AllocationRevoking { .. } => self.note(Change::Freed),
                _ => {}
            }
            if let Event::AllocationEnded { job, reason, .. } = event {
                self.note(Change::Freed);
                if let EndReason::Exited { requirement: Some(name), .. } = reason {
                    self.delay_restart((job.clone(), name.clone()), state.now());
                }
            }
        }
    }

    fn note(&mut self, change: Change) {
        self.change = self.change.max(change);
        self.is_idle = false;
        self.last_refusal = None;
    }

    fn wake_no_later_than(&mut self, at: LogicalTime) {
        self.timer = Some(self.timer.map_or(at, |timer| timer.min(at)));
    }

    fn follow_use(&mut self, state: &State, id: &JobId) {
        self.last_refusal = None;
        let Some(job) = state.jobs().get(id) else { return };
        if let Some(leaf) = self.backlog.tree.find(&job.queue) {
            self.backlog.tree.touch(leaf);
        }
        if job.requirements.is_empty() {
            self.backlog.relist(state, id);
        } else {
            self.follow_requirements(state, id, false);
        }
    }

    fn follow_requirements(&mut self, state: &State, job: &JobId, is_edited: bool) {
        for ticket in self.backlog.follow_requirements(state, job, is_edited) {
            self.drop_reservation(ticket);
        }
        self.preemptions.note_change();
        self.note(Change::Nothing);
    }

    /// A job's priority, queue or master has changed, or it has ended.
    fn follow_job(&mut self, state: &State, id: &JobId) {
        if state.jobs().get(id).is_none_or(|job| !job.is_running()) {
            self.forget_restarts(id);
        }
        self.follow_requirements(state, id, true);
        let request = |demand: &Demand| match &demand.kind {
            Kind::Request(request) => Some((demand.arrival.1, request.is_valid(state))),
            Kind::Gang | Kind::Growth(_) => None,
        };
        for (ticket, is_valid) in self.backlog.of_job(id).filter_map(request).collect::<Vec<_>>() {
            self.drop_reservation(ticket);
            self.backlog.set_status(state, ticket, Status::Ready);
            self.backlog.progress(ticket).is_feasible = false;
            if is_valid {
                self.invalid.remove(&ticket)
            } else {
                self.invalid.insert(ticket)
            };
        }
    }

    fn follow_task_manager(&mut self, state: &State, id: &TaskManagerId) {
        self.note(Change::Fleet);
        if let Some(fleet) = &mut self.empty_fleet {
            match state.task_managers().get(id) {
                Some(task_manager) => blocked::insert_empty(fleet, id, task_manager),
                None => fleet.remove(id),
            }
        }
    }

    fn drop_reservation(&mut self, holder: Ticket) {
        if self.reservations.iter().any(|reservation| reservation.holder == holder) {
            self.reservations.retain(|reservation| reservation.holder != holder);
            self.note(Change::Freed);
        }
    }

    /// Exits during a delay are of the same start, and a long quiet time resets the delay.
    fn delay_restart(&mut self, requirement: (JobId, RequirementName), now: LogicalTime) {
        let delay_ms = match self.restarts.get(&requirement) {
            Some((_, until)) if now < *until => return,
            Some((last_ms, until)) if now < until.after(RESTART_DELAY_MAX_MS) => {
                (last_ms * 2).min(RESTART_DELAY_MAX_MS)
            }
            _ => RESTART_DELAY_MS,
        };
        self.restarts.insert(requirement, (delay_ms, now.after(delay_ms)));
    }

    fn forget_restarts(&mut self, job: &JobId) {
        self.restarts.retain(|(other, _), _| other != job);
    }

    /// The end of the restart delay of a demand, if it is in one.
    fn restarts_at(&self, state: &State, demand: &Demand, now: LogicalTime) -> Option<LogicalTime> {
        let job = state.jobs().get(&demand.job).filter(|_| !self.restarts.is_empty())?;
        let covered = job.requirements.iter().filter(|(name, line)| match &demand.kind {
            Kind::Gang => line.below_minimum() > 0,
            Kind::Growth(own) => own == *name,
            Kind::Request(_) => false,
        });
        let delays = covered.filter_map(|(name, _)| self.restarts.get(&(demand.job.clone(), name.clone())));
        delays.map(|(_, until)| *until).max().filter(|until| *until > now)
    }
}
