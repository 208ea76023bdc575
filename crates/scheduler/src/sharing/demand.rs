//! One unit of waiting demand: a request, the minimums of a job, or one requirement's growth above its
//! minimum.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::affinity::Affinity;
use super::estimates::{Estimates, Lifetime};
use crate::filter::Part;
use crate::request::SlotRequest;
use slotkeeper_state::{
    Job, JobId, LogicalTime, QueueName, RequirementName, ResourceProfile, Revision, State, Usage,
};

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
    /// Tried in vain; tried again after a change that can help it.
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
    /// How long it is expected to hold its slots, as of the last time that it became ready.
    pub(super) lifetime: Lifetime,
    /// `None` for a request that does not wait.
    pub(super) needs: Option<Arc<Needs>>,
    /// Whether it is a request whose caller asks again after a refusal.
    pub(super) is_continued: bool,
    /// Set between the refusal of such a request and the next one.
    pub(super) absent_until: Option<LogicalTime>,
    pub(super) status: Status,
    pub(super) progress: Progress,
}

/// What a waiting demand competes for.
#[derive(Debug)]
pub(super) struct Needs {
    pub(super) queue: QueueName,
    pub(super) affinity: Arc<Affinity>,
    /// The least that all its slots take.
    pub(super) total: Usage,
}

/// What the scheduler has learned about a demand. It starts again when the demand changes.
#[derive(Debug, Clone, Default)]
pub(super) struct Progress {
    /// The version of the fleet that it was last found to fit when empty.
    pub(super) feasible_in: Option<u64>,
    /// The victims that it needed when the throttle last stopped it.
    pub(super) victims_needed: usize,
    /// It does not search for victims before this time.
    pub(super) searches_at: LogicalTime,
}

impl Demand {
    /// A demand that changes gets new needs, so they tell whether a result from a copy is still about it.
    pub(super) fn has_needs(&self, needs: &Option<Arc<Needs>>) -> bool {
        self.needs.as_ref().map(Arc::as_ptr) == needs.as_ref().map(Arc::as_ptr)
    }

    pub(super) fn of_request(request: SlotRequest, revision: Revision, now: LogicalTime) -> Self {
        Self {
            job: request.job.clone(),
            arrival: (revision, Ticket::default()),
            since: now,
            slots: request.slots,
            profile: request.profile.clone(),
            lifetime: Lifetime::OF_SERVICE,
            kind: Kind::Request(request),
            needs: None,
            is_continued: false,
            absent_until: None,
            status: Status::Ready,
            progress: Progress::default(),
        }
    }

    /// The demand of a job's requirements, the gang first. A requirement with a minimum grows only when the
    /// gang is whole.
    pub(super) fn declared_by(id: &JobId, job: &Job) -> Vec<Self> {
        let mut gang: Option<Self> = None;
        let mut growth = Vec::new();
        let is_whole = job.requirements.values().all(|required| required.below_minimum() == 0);
        for (name, required) in job.requirements.iter().filter(|(_, required)| required.pending() > 0) {
            let demand = |kind, slots| Self {
                job: id.clone(),
                kind,
                arrival: (required.pending_in, Ticket::default()),
                since: required.pending_since,
                slots,
                profile: required.next_terms().profile.clone(),
                lifetime: Lifetime::OF_SERVICE,
                needs: None,
                is_continued: false,
                absent_until: None,
                status: Status::Ready,
                progress: Progress::default(),
            };
            if required.below_minimum() > 0 {
                let part = demand(Kind::Gang, required.below_minimum());
                gang = Some(match gang {
                    None => part,
                    Some(gang) => Self {
                        arrival: gang.arrival.min(part.arrival),
                        since: gang.since.min(part.since),
                        slots: gang.slots + part.slots,
                        ..gang
                    },
                });
            } else if is_whole || required.requirement.min == 0 {
                growth.push(demand(Kind::Growth(name.clone()), required.pending()));
            }
        }
        // A gang that has lost a slot goes first within its priority: its other slots are idle meanwhile.
        if let Some(gang) = gang.as_mut().filter(|_| gang_slots(job).next().is_some()) {
            gang.arrival.0 = Revision(0);
        }
        gang.into_iter().chain(growth).collect()
    }

    pub(super) fn with_needs(mut self, state: &State, kept_for: &BTreeSet<QueueName>) -> Self {
        let waits = !matches!(&self.kind, Kind::Request(request) if request.wait_ms == 0);
        self.needs = waits.then(|| state.jobs().get(&self.job)).flatten().map(|job| {
            let parts = self.parts(state, job, u32::MAX);
            Arc::new(Needs {
                queue: job.queue.clone(),
                affinity: Arc::new(Affinity::of(&parts, kept_for)),
                total: least_usage(&parts),
            })
        });
        self
    }

