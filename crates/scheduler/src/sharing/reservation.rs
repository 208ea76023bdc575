//! Reservations: what blocked demand keeps from the demand behind it, so that it does not starve.
//!
//! A reservation is computed from the state, and is not replicated. It holds what its demand will take when
//! enough slots have ended as expected. Work that ends before that start may use it (EASY backfilling), and
//! so may any work that fits beside the demand. It is computed again when capacity that it could use is
//! freed. An end can only bring the start forward, so a plan that was costly stays for up to a second.
//!
//! The longer a demand has waited, the less it trusts short estimates. So it cannot starve on wrong ones.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::affinity::Affinity;
use super::binding::Binding;
use super::demand::{Demand, Ticket};
use super::estimates::{Certainty, Lifetime};
use super::timeline::{End, Timeline, slots_in_the_way};
use super::{Inputs, Scheduler};
use crate::blocklist::{Reserved, spare_of};
use crate::exact::Placed;
use crate::filter::Part;
use crate::forecast::assume_granted;
use crate::placer::{Placer, by_task_manager, hosts};
use crate::shortfall::least_cost;
use crate::supply::Supply;
use slotkeeper_state::quota::{Headroom, LimitKind};
use slotkeeper_state::{
    AllocationId, Job, JobId, LogicalTime, Name, Queue, QueueName, Resource, State, TaskManagerId, Usage,
};

/// How long a plan may outlast the ends of slots, for so many slots in its timeline. That bounds the share of
/// time that planning takes, and a small timeline is always computed again at once.
const KEPT_MS: u64 = 32;
const KEPT_PER_SLOTS: usize = 256;
pub(super) const KEPT_MAX_MS: u64 = 1_000;

#[derive(Debug, Clone)]
pub(super) struct Reservation {
    pub(super) holder: Ticket,
    pub(super) scope: Scope,
    pub(super) queue: QueueName,
    /// Whether it binds demand that is ahead in the order too.
    pub(super) is_claim: bool,
    /// Since when the holder has waited.
    pub(super) since: LogicalTime,
    pub(super) plan: Plan,
}

/// What a reservation withholds, and until when.
#[derive(Debug, Clone, Default)]
pub(super) struct Plan {
    /// `None` if no work may pass.
    pub(super) start: Option<Start>,
    pub(super) reserved: Reserved,
    /// Of a quota: what the holder leaves at its start.
    pub(super) spare_quota: u64,
    /// The jobs with late tasks in the way. The next tasks of their owners are likely to be late too, and do
    /// not backfill. Otherwise each slightly late task of a sweep would let further ones pass.
    pub(super) late_jobs: BTreeSet<JobId>,
    /// Until this time, an end that gives the holder no new room leaves the plan as it is.
    pub(super) kept_until: LogicalTime,
    /// Whether it stands in for a plan that is being computed on a copy.
    pub(super) is_provisional: bool,
}

/// When the holder of a reservation is expected to start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Start {
    At(LogicalTime, Certainty),
    /// No end is expected that would let it start. The work in its way has run since this time.
    Unknown(LogicalTime),
}

impl Plan {
    fn starting(start: Start) -> Self {
        Self { start: Some(start), ..Self::default() }
    }

    /// A plan that starts after these ends.
    fn after<'e, 'a: 'e>(now: LogicalTime, ends: impl Iterator<Item = &'e End<'a>>) -> Self {
        let (mut latest, mut certainty, mut oldest_service) = (now, Certainty::Limit, None);
        let mut late_jobs = BTreeSet::new();
        for end in ends {
            if end.certainty == Certainty::Service {
                oldest_service = Some(oldest_service.unwrap_or(end.granted_at).min(end.granted_at));
            } else if end.is_late {
                late_jobs.insert(end.job.clone());
            }
            latest = latest.max(end.at);
            certainty = certainty.max(end.certainty);
        }

        match oldest_service {
            Some(running_since) => Self::starting(Start::Unknown(running_since)),
            None => Self { late_jobs, ..Self::starting(Start::At(latest, certainty)) },
        }
    }
}

impl Reservation {
    /// Whether it binds demand behind its holder yet. A lower priority is bound without the delay.
    pub(super) fn is_due(&self, state: &State, now: LogicalTime, has_lower_priority: bool) -> bool {
        let delay_ms = state.settings().scheduling.reservation_delay_ms;
        has_lower_priority || matches!(self.scope, Scope::Slots(_)) || now >= self.since.after(delay_ms)
    }

