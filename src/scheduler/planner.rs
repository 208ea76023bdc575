//! Planner for one request: places as many slots as its mode allows and explains any shortfall.
//!
//! - Decisions, refusals and dry runs share this code.
//! - `AllOrNothing` yields every slot or none.
//! - A request is refused without a placement attempt if counting shows that it cannot fit.
//! - Where early choices can cost later slots, an exact search follows a greedy pass that falls short.

use std::collections::VecDeque;

use super::exact::{self, Found};
use crate::domain::{
    AllocationMode, Constraint, Job, PlacementRules, Queue, QueueName, QueuePhase, Rejection, ResourceLimit,
    ResourceProfile, SessionNumber, State,
};

use super::avoidance::Blocklist;
use super::explain;
use super::need::{Filter, Part};
use super::registry::Registry;
use super::request::{AllocationRequest, Plan};
use super::strategy::{Strategy, View};
use super::trial::PlacementContext;

use std::borrow::Cow;

/// Refusals that are kept at most.
const REFUSALS_MAX: usize = 16;

/// Whether a plan says why slots are missing, which costs a look at every kind of TaskManager.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Explains {
    /// It does not: the request goes on waiting then.
    Nothing,
    /// It does.
    Refusals,
}

/// Plans requests one after the other and remembers, as long as nothing changes, which could not be met: many
/// like requests in a row that are refused cost one.
#[derive(Debug, Clone, Default)]
pub struct Planner {
    registry: Registry,
    refusals: VecDeque<Refusal>,
    /// Of which session and which change of the index and of the avoidance the refusals are.
    as_of: (SessionNumber, u64, u64),
}

/// A request that could not be met, apart from the job, which only matters to spreading and to what it
/// avoids.
#[derive(Debug, Clone)]
struct Refusal {
    queue: (QueueName, ResourceLimit, QueuePhase),
    strategy: &'static str,
    slots: u32,
    mode: AllocationMode,
    profile: Option<ResourceProfile>,
    rules: PlacementRules,
    explains: Explains,
    plan: Plan,
}

impl Planner {
    /// A planner that knows the strategies of `registry`.
    pub fn new(registry: Registry) -> Self {
        Self { registry, ..Self::default() }
    }

    /// The strategies.
    pub fn registry(&self) -> &Registry {
        &self.registry
    }

    /// As [`plan_allocation`]. `state` is the same as at the last call, changed or not, or of a later
    /// session.
    ///
    /// # Errors
    /// As [`plan_allocation`].
    pub fn plan(
        &mut self,
        state: &State,
        request: &AllocationRequest,
        avoidance: &Blocklist,
        explains: Explains,
    ) -> Result<Plan, Rejection> {
        let subject = Subject::of(state, request, &self.registry)?;
        if avoidance.by(&request.job).is_some() {
            return Ok(subject.plan(state, request, avoidance, explains));
        }
        let as_of = (state.session(), state.indexes().capacity().changes(), avoidance.changes());
        if self.as_of != as_of {
            self.refusals.clear();
            self.as_of = as_of;
        }
        if let Some(refusal) =
            self.refusals.iter().find(|refusal| refusal.covers(&subject, request, explains))
        {
            return Ok(refusal.plan.clone());
        }
        let plan = subject.plan(state, request, avoidance, explains);
        let is_spread =
            request.rules.constraints.iter().any(|rule| matches!(rule, Constraint::SpreadBy { .. }));
        if plan.placements.is_empty() && !is_spread {
            self.refusals.truncate(REFUSALS_MAX - 1);
            self.refusals.push_front(Refusal::of(&subject, request, (plan.clone(), explains)));
        }
        Ok(plan)
    }
}

impl Refusal {
    fn of(subject: &Subject<'_>, request: &AllocationRequest, (plan, explains): (Plan, Explains)) -> Self {
        let Subject { job, queue, strategy, .. } = subject;
        Self {
            queue: (job.queue.clone(), queue.maximum.clone(), queue.phase),
            strategy: strategy.name(),
            slots: request.slots,
            mode: request.mode,
            profile: request.profile.clone(),
            rules: request.rules.clone(),
            explains,
            plan,
        }
    }

    fn covers(&self, subject: &Subject<'_>, request: &AllocationRequest, explains: Explains) -> bool {
        let (name, maximum, phase) = &self.queue;
        self.explains >= explains
            && self.slots == request.slots
            && self.mode == request.mode
            && self.strategy == subject.strategy.name()
            && self.profile == request.profile
            && self.rules == request.rules
            && *name == subject.job.queue
            && *phase == subject.queue.phase
            && *maximum == subject.queue.maximum
    }
}

/// Plans `request` against `state` as it is, away from what `avoidance` names.
///
/// # Errors
/// `UnknownJob`, `UnknownQueue`, or `InvalidCommand` for a strategy that is not known. That there are not
/// enough slots is no error but a plan with something missing.
pub fn plan_allocation(
    state: &State,
    request: &AllocationRequest,
    registry: &Registry,
    avoidance: &Blocklist,
) -> Result<Plan, Rejection> {
    Ok(Subject::of(state, request, registry)?.plan(state, request, avoidance, Explains::Refusals))
}

