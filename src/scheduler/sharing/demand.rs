//! One unit of waiting demand: a request, the minimums of a job, or one requirement's growth above its
//! minimum.

use crate::domain::{Job, JobId, LogicalTime, RequirementName, ResourceProfile, Revision};
use crate::scheduler::need::Part;
use crate::scheduler::request::SlotRequest;

/// Names a demand while it waits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub(super) u64);

/// The order of arrival: the revision in which the wait began, then the ticket.
pub(super) type Arrival = (Revision, Ticket);

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Kind {
    /// What all requirements of the job lack to their minimums; granted whole.
    Gang,
    /// What one requirement lacks above its minimum; granted slot by slot.
    Growth(RequirementName),
    Request(SlotRequest),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Status {
    /// To be tried.
    Ready,
    /// Tried in vain; tried again when capacity is freed.
    Blocked,
    /// Too large for the empty fleet or queue; tried again when those change.
    Infeasible,
}

#[derive(Debug, Clone)]
pub(super) struct Demand {
    pub(super) job: JobId,
    pub(super) kind: Kind,
    pub(super) arrival: Arrival,
    pub(super) since: LogicalTime,
    pub(super) slots: u32,
    /// A profile that it needs. Without room for that, it is blocked.
    pub(super) profile: Option<ResourceProfile>,
    /// The longest `max_duration` of its slots, if all have one.
    pub(super) duration_ms: Option<u64>,
    pub(super) status: Status,
    pub(super) progress: Progress,
}

/// What the scheduler has learned about a demand. It starts again when the demand changes.
#[derive(Debug, Clone, Default)]
pub(super) struct Progress {
    /// Whether it was found to fit the empty fleet.
    pub(super) is_feasible: bool,
    /// Since when it has reserved without a known start.
    pub(super) reserved_since: Option<LogicalTime>,
    /// Its reservations that timed out.
    pub(super) timeouts: u32,
    /// It reserves nothing before this time.
    pub(super) paused_until: LogicalTime,
    /// It does not search for victims before this time.
    pub(super) searches_at: LogicalTime,
}

impl Demand {
    pub(super) fn of_request(request: SlotRequest, revision: Revision, now: LogicalTime) -> Self {
        Self {
            job: request.job.clone(),
            arrival: (revision, Ticket::default()),
            since: now,
            slots: request.slots,
            profile: request.profile.clone(),
            duration_ms: request.work.as_ref().and_then(|work| work.max_duration_ms),
            kind: Kind::Request(request),
            status: Status::Ready,
            progress: Progress::default(),
        }
    }

    /// The demand of a job's requirements, the gang first. A requirement with a minimum grows only when the
    /// gang is whole.
    pub(super) fn declared_by(id: &JobId, job: &Job) -> Vec<Self> {
        let mut gang: Option<Self> = None;
        let mut growth = Vec::new();
        let is_whole = job.requirements.values().all(|line| line.below_minimum() == 0);
        for (name, line) in job.requirements.iter().filter(|(_, line)| line.pending() > 0) {
            let demand = |kind, slots| Self {
                job: id.clone(),
                kind,
                arrival: (line.pending_in, Ticket::default()),
                since: line.pending_since,
                slots,
                profile: line.requirement.profile.clone(),
                duration_ms: line.requirement.work.as_ref().and_then(|work| work.max_duration_ms),
                status: Status::Ready,
                progress: Progress::default(),
            };
            if line.below_minimum() > 0 {
                let part = demand(Kind::Gang, line.below_minimum());
                gang = Some(match gang {
                    None => part,
                    Some(gang) => Self {
                        arrival: gang.arrival.min(part.arrival),
                        since: gang.since.min(part.since),
                        slots: gang.slots + part.slots,
                        duration_ms: gang
                            .duration_ms
                            .zip(part.duration_ms)
                            .map(|(left, right)| left.max(right)),
                        ..gang
                    },
                });
            } else if is_whole || line.requirement.min == 0 {
                growth.push(demand(Kind::Growth(name.clone()), line.pending()));
            }
        }
        // A gang that has lost a slot goes first within its priority: its other slots are idle meanwhile.
        if let Some(gang) = gang.as_mut().filter(|_| gang_slots(job).next().is_some()) {
            gang.arrival.0 = Revision(0);
        }
        gang.into_iter().chain(growth).collect()
    }

    /// Whether it is a gang that holds some of its slots.
    pub(super) fn is_broken_gang(&self) -> bool {
        self.kind == Kind::Gang && self.arrival.0 == Revision(0)
    }

    /// The slots that it asks for; of growth at most `growth_max`.
    pub(super) fn parts<'a>(&'a self, job: &'a Job, growth_max: u32) -> Vec<Part<'a>> {
        match &self.kind {
            Kind::Request(request) => vec![request.part(job)],
            Kind::Growth(name) => {
                let line = job.requirements.get(name);
                line.map(|line| Part::of_requirement(&self.job, line, self.slots.min(growth_max)))
                    .into_iter()
                    .collect()
            }
            Kind::Gang => {
                let short = job.requirements.values().filter(|line| line.below_minimum() > 0);
                short.map(|line| Part::of_requirement(&self.job, line, line.below_minimum())).collect()
            }
        }
    }

    /// What must fit into an empty fleet for the demand's next grant: its slots, and those that it holds
    /// already.
    pub(super) fn whole_parts<'a>(&'a self, job: &'a Job) -> Vec<Part<'a>> {
        let whole = |line, slots| Part { held: None, ..Part::of_requirement(&self.job, line, slots) };
        match &self.kind {
            Kind::Request(request) => vec![Part { held: None, ..request.part(job) }],
            Kind::Growth(name) => {
                let line = job.requirements.get(name);
                line.map(|line| whole(line, line.requirement.desired - line.pending() + 1))
                    .into_iter()
                    .collect()
            }
            Kind::Gang => {
                let members = job.requirements.values().filter(|line| line.requirement.min > 0);
                members.map(|line| whole(line, line.requirement.min)).collect()
            }
        }
    }
}

/// The allocations of the requirements that have a minimum.
pub(super) fn gang_slots(job: &Job) -> impl Iterator<Item = crate::domain::AllocationId> {
    let members = job.requirements.values().filter(|line| line.requirement.min > 0);
    members.flat_map(|line| line.granted.iter().copied())
}