    pub(super) fn lets_backfill(
        &self,
        state: &State,
        job: &JobId,
        lifetime: Lifetime,
        now: LogicalTime,
    ) -> bool {
        let has_late_owner = || {
            let owner = state.job_owner(job);
            self.plan
                .late_jobs
                .iter()
                .any(|late| late == job || (owner.is_some() && state.job_owner(late) == owner))
        };
        self.has_time_for(lifetime, now) && (lifetime.certainty == Certainty::Limit || !has_late_owner())
    }

    /// Whether work that starts now is expected to end before the holder starts.
    pub(super) fn has_time_for(&self, lifetime: Lifetime, now: LogicalTime) -> bool {
        match self.plan.start {
            _ if lifetime.is_service() => false,
            None => false,
            Some(Start::Unknown(_)) => true,
            Some(Start::At(start, _)) => {
                now.after(lifetime.after_wait(now.0.saturating_sub(self.since.0))) <= start
            }
        }
    }
}

/// What a reservation is for.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Scope {
    /// TaskManagers of one affinity. Each has one holder, so that demand for GPUs does not delay a gang that
    /// needs none.
    Fleet(Arc<Affinity>),
    Quota(Quota),
    /// Slots that the holder is about to get, and their quota. It binds without a delay.
    Slots(Usage),
}

/// What a limit leaves of one resource.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Quota {
    /// `None` is what lending limits leave of the fleet.
    pub(super) queue: Option<QueueName>,
    /// Set for an `owner_maximum`.
    pub(super) owner: Option<Name>,
    pub(super) resource: Resource,
    pub(super) is_lent: bool,
}

impl Quota {
    /// Whether the slots of the job count against it.
    pub(super) fn covers(&self, state: &State, job: &Job) -> bool {
        (self.owner.is_none() || self.owner == job.owner)
            && self.queue.as_ref().is_none_or(|queue| state.is_within_queue(&job.queue, queue))
    }

    pub(super) fn slots(&self, state: &State) -> Vec<AllocationId> {
        let jobs = state.jobs().values().filter(|job| job.usage.slots > 0 && self.covers(state, job));
        jobs.flat_map(|job| job.allocations.iter().copied()).collect()
    }

    /// What it leaves to the job.
    pub(super) fn left(&self, state: &State, id: &JobId) -> u64 {
        let is_this = |limit: &Headroom<'_>| {
            let has_queue = self.is_lent || self.queue.as_ref() == Some(limit.queue);
            let has_kind = self.is_lent == (limit.kind == LimitKind::Lending);
            has_queue && has_kind && limit.owner == self.owner.as_ref() && limit.resource == self.resource
        };
        let limits = state.jobs().get(id).into_iter().flat_map(|job| state.headrooms(job));
        limits.filter(is_this).map(|limit| limit.left).min().unwrap_or(u64::MAX)
    }
}

/// Reserves exactly the slots of `placed`, and returns their cost too.
pub(super) fn reserve_slots(placer: &Placer<'_>, parts: &[Part<'_>], placed: &Placed) -> (Reserved, Usage) {
    let mut reserved = Reserved::new();
    let mut cost = Usage::default();
    for (index, placements) in placed {
        for (id, slots) in by_task_manager(placements) {
            let spare = reserved.get(id).or_else(|| spare_of(placer.reserved, id)).map(Option::as_ref);
            let Some(shape) = spare.unwrap_or_else(|| placer.capacity.seat(id).map(|entry| &*entry.shape))
            else {
                continue;
            };
            cost =
                parts[*index].cost_on(shape, slots).and_then(|more| cost.checked_add(&more)).unwrap_or(cost);
            reserved.insert(id.clone(), parts[*index].placed_on(shape, slots));
        }
    }
    (reserved, cost)
}