    pub(super) fn estimate(&mut self, state: &State, estimates: &Estimates) {
        let Some(job) = state.jobs().get(&self.job) else { return };
        let of_work = |work: &Option<Arc<_>>| estimates.lifetime(state, &self.job, job, work.as_deref());
        let lifetime = match &self.kind {
            Kind::Request(request) => Some(of_work(&request.work)),
            Kind::Gang | Kind::Growth(_) => {
                self.requirements(job).map(|line| of_work(&line.requirement.work)).reduce(Lifetime::longest)
            }
        };
        self.lifetime = lifetime.unwrap_or(Lifetime::OF_SERVICE);
    }

    pub(super) fn ticket(&self) -> Ticket {
        self.arrival.1
    }

    /// Whether it is granted slot by slot.
    pub(super) fn is_elastic(&self) -> bool {
        matches!(self.kind, Kind::Growth(_))
    }

    /// The requirements that it serves, in the order of its parts.
    pub(super) fn requirements<'a>(
        &'a self,
        job: &'a Job,
    ) -> impl Iterator<Item = &'a slotkeeper_state::RequirementState> {
        job.requirements.values().filter(|required| match &self.kind {
            Kind::Gang => required.below_minimum() > 0,
            Kind::Growth(name) => *name == required.requirement.name,
            Kind::Request(_) => false,
        })
    }

    /// Whether it completes or grows the job's gang. The replacement of a moving slot does neither.
    pub(super) fn adds_gang_member(&self, job: &Job) -> bool {
        let grows_gang = |required: &slotkeeper_state::RequirementState| {
            required.requirement.min > 0 && required.moves.under_way.is_empty()
        };
        self.kind == Kind::Gang || self.requirements(job).any(grows_gang)
    }

    /// Whether it is a gang that holds some of its slots.
    pub(super) fn is_broken_gang(&self) -> bool {
        self.kind == Kind::Gang && self.arrival.0 == Revision(0)
    }

    /// The slots that it asks for; of growth at most `growth_max`.
    pub(super) fn parts<'a>(&'a self, state: &'a State, job: &'a Job, growth_max: u32) -> Vec<Part<'a>> {
        match &self.kind {
            Kind::Request(request) => vec![Part::requested(request, state, job)],
            Kind::Growth(name) => {
                let required = job.requirements.get(name);
                required
                    .map(|required| {
                        let of_one_version = required.restored().map_or(self.slots, |(_, slots)| slots);
                        let slots = self.slots.min(of_one_version).min(growth_max);
                        Part::of_requirement(state, &self.job, required, slots)
                    })
                    .into_iter()
                    .collect()
            }
            Kind::Gang => {
                let short = job.requirements.values().filter(|required| required.below_minimum() > 0);
                short
                    .map(|required| {
                        Part::of_requirement(state, &self.job, required, required.below_minimum())
                    })
                    .collect()
            }
        }
    }

    /// What must fit into an empty fleet for the demand's next grant: its slots, and those that it holds
    /// already.
    pub(super) fn whole_parts<'a>(&'a self, state: &'a State, job: &'a Job) -> Vec<Part<'a>> {
        let whole =
            |required, slots| Part { held: None, ..Part::of_requirement(state, &self.job, required, slots) };
        match &self.kind {
            Kind::Request(request) => vec![Part { held: None, ..Part::requested(request, state, job) }],
            Kind::Growth(name) => {
                let required = job.requirements.get(name);
                // The running tasks of such a batch can have another size.
                let has_overrides = job.batch.as_ref().is_some_and(|batch| batch.has_overrides());
                required
                    .map(|required| {
                        whole(
                            required,
                            if has_overrides { 1 } else { required.held() - required.surge() + 1 },
                        )
                    })
                    .into_iter()
                    .collect()
            }
            Kind::Gang => {
                let members = job.requirements.values().filter(|required| required.requirement.min > 0);
                members.map(|required| whole(required, required.requirement.min)).collect()
            }
        }
    }
}

/// The allocations of the requirements that have a minimum.
pub(super) fn gang_slots(job: &Job) -> impl Iterator<Item = slotkeeper_state::AllocationId> {
    let members = job.requirements.values().filter(|required| required.requirement.min > 0);
    members.flat_map(|required| required.granted.iter().copied())
}

/// Whether the job's gang has notice as a whole.
pub(super) fn is_gang_revoked(state: &State, job: &Job) -> bool {
    let members = || gang_slots(job).filter_map(|id| state.allocations().get(&id));
    members().all(|slot| slot.revocation.is_some() || slot.stopping().is_some())
        && members().any(|slot| slot.revocation.is_some())
}

/// The least that `parts` take. A default slot's size depends on its TaskManager, and counts as 0.
pub(super) fn least_usage(parts: &[Part<'_>]) -> Usage {
    let nothing = ResourceProfile::default();
    let add = |sum: Usage, part: &Part<'_>| {
        let profile = part.charge(part.profile.unwrap_or(&nothing))?.checked_mul(part.slots.into())?;
        sum.checked_add(&Usage { slots: part.slots.into(), profile })
    };
    parts.iter().try_fold(Usage::default(), add).unwrap_or_default()
}