/// Whom a request is about, and who decides it.
struct Subject<'a> {
    job: &'a Job,
    queue: Cow<'a, Queue>,
    strategy: &'a dyn Strategy,
}

impl<'a> Subject<'a> {
    fn of(state: &'a State, request: &AllocationRequest, registry: &'a Registry) -> Result<Self, Rejection> {
        let job = state.jobs().get(&request.job).filter(|job| job.is_running());
        let job = job.ok_or_else(|| Rejection::UnknownJob(request.job.clone()))?;
        let queue = state.quota_of(job);
        let queue = queue.ok_or_else(|| Rejection::UnknownQueue(job.queue.clone()))?;
        registry.requested(request.rules.strategy.as_ref(), state.settings())?;
        let strategy = registry.of_queue(request.rules.strategy.as_ref(), &queue, state.settings());
        Ok(Self { job, queue, strategy })
    }

    fn plan(
        &self,
        state: &State,
        request: &AllocationRequest,
        avoidance: &Blocklist,
        explains: Explains,
    ) -> Plan {
        let AllocationRequest { job, profile, rules, slots, .. } = request;
        let part = Part {
            job,
            profile: profile.as_ref(),
            rules,
            work: None,
            held: Some(&self.job.allocations),
            advice: &[],
            slots: *slots,
        };
        let trial = PlacementContext::new(
            state.indexes().capacity(),
            Filter::new(part, state),
            &self.queue,
            avoidance.of(job),
        );
        plan(trial, self.strategy, (request.slots, request.mode), explains)
    }
}

/// Runs a trial to its end.
pub(super) fn plan(
    mut trial: PlacementContext<'_>,
    strategy: &dyn Strategy,
    (slots, mode): (u32, AllocationMode),
    explains: Explains,
) -> Plan {
    let is_gang = mode == AllocationMode::AllOrNothing;
    let is_hopeless = is_gang && (!trial.queue_admits_all(slots) || trial.slots_possible(slots) < slots);
    let may_search = !is_hopeless && run(&mut trial, strategy, slots);
    let placed = u32::try_from(trial.placed().len()).unwrap_or(u32::MAX);
    let missing = slots.saturating_sub(placed);
    let considered = trial.capacity.task_managers();
    let is_stuck = may_search && missing > 0 && placed > 0 && trial.choices_interact();
    let is_out_of_budget = match is_stuck.then(|| exact::search(&[trial.restarted()])) {
        Some(Found::Placed(placed)) => {
            return Plan {
                placements: placed.into_iter().flat_map(|(_, placements)| placements).collect(),
                considered,
                ..Plan::default()
            };
        }
        found => matches!(found, Some(Found::OutOfBudget)),
    };
    let is_given_up = is_gang && missing > 0;
    let is_explained = missing > 0 && explains == Explains::Refusals;
    let reasons = if is_explained { explain::reasons(&trial, is_given_up) } else { Vec::new() };
    if is_given_up {
        return Plan {
            placements: Vec::new(),
            missing: slots,
            reasons,
            considered,
            is_out_of_budget,
            scores: Vec::new(),
        };
    }
    Plan {
        placements: trial.into_placed(),
        missing,
        reasons,
        considered,
        is_out_of_budget,
        scores: Vec::new(),
    }
}

/// Places slots until `slots` are placed or nobody takes one: the one TaskManager that is asked for, or else
/// the preferred ones by name, then those with the most preferred labels, then the rest. Returns false if
/// advice or the strategy has left slots without a place on purpose.
fn run(trial: &mut PlacementContext<'_>, strategy: &dyn Strategy, slots: u32) -> bool {
    let (mut left, mut is_declined) = (slots, false);
    let advice = trial.need.part.advice;
    if !advice.is_empty() {
        for run in advice.chunk_by(|left, right| left == right) {
            left -= trial.fill(&run[0], left.min(u32::try_from(run.len()).unwrap_or(u32::MAX)));
        }
        return false;
    }
    if let Some(only) = trial.need.only() {
        trial.fill(only, left);
        return true;
    }
    for preferred in trial.need.preferred() {
        left -= trial.fill(preferred, left);
    }
    for rank in trial.need.ranks(trial.capacity) {
        if left == 0 {
            return true;
        }
        trial.set_rank(rank);
        while left > 0 {
            let choice = strategy.choose(&View::new(trial, left)).map(|candidate| candidate.to_place());
            let Some(place) = choice else {
                is_declined |= trial.all().next().is_some();
                break;
            };
            left -= trial.place(place, strategy.batch_hint(), left);
        }
    }
    for id in trial.avoided.reserved.iter().flat_map(|reserved| reserved.keys()) {
        if left == 0 {
            return true;
        }
        left -= trial.fill(id, left);
    }
    !is_declined
}
