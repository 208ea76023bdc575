//! Why a job waits: one cause for each missing slot, with amounts and the place in its queue.

use super::binding::Binding;
use super::demand::{Demand, Kind};
use super::outlook::describe_pools;
use super::preemption::victims_for;
use super::{Inputs, Scheduler};
use crate::blocklist::Blocklist;
use crate::exact::OUT_OF_BUDGET;
use crate::filter::Part;
use crate::placer::Placer;
use crate::planner::Explains;
use crate::shortfall::{describe, describe_on_empty_fleet, least_cost, tightest_limit};
use slotkeeper_state::{
    AllocationId, AllocationMode, Job, JobId, LogicalTime, Preemption, Queue, QueuePhase, Reclaim,
    RefusalCount, Rejection, RequirementName, Resource, State,
};

/// What a job has and lacks. It requires `held` plus the slots of all `missing`.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct Explanation {
    /// Slots that it holds.
    pub held: u64,
    /// What its requirements and waiting requests lack.
    pub missing: Vec<MissingSlots>,
    /// Allocations that have notice in its favour.
    pub preempting: Vec<AllocationId>,
    /// In the mode `observe`: the allocations that would get notice.
    pub would_preempt: Vec<AllocationId>,
}

/// Slots that are missing for one cause.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct MissingSlots {
    /// `None` for a waiting request.
    pub requirement: Option<RequirementName>,
    /// The number of slots.
    pub slots: u32,
    /// Why the slots are missing.
    pub cause: Cause,
    /// The cause in words, with amounts.
    pub detail: String,
    /// The place among the waiting demand of the job's queue; 1 is the head.
    pub position: u32,
    /// The TaskManagers by the reason for which they refuse.
    pub reasons: Vec<RefusalCount>,
}

/// Why slots are missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// Not even the empty fleet, or the empty queue, has room for them.
    NeverFits,
    /// Other work occupies the room.
    NoCapacity,
    /// A limit of the job's queues.
    QueueLimit,
    /// A queue on the job's path is stopped.
    QueueStopped,
    /// Demand that is ahead has reserved the room.
    Reserved,
    /// Another part of the job's minimums does not fit.
    Gang,
    /// Victims are in their grace period.
    Preempting,
    /// A process exited or failed to start a moment ago.
    Backoff,
    /// They fit, and are granted next.
    Ready,
    /// A pool is starting workers for them, or will try again.
    WaitingForWorkers,
}

impl Cause {
    /// The stable name in answers.
    pub fn code(self) -> &'static str {
        match self {
            Self::NeverFits => "never_fits",
            Self::NoCapacity => "no_capacity",
            Self::QueueLimit => "queue_limit",
            Self::QueueStopped => "queue_stopped",
            Self::Reserved => "reserved",
            Self::Gang => "gang",
            Self::Preempting => "preempting",
            Self::Backoff => "backoff",
            Self::Ready => "ready",
            Self::WaitingForWorkers => "waiting_for_workers",
        }
    }
}

type Finding = (Cause, String, Vec<RefusalCount>);