impl Scheduler {
    fn timeline<'a>(&self, inputs: Inputs<'a>, demand: &Demand, slots: Vec<AllocationId>) -> Timeline<'a> {
        let waited_ms = inputs.now.0.saturating_sub(demand.since.0);
        Timeline::new((inputs.state, inputs.now), &self.backlog.estimates, &demand.job, slots, waited_ms)
    }

    /// What a demand that does not fit withholds in `scope`.
    pub(super) fn plan_reservation(
        &self,
        inputs: Inputs<'_>,
        (demand, job): (&Demand, &Job),
        binding: &Binding,
        scope: &Scope,
    ) -> Plan {
        let parts = demand.parts(inputs.state, job, 1);
        let no_quota = Queue::default();
        let earlier = self.reserved(binding);
        let placer = Placer { search_steps: 0, ..self.placer(inputs, &no_quota, &earlier) };

        match scope {
            Scope::Quota(quota) if quota.left(inputs.state, &demand.job) == 0 => Plan::default(),
            Scope::Fleet(_) if placer.capacity.open().is_empty() => Plan::default(),
            _ if self.planning.is_beside(inputs.state) => {
                self.provisional_plan(inputs.now, &placer, (demand, &parts), scope)
            }
            Scope::Quota(quota) => self.plan_quota(inputs, &placer, (demand, &parts), quota),
            Scope::Fleet(_) | Scope::Slots(_) => self.plan_fleet(inputs, &placer, (demand, &parts)),
        }
    }

    fn plan_quota(
        &self,
        inputs: Inputs<'_>,
        placer: &Placer<'_>,
        (demand, parts): (&Demand, &[Part<'_>]),
        quota: &Quota,
    ) -> Plan {
        let cost = least_cost(parts, &quota.resource);
        let mut timeline = self.timeline(inputs, demand, quota.slots(inputs.state));
        if !timeline.advance_until(placer, &[], |future| quota.left(future, &demand.job) >= cost) {
            return Plan::starting(Start::Unknown(demand.since));
        }
        let spare_quota = quota.left(&timeline.future, &demand.job) - cost;
        Plan { spare_quota, ..Plan::after(inputs.now, timeline.ended()) }
    }

    /// `placer` has no quota.
    fn plan_fleet(
        &self,
        inputs: Inputs<'_>,
        placer: &Placer<'_>,
        (demand, parts): (&Demand, &[Part<'_>]),
    ) -> Plan {
        let Inputs { state, now, .. } = inputs;
        let slots = slots_in_the_way(placer, parts);
        let kept_until = now.after(((slots.len() / KEPT_PER_SLOTS) as u64 * KEPT_MS).min(KEPT_MAX_MS));
        let plan = plan_on(self.timeline(inputs, demand, slots.clone()), inputs, placer, parts);
        let with_pools = || {
            let mut supplies = Supply::for_parts(state, now, parts);
            supplies.retain(|supply| {
                supply.count > 0 && supply.pool.failures == 0 && !state.pools().are_paused()
            });
            let mut timeline = (!supplies.is_empty()).then(|| self.timeline(inputs, demand, slots))?;
            for supply in supplies {
                supply.resize(
                    timeline.future.capacity_mut(),
                    0,
                    supply.useful(state, parts).min(supply.count),
                );
            }
            plan_on(timeline, inputs, placer, parts)
        };

        let has_start = plan.as_ref().is_some_and(|plan| matches!(plan.start, Some(Start::At(..))));
        let plan = if has_start { plan } else { with_pools().or(plan) };
        Plan { kept_until, ..plan.unwrap_or_else(|| Plan::starting(Start::Unknown(demand.since))) }
    }
}

/// `None` if `parts` do not fit even after the last end.
fn plan_on(
    mut timeline: Timeline<'_>,
    inputs: Inputs<'_>,
    placer: &Placer<'_>,
    parts: &[Part<'_>],
) -> Option<Plan> {
    if !timeline.advance_until(placer, parts, |future| placer.on(future).fits(parts)) {
        return None;
    }

    // What is free now stays usable if the plan takes what is freed later.
    let freed: BTreeSet<&TaskManagerId> = timeline.ended().map(|end| &end.task_manager).collect();
    let prefer_freed = |part: &Part<'_>| {
        let mut rules = part.rules.clone();
        rules.prefer.task_managers = freed.iter().map(|id| (*id).clone()).collect();
        rules
    };
    let rules: Vec<_> = parts.iter().map(prefer_freed).collect();
    let preferring: Vec<_> = parts.iter().zip(&rules).map(|(part, rules)| Part { rules, ..*part }).collect();
    let future = placer.on(&timeline.future);
    let placed = future.place_all(&preferring).or_else(|| future.place_all(parts))?;

    let used: BTreeSet<_> = hosts(&placed).collect();
    let plan = Plan::after(inputs.now, timeline.ended().filter(|end| used.contains(&end.task_manager)));

    assume_granted(&mut timeline.future, parts, &placed);
    let spare = |id: &TaskManagerId| {
        (id.clone(), timeline.future.indexes().capacity().seat(id).map(|entry| (*entry.shape).clone()))
    };
    Some(Plan { reserved: used.into_iter().map(spare).collect(), ..plan })
}
