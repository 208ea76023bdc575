//! Requests for slots: demand that has a caller, who gets one answer.

use std::collections::BTreeSet;

use super::Scheduler;
use super::demand::{Demand, Kind, Ticket};
use crate::free_index::FreeIndexes;
use crate::request::SlotRequest;
use slotkeeper_state::{Allocate, CowMap, JobId, LogicalTime, QueueName, Revision, State};

#[derive(Debug, Clone, Default)]
pub(super) struct Requests {
    /// Those that are answered at their next try.
    pub(super) finals: BTreeSet<Ticket>,
    /// Those of `finals` that may yet pass the ready demand.
    pub(super) new_finals: BTreeSet<Ticket>,
    /// Those whose job has ended or has another master. `apply` refuses them.
    pub(super) invalid: BTreeSet<Ticket>,
    /// The jobs with a request and an ended batch. Such a job can leave the working state without an event.
    pub(super) packable_jobs: BTreeSet<JobId>,
    /// The last refusal. Under overload the same request is refused many times between two changes.
    pub(super) last_refusal: Option<(SlotRequest, Allocate)>,
    pub(super) free_indexes: FreeIndexes,
    /// The revision at which this scheduler began.
    pub(super) first_revision: Revision,
}

impl Scheduler {
    /// Adds a request. With `wait_ms` above 0 it waits for all its slots until [`Scheduler::expire`].
    pub fn submit(&mut self, state: &State, request: SlotRequest, now: LogicalTime) -> Ticket {
        self.submit_since(state, request, None, now)
    }

    /// Like [`Scheduler::submit`], for a request that goes on with a wait which began in an earlier revision.
    pub fn submit_since(
        &mut self,
        state: &State,
        request: SlotRequest,
        since: Option<Revision>,
        now: LogicalTime,
    ) -> Ticket {
        let is_final = request.wait_ms == 0;
        let is_valid = request.is_valid(state);
        let next = state.revision().next();
        // The revision 0 is the place of a gang that has lost a slot.
        let since = since.filter(|_| !is_final && is_valid).map(|since| since.clamp(Revision(1), next));
        if let Some(ticket) = since.and_then(|since| self.absent_request(&request, since)) {
            self.backlog.set_absent(ticket, None);
            self.timers.cancel(&ticket);
            self.reconsider(state, ticket);
            self.preemptions.note_change();
            return ticket;
        }
        let job = request.job.clone();
        let mut demand = Demand::of_request(request, since.unwrap_or(next), now);
        demand.is_continued = since.is_some();
        if since.is_some_and(|since| since < self.requests.first_revision) {
            // It has waited under an earlier leader, so it reserves at once.
            demand.since =
                LogicalTime(now.0.saturating_sub(state.settings().scheduling.reservation_delay_ms));
        }
        let ticket = self.backlog.insert(state, demand);
        if is_valid {
            self.watch_for_packing(state, &job);
        } else {
            self.requests.invalid.insert(ticket);
        }
        if is_final {
            self.requests.finals.insert(ticket);
            if self.backlog.waiting_count > 0 {
                self.requests.new_finals.insert(ticket);
            }
        } else if is_valid {
            self.adopt_notices(state, &job);
        }
        self.is_idle = false;
        ticket
    }

    /// The demand that has kept its place since the caller's last try of the same request.
    fn absent_request(&self, request: &SlotRequest, since: Revision) -> Option<Ticket> {
        let is_the_same = |known: &&Demand| {
            let Kind::Request(earlier) = &known.kind else { return false };
            let is_absent = known.absent_until.is_some() && !self.requests.finals.contains(&known.ticket());
            // Each try waits only for the time that the caller has left.
            let repeated = || SlotRequest { wait_ms: request.wait_ms, ..earlier.clone() };
            is_absent && known.arrival.0 == since && repeated() == *request
        };
        self.backlog.of_job(&request.job).find(is_the_same).map(Demand::ticket)
    }

    /// Ends a request's wait: it is answered with what there is.
    pub fn expire(&mut self, state: &State, ticket: Ticket) {
        if self.backlog.get(ticket).is_some() {
            self.requests.finals.insert(ticket);
            self.requests.new_finals.insert(ticket);
            self.wake(state, ticket);
        }
    }

    /// Removes a request that was answered or given up.
    pub fn withdraw(&mut self, state: &State, ticket: Ticket) {
        self.requests.finals.remove(&ticket);
        self.requests.new_finals.remove(&ticket);
        let is_valid = !self.requests.invalid.remove(&ticket);
        match self.backlog.get(ticket).and_then(|demand| demand.absent_until).filter(|_| is_valid) {
            Some(until) => self.timers.set(ticket, until),
            None => self.remove_request(state, ticket),
        }
    }

    pub(super) fn remove_request(&mut self, state: &State, ticket: Ticket) {
        // The answer of a final request is still to come.
        if self.requests.finals.contains(&ticket) {
            return self.backlog.set_absent(ticket, None);
        }
        let has_waited = self.backlog.get(ticket).is_some_and(|demand| demand.needs.is_some());
        self.backlog.remove(state, ticket);
        self.requests.invalid.remove(&ticket);
        if has_waited {
            self.end_claim(state, ticket);
            self.preemptions.note_change();
        }
    }

    /// Whether a caller waits for an answer that needs no further capacity.
    pub fn has_final_requests(&self) -> bool {
        !self.requests.finals.is_empty()
    }

    /// Slots that requests wait for in the subtree of `queue`.
    pub fn requested_slots(&self, state: &State, queue: &QueueName) -> u64 {
        let is_within =
            |job: &JobId| state.jobs().get(job).is_some_and(|job| state.is_within_queue(&job.queue, queue));
        let within = self.requested_slots_by_job().iter().filter(|(job, _)| is_within(job));
        within.map(|(_, slots)| slots).sum()
    }

    /// Slots that requests wait for. A request also counts in the short gap between two tries of its caller.
    pub fn requested_slots_by_job(&self) -> &CowMap<JobId, u64> {
        &self.backlog.requested_slots
    }
}