fn exceeded_limit(state: &State, job: &Job, parts: &[Part<'_>]) -> Option<String> {
    // What such a maximum leaves now would suggest that the job only has to wait.
    let is_too_low = |(_, resource, ceiling): &(_, Resource, u64)| *ceiling < least_cost(parts, resource);
    if let Some((queue, resource, ceiling)) = state.owner_ceilings(job).find(is_too_low) {
        let wanted = resource.format(least_cost(parts, &resource));
        let ceiling = resource.format(ceiling);
        return Some(format!("wants {wanted} {resource}; the owner_maximum of queue `{queue}` is {ceiling}"));
    }

    let limit = tightest_limit(state, job, parts)?;
    Some(format!(
        "wants {} {}; {limit}",
        limit.resource.format(least_cost(parts, &limit.resource)),
        limit.resource
    ))
}

/// The lost machine that a gang waits for longest.
fn describe_lost(state: &State, job: &Job, now: LogicalTime) -> Option<String> {
    let (machine, lost) = state.unreachable_work(job).into_iter().max_by_key(|(_, lost)| lost.until)?;
    let seconds = lost.until.0.saturating_sub(now.0).div_ceil(1000);
    Some(format!(
        "; `{machine}` is lost and may run its members for {seconds} s more; if it is off, \
         `slotkeeper workers remove {machine}` ends the wait"
    ))
}

/// The machines that a batch keeps away from.
fn describe_avoided(job: &Job, now: LogicalTime) -> Option<String> {
    let avoided = &job.batch.as_ref()?.faults.avoided;
    let (first, until) = avoided.iter().min_by_key(|(_, until)| **until)?;
    let more = if avoided.len() > 1 { format!(" and {} more", avoided.len() - 1) } else { String::new() };
    let seconds = until.0.saturating_sub(now.0).div_ceil(1000);
    Some(format!("it avoids `{first}`{more} for {seconds} s, because tasks have failed there"))
}

impl Scheduler {
    /// Whether all that a job waits for would fit the empty fleet. It looks at no other job.
    pub fn could_fit(&mut self, state: &State, now: LogicalTime, id: &JobId) -> bool {
        let Some(job) = state.jobs().get(id) else { return false };
        self.build_empty_fleet(state);
        let inputs = Inputs { state, blocklist: &Blocklist::default(), now };
        self.backlog.of_job(id).all(|demand| self.is_feasible(inputs, demand, job))
    }

    /// Why the next task of a batch, or its gang, would not fit the empty fleet. It also judges a batch that
    /// is on hold or waits for another job, and so asks for no slot yet.
    pub fn why_never_fits(&mut self, state: &State, now: LogicalTime, id: &JobId) -> Option<String> {
        let job = state.jobs().get(id)?;
        let batch = job.batch.as_ref().filter(|batch| batch.ended_at.is_none())?;
        let required = job.requirements.get(&batch.spec.requirement.name)?;
        let is_waiting = required.pending() > 0 || batch.running.is_empty();
        if !is_waiting || state.queue_path(&job.queue).any(|(_, queue)| queue.phase == QueuePhase::Stopped) {
            return None;
        }

        self.build_empty_fleet(state);
        let inputs = Inputs { state, blocklist: &Blocklist::default(), now };
        let part = Part { held: None, ..Part::of_requirement(state, id, required, batch.unit_size()) };
        if self.fits_empty_fleet(inputs, &[part], job) {
            return None;
        }

        let limit =
            exceeded_limit(state, job, &[part]).filter(|_| self.exceeds_empty_quota(state, job, &[part]));
        let cause = limit.or_else(|| self.never_fits(inputs, job, &part))?;
        Some([cause].into_iter().chain(describe_pools(state, part, now)).collect::<Vec<_>>().join("; "))
    }

    /// Why a run of the schedule would be refused now, or would not fit the empty fleet.
    pub fn why_run_cannot_start(&mut self, state: &State, now: LogicalTime, name: &JobId) -> Option<String> {
        match state.with_trial_run(name, state.schedules().get(name)?) {
            Ok((trial, jobs)) => jobs.iter().find_map(|job| self.why_never_fits(&trial, now, job)),
            Err(rejection) => Some(rejection.to_string()),
        }
    }

    /// Explains one job.
    ///
    /// # Errors
    /// `UnknownJob`.
    pub fn explain(
        &mut self,
        state: &State,
        blocklist: &Blocklist,
        now: LogicalTime,
        id: &JobId,
    ) -> Result<Explanation, Rejection> {
        let inputs = Inputs { state, blocklist, now };
        let job = state.jobs().get(id).ok_or_else(|| Rejection::UnknownJob(id.clone()))?;
        self.follow_decay(state);
        let mut explanation = Explanation {
            held: job.usage.slots,
            preempting: victims_for(state, id).collect(),
            ..Explanation::default()
        };
        if !job.is_registered() {
            return Ok(explanation);
        }
        let demands: Vec<Demand> = self.backlog.of_job(id).cloned().collect();
        let Some(first) = demands.first() else { return Ok(explanation) };
        self.build_empty_fleet(state);

        for (demand, position) in demands.iter().zip(self.positions_in_queue(state, job, &demands)) {
            let mut add =
                |requirement: Option<&RequirementName>, slots: u32, (cause, detail, reasons): Finding| {
                    if slots > 0 {
                        explanation.missing.push(MissingSlots {
                            requirement: requirement.cloned(),
                            slots,
                            cause,
                            detail,
                            position,
                            reasons,
                        });
                    }
                };
            let mut findings = self.findings(inputs, demand, job).into_iter();
            match &demand.kind {
                Kind::Request(_) => add(None, demand.slots, findings.next().expect("a request has one part")),
                Kind::Growth(name) => {
                    add(Some(name), demand.slots, findings.next().expect("growth has one part"))
                }
                Kind::Gang => {
                    for (name, required) in
                        job.requirements.iter().filter(|(_, required)| required.requirement.min > 0)
                    {
                        if required.below_minimum() > 0 {
                            add(
                                Some(name),
                                required.below_minimum(),
                                findings.next().expect("each short requirement is a part"),
                            );
                        }
                        let detail =
                            "slots above a minimum wait until the job has all its minimums".to_owned();
                        add(
                            Some(name),
                            required.pending() - required.below_minimum(),
                            (Cause::Gang, detail, Vec::new()),
                        );
                    }
                }
            }
        }
        explanation.would_preempt = self.observed_victims(inputs, first, job).unwrap_or_default();
        Ok(explanation)
    }

    /// The place of each demand among the waiting demands of the job's queue, counted from 1.
    fn positions_in_queue(&self, state: &State, job: &Job, demands: &[Demand]) -> Vec<u32> {
        let leaf = self.backlog.tree.find(&job.queue);
        let in_leaf = self
            .backlog
            .iter()
            .filter(|other| other.needs.as_ref().is_none_or(|needs| needs.queue == job.queue));
        let places: Vec<_> = in_leaf.filter_map(|other| self.backlog.place(state, other)).collect();
        let in_order = places.iter().filter(|(own, _)| Some(*own) == leaf);
        let mut ranks: Vec<_> = in_order.map(|(_, key)| key.rank(state, &job.queue)).collect();
        ranks.sort();

        let mut positions = Vec::new();
        for demand in demands {
            let place = self.backlog.place(state, demand);
            let rank = place.as_ref().map(|(_, key)| key.rank(state, &job.queue));
            let position = ranks.partition_point(|other| Some(*other) < rank) + 1;
            positions.push(u32::try_from(position).unwrap_or(u32::MAX));
        }
        positions
    }

    fn observed_victims(&self, inputs: Inputs<'_>, demand: &Demand, job: &Job) -> Option<Vec<AllocationId>> {
        let settings = Some(&inputs.state.settings().scheduling)
            .filter(|settings| settings.preemption == Preemption::Observe)?;
        Some(self.search_victims(inputs, demand, job, None, settings.reclaim)?.victims)
    }

    /// Why preemption is on and yet takes nothing for a demand, where a user can change that.
    fn preemption_obstacle(&self, inputs: Inputs<'_>, demand: &Demand, job: &Job) -> Option<String> {
        let Inputs { state, now, .. } = inputs;
        let settings =
            Some(&state.settings().scheduling).filter(|settings| settings.preemption != Preemption::Off)?;
        if let Some(at) = self.restarts.preempts_again_at(demand, job, now) {
            return Some(format!(
                "its processes keep failing, so it preempts nothing for {} s",
                (at.0 - now.0).div_ceil(1000)
            ));
        }
        let finds = |reclaim| self.search_victims(inputs, demand, job, None, reclaim).is_some();
        let may_reclaim = super::guarantees::is_below_some_guarantee(state, &self.backlog.tree, &job.queue);
        (may_reclaim && settings.reclaim != Reclaim::Any && finds(Reclaim::Any) && !finds(settings.reclaim))
            .then(|| {
                "jobs of a higher priority have borrowed its guarantee; see the setting `reclaim`".to_owned()
            })
    }

    /// The cause that all parts of a demand have, if they have one.
    fn common_cause(&self, inputs: Inputs<'_>, demand: &Demand, job: &Job) -> Option<(Cause, String)> {
        let Inputs { state, now, .. } = inputs;
        let victims = victims_for(state, &demand.job).count();
        if state.quota_of(job)?.phase == QueuePhase::Stopped {
            Some((Cause::QueueStopped, format!("queue `{}` or a parent of it is stopped", job.queue)))
        } else if demand.kind == Kind::Gang && job.batch.as_ref().is_some_and(|batch| batch.is_stopping) {
            let wait = describe_lost(state, job, now).unwrap_or_default();
            Some((
                Cause::Backoff,
                format!("the next attempt starts when all members of this one have stopped{wait}"),
            ))
        } else if let Some(at) = self.restarts.delayed_until(demand, job, now) {
            Some((
                Cause::Backoff,
                format!("a process exited; the next start is in {} s", (at.0 - now.0).div_ceil(1000)),
            ))
        } else {
            let has_claim =
                victims > 0 && self.claim_of(demand.ticket()).is_some_and(|claim| claim.has_victims());
            has_claim.then(|| {
                (
                    Cause::Preempting,
                    format!("wants {}; {victims} allocations have notice to make room", demand.slots),
                )
            })
        }
    }

    /// Names the holder of the first reservation without which `parts` would fit.
    fn reserved_for(&self, inputs: Inputs<'_>, job: &Job, parts: &[Part<'_>], binding: &Binding) -> String {
        let mut first = binding.clone();
        let blocks = |count: &usize| {
            first.fleet = binding.fleet[..*count].to_vec();
            !self.placer(inputs, &self.quota(inputs.state, job, &first), &self.reserved(&first)).fits(parts)
        };
        let holder = binding.quota.or_else(|| {
            Some(self.reservations[binding.fleet[(1..=binding.fleet.len()).find(blocks)? - 1]].holder)
        });
        let holder = holder.and_then(|holder| self.backlog.get(holder));
        holder
            .map(|holder| {
                format!("reserved for job `{}`, which is ahead and wants {}", holder.job, holder.slots)
            })
            .unwrap_or_default()
    }

    /// Why a demand without a common cause waits. `fits` says whether it has room and quota under `binding`.
    fn cause(
        &self,
        inputs: Inputs<'_>,
        (demand, job): (&Demand, &Job),
        binding: &Binding,
        fits: bool,
    ) -> Cause {
        let state = inputs.state;
        let parts = demand.parts(state, job, 1);
        let no_quota = Queue::default();
        let no_blocks = Blocklist::default();
        let unblocked = Inputs { blocklist: &no_blocks, ..inputs };
        let has_room = |inputs| self.placer(inputs, &no_quota, &[]).fits_in(state, &parts);
        let is_limited = exceeded_limit(state, job, &parts).is_some();
        let is_growing = demand.is_elastic() && demand.requirements(job).all(|required| required.held() > 0);

        if fits && binding.quota.is_none() {
            Cause::Ready
        } else if !has_room(inputs) && has_room(unblocked) {
            Cause::Backoff
        } else if binding.quota.is_none()
            && self.pools_can_serve(inputs, &parts, &self.reserved(binding), true)
        {
            Cause::WaitingForWorkers
        } else if has_room(inputs) {
            Cause::Reserved
        } else if is_limited && is_growing {
            Cause::QueueLimit
        } else if !(is_growing && job.batch.is_some() || self.is_feasible(unblocked, demand, job)) {
            // A growing batch is exempt, because its next task gets the slot of an earlier one.
            Cause::NeverFits
        } else if is_limited || self.placer(inputs, &no_quota, &[]).fits(&parts) {
            Cause::QueueLimit
        } else {
            Cause::NoCapacity
        }
    }

    /// Whether the demand starts once other work has ended. Needs the empty fleet.
    pub(super) fn waits_for_work(
        &self,
        inputs: Inputs<'_>,
        demand: &Demand,
        job: &Job,
        binding: &Binding,
    ) -> bool {
        let quota = self.quota(inputs.state, job, binding);
        let fits =
            self.placer(inputs, &quota, &self.reserved(binding)).fits(&demand.parts(inputs.state, job, 1));
        self.common_cause(inputs, demand, job).is_none()
            && matches!(
                self.cause(inputs, (demand, job), binding, fits),
                Cause::NoCapacity | Cause::QueueLimit | Cause::Reserved
            )
    }

    /// The cause for each part of a demand.
    fn findings(&mut self, inputs: Inputs<'_>, demand: &Demand, job: &Job) -> Vec<Finding> {
        let Inputs { state, now, .. } = inputs;
        let binding = self.binding(inputs, demand, job);
        let parts = demand.parts(state, job, 1);
        let quota = self.quota(state, job, &binding);
        let reserved = self.reserved(&binding);
        let placer = self.placer(inputs, &quota, &reserved);
        let no_blocks = Blocklist::default();
        let common = self.common_cause(inputs, demand, job);
        let verdict = placer.verdict(&parts);
        let unblocked = Inputs { blocklist: &no_blocks, ..inputs };
        let limit = exceeded_limit(state, job, &parts);
        let cause = match &common {
            Some((cause, _)) => *cause,
            None => self.cause(inputs, (demand, job), &binding, verdict == Some(true)),
        };
        let is_occupied = matches!(cause, Cause::NoCapacity | Cause::QueueLimit);
        let obstacle = is_occupied.then(|| self.preemption_obstacle(inputs, demand, job)).flatten();
        let past = self.describe_past_use(state, job, cause);
        let finding = |part: &Part<'_>| {
            let plan = placer.plan(*part, AllocationMode::AllOrNothing, Explains::Refusals);
            let shown = Part { slots: if demand.is_elastic() { demand.slots } else { part.slots }, ..*part };
            let detail = describe(&placer, job, &shown, &plan.reasons);
            let pools = describe_pools(state, *part, now);
            let together =
                |when| format!("the job's minimums, {} slots, do not fit together {when}", demand.slots);
            let never = || together("even on the empty fleet");
            let (cause, detail) = match (cause, &common, &limit) {
                (_, Some(common), _) => return (common.0, common.1.clone(), plan.reasons),
                (Cause::Ready, ..) => {
                    return (cause, format!("wants {}, and there is room", shown.slots), plan.reasons);
                }
                (Cause::WaitingForWorkers, ..) => return (cause, pools.unwrap_or_default(), plan.reasons),
                (Cause::Reserved, ..) if binding.quota.is_some() => (
                    cause,
                    format!("the queue's quota is {}", self.reserved_for(inputs, job, &parts, &binding)),
                ),
                (Cause::Reserved, ..) => {
                    (cause, format!("{detail}; {}", self.reserved_for(inputs, job, &parts, &binding)))
                }
                (Cause::QueueLimit, _, Some(limit)) => (cause, limit.clone()),
                (Cause::NeverFits, _, Some(limit)) if self.exceeds_empty_quota(state, job, &parts) => {
                    (cause, limit.clone())
                }
                (Cause::NeverFits, ..) if plan.missing == 0 => (Cause::Gang, never()),
                (Cause::NeverFits, ..) => {
                    (cause, self.never_fits(unblocked, job, &shown).unwrap_or_else(never))
                }
                _ if plan.missing == 0 => (Cause::Gang, together("now")),
                _ => (cause, detail),
            };
            let pools = pools.filter(|_| !matches!(cause, Cause::QueueLimit | Cause::Backoff));
            let budget = verdict.is_none().then(|| OUT_OF_BUDGET.to_owned());
            let notes = [&Some(detail), &budget, &obstacle, &past, &pools, &describe_avoided(job, now)];
            (cause, notes.into_iter().flatten().cloned().collect::<Vec<_>>().join("; "), plan.reasons)
        };
        parts.iter().map(finding).collect()
    }

    fn exceeds_empty_quota(&self, state: &State, job: &Job, parts: &[Part<'_>]) -> bool {
        let quota = self.empty_quota(
            state,
            job,
            self.empty_fleet.capacity.as_deref().expect("the caller has built it"),
        );
        quota.maximum.iter().any(|(resource, ceiling)| ceiling < least_cost(parts, &resource))
    }

    /// `None` if the part alone fits the empty fleet.
    fn never_fits(&self, inputs: Inputs<'_>, job: &Job, part: &Part<'_>) -> Option<String> {
        let capacity = self.empty_fleet.capacity.as_deref().expect("the caller has built it");
        let quota = self.empty_quota(inputs.state, job, capacity);
        let placer = Placer { capacity, ..self.placer(inputs, &quota, &[]) };
        let is_declared = job
            .requirements
            .values()
            .find(|required| part.held.is_some_and(|held| std::ptr::eq(held, &raw const required.granted)));
        let held = is_declared.map_or(0, |required| required.held() - required.surge());
        let whole = Part { held: None, slots: part.slots + held, ..*part };
        let plan = placer.plan(whole, AllocationMode::AllOrNothing, Explains::Refusals);
        (plan.missing > 0).then(|| describe_on_empty_fleet(&placer, job, &whole, &plan.reasons))
    }
}
