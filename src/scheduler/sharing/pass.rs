//! The scheduling pass: takes the next demand in the order, and grants it, refuses it or sets it aside.

use std::sync::Arc;

use super::demand::{Demand, Kind, Status, Ticket};
use super::reservation::Scope;
use super::{Change, Decision, Scheduler};
use crate::domain::{
    Allocate, AllocationMode, Command, FeatureLevel, Fulfil, Job, LogicalTime, Placement, Queue, QueueName,
    QueuePhase, RefusalCount, RefusalReason, Rejection, State,
};
use crate::scheduler::avoidance::{Blocklist, Reserved};
use crate::scheduler::exact::{OUT_OF_BUDGET, STEPS_MAX};
use crate::scheduler::gang::Placer;
use crate::scheduler::need::{Part, PendingDemand, Waiting};
use crate::scheduler::planner::Explains;
use crate::scheduler::request::{Plan, SlotRequest};
use crate::scheduler::shortfall;

/// Slots of one grant to a growing requirement that has no competitor.
const GROWTH_BATCH_MAX: u32 = 1024;
/// How long changes may keep restarting a pass before it must reach the end.
const RESTARTING_MAX_MS: u64 = 1_000;

/// The inputs of one call.
#[derive(Clone, Copy)]
pub(super) struct Inputs<'a> {
    pub(super) state: &'a State,
    pub(super) blocklist: &'a Blocklist,
    pub(super) now: LogicalTime,
}

/// The reservations that bind one demand.
#[derive(Debug, Default)]
pub(super) struct Binding {
    /// Indexes of the reservations of TaskManagers.
    pub(super) fleet: Vec<usize>,
    /// The holder of a reservation of its queue's quota.
    pub(super) quota: Option<Ticket>,
    /// Whether it passes a reservation, with what its queue does not lend.
    uses_kept: bool,
}

impl Waiting for super::backlog::Backlog {
    fn workload(&self) -> &crate::scheduler::workload::Workload {
        &self.workload
    }

    fn demands<'a>(&'a self, state: &'a State) -> Box<dyn Iterator<Item = PendingDemand<'a>> + 'a> {
        let parts = |demand: &'a Demand| {
            state.jobs().get(&demand.job).map(|job| demand.parts(job, u32::MAX)).unwrap_or_default()
        };
        Box::new(self.iter().flat_map(parts).map(|Part { job, profile, slots, .. }| PendingDemand {
            job,
            profile,
            slots,
        }))
    }
}

impl Scheduler {
    /// The next decision. `None` if there is none, or if `looks` has run out; [`Scheduler::has_work`] tells
    /// which. Each demand that is tried costs at least one look.
    pub fn next(
        &mut self,
        state: &State,
        blocklist: &Blocklist,
        now: LogicalTime,
        looks: &mut u32,
    ) -> Option<Decision> {
        let inputs = Inputs { state, blocklist, now };
        if self.timer.take_if(|at| *at <= now).is_some() {
            self.note(Change::Freed);
        }
        if let Some(ticket) = self.invalid.first()
            && let Some(Demand { kind: Kind::Request(request), .. }) = self.backlog.get(*ticket)
        {
            return Some(Decision::Answer(*ticket, request.decided(Plan::default(), None)));
        }
        self.is_idle = false;
        while *looks > 0 {
            if let Some(cancellation) = self.begin_sweep(inputs) {
                return Some(cancellation);
            }
            self.take_in_change(state, now);
            let Some(ticket) = self.next_to_try(state) else {
                self.unfinished = None;
                if self.change != Change::Nothing {
                    continue;
                }
                self.preemptions.end_pass(state);
                self.advising.end_pass(now);
                self.is_idle = true;
                break;
            };
            if self.pauses_at(inputs, ticket) {
                self.is_idle = true;
                break;
            }
            *looks -= 1;
            if let Some((_, tries)) = &mut self.unfinished {
                *tries += 1;
            }
            if let Some(decision) = self.try_demand(inputs, ticket, looks) {
                return Some(decision);
            }
        }
        None
    }

    /// Restarts the pass after a change, unless restarts have kept it from its end for too long.
    fn take_in_change(&mut self, state: &State, now: LogicalTime) {
        if self.change == Change::Nothing {
            return;
        }
        self.backlog.note_growth();
        self.preemptions.note_change();
        let since = match self.unfinished {
            Some((since, tries)) if tries < self.backlog.len() => since,
            _ => now,
        };
        if now > since.after(RESTARTING_MAX_MS) && !self.preemptions.has_claims() {
            return;
        }
        self.unfinished = Some((since, 0));
        if std::mem::take(&mut self.change) == Change::Fleet {
            self.backlog.wake_infeasible(state);
        }
        self.reservations.clear();
        self.backlog.wake_blocked(state);
    }

    fn next_to_try(&mut self, state: &State) -> Option<Ticket> {
        if self.backlog.tree.is_empty() {
            return None;
        }
        if let Some(claim) = self.preemptions.claimants().find_map(|job| self.backlog.first_ready_of(job)) {
            return Some(claim);
        }
        if !self.preemptions.is_sweeping() && !self.backlog.may_fit(state) {
            return self.finals.first().copied();
        }
        let backfills = self.reservations.iter().any(|reservation| reservation.start.is_some());
        Some(self.backlog.tree.first(state, backfills)?.arrival.1)
    }

    pub(super) fn placer<'a>(
        &'a self,
        inputs: Inputs<'a>,
        quota: &'a Queue,
        reserved: &'a [&'a Reserved],
    ) -> Placer<'a> {
        let Inputs { state, blocklist, .. } = inputs;
        let capacity = state.indexes().capacity();
        Placer {
            state,
            registry: &self.registry,
            blocklist,
            waiting: Some(&self.backlog),
            capacity,
            quota,
            reserved,
            search_steps: STEPS_MAX,
        }
    }

    pub(super) fn reserved(&self, binding: &Binding) -> Vec<&Reserved> {
        binding.fleet.iter().map(|index| &self.reservations[*index].reserved).collect()
    }

    /// A reservation binds the demand behind its holder: lower priorities at once, others after the delay.
    /// Work that ends before its start is exempt, and so is demand within what its queue does not lend.
    pub(super) fn binding(
        &mut self,
        Inputs { state, now, .. }: Inputs<'_>,
        demand: &Demand,
        job: &Job,
    ) -> Binding {
        let mut binding = Binding::default();
        let delay_ms = state.settings().scheduling.reservation_delay_ms;
        let is_claimant = self.preemptions.claim_of(&demand.job).is_some();
        let keeper = keeper_of(state, demand, job);
        for (index, reservation) in self.reservations.iter().enumerate() {
            let Some(holder) =
                self.backlog.get(reservation.holder).filter(|holder| holder.arrival != demand.arrival)
            else {
                continue;
            };
            let is_due = now >= holder.since.after(delay_ms)
                || state.jobs().get(&holder.job).is_some_and(|holder| job.priority < holder.priority);
            let is_kept = keeper
                .zip(state.jobs().get(&holder.job))
                .is_some_and(|(keeper, holder)| !state.is_within_queue(&holder.queue, keeper));
            let backfills = reservation
                .start
                .zip(demand.duration_ms)
                .is_some_and(|(start, duration_ms)| now.after(duration_ms) <= start);
            let binds = if reservation.is_claim {
                holder.job != demand.job && !(is_claimant && matches!(reservation.scope, Scope::Quota(..)))
            } else {
                is_due && !is_claimant && !self.backlog.precedes(state, demand, reservation.holder)
            };
            match &reservation.scope {
                _ if !binds || backfills => {}
                _ if is_kept => binding.uses_kept = true,
                Scope::Fleet(..) => binding.fleet.push(index),
                Scope::Quota(queue, resource) => {
                    let competes = demand.parts(job, 1).iter().any(|part| part.may_need(resource));
                    if competes && queue.as_ref().is_none_or(|queue| state.is_within_queue(&job.queue, queue))
                    {
                        binding.quota = Some(reservation.holder);
                    }
                }
            }
        }
        binding
    }

    fn try_demand(&mut self, inputs: Inputs<'_>, ticket: Ticket, looks: &mut u32) -> Option<Decision> {
        let Inputs { state, now, .. } = inputs;
        let demand = self.backlog.get(ticket).expect("a listed demand waits");
        let job = state.jobs().get(&demand.job).expect("a listed job runs");
        if let Some(at) = self.restarts_at(state, demand, now) {
            self.wake_no_later_than(at);
            self.backlog.set_status(state, ticket, Status::Blocked);
            return None;
        }
        let binding = if self.reservations.is_empty() {
            Binding::default()
        } else {
            self.binding(inputs, &demand.clone(), job)
        };
        let demand = self.backlog.get(ticket).expect("it was just found");
        let decision = match &demand.kind {
            Kind::Request(request) if self.finals.contains(&ticket) => {
                let known = self
                    .last_refusal
                    .as_ref()
                    .filter(|(refused, _)| refused == request && self.reservations.is_empty());
                let answer = known.map_or_else(
                    || self.answer(inputs, request, job, &binding),
                    |(_, answer)| answer.clone(),
                );
                if answer.placements.is_empty() && known.is_none() && self.reservations.is_empty() {
                    self.last_refusal = Some((request.clone(), answer.clone()));
                }
                Some(Decision::Answer(ticket, answer))
            }
            _ if binding.quota.is_some() => None,
            _ => self.grant(inputs, demand, job, &binding),
        };
        match decision {
            Some(decision) => {
                self.note_grant(inputs, ticket, &decision);
                Some(decision)
            }
            None => self.set_aside(inputs, ticket, &binding, looks),
        }
    }

    /// All slots of a waiting request or a gang, or the next slots of a growing requirement.
    fn grant(&self, inputs: Inputs<'_>, demand: &Demand, job: &Job, binding: &Binding) -> Option<Decision> {
        let batch = match self.preemptions.claim_of(&demand.job) {
            _ if binding.uses_kept || !matches!(demand.kind, Kind::Growth(_)) => 1,
            Some(claimed) => claimed,
            None if self.backlog.tree.is_contested(self.backlog.tree.find(&job.queue)?) => 1,
            None => GROWTH_BATCH_MAX,
        };
        let parts = demand.parts(job, batch.min(GROWTH_BATCH_MAX));
        let advised = self.advising.advised(demand, job, &parts);
        let grant = |parts: &[Part<'_>]| self.grant_parts(inputs, (demand, job), parts, binding);
        advised.and_then(|advised| grant(&advised)).or_else(|| grant(&parts))
    }

    fn grant_parts(
        &self,
        inputs: Inputs<'_>,
        (demand, job): (&Demand, &Job),
        parts: &[Part<'_>],
        binding: &Binding,
    ) -> Option<Decision> {
        let (quota, reserved) = (inputs.state.quota_of(job)?, self.reserved(binding));
        let placer = self.placer(inputs, &quota, &reserved);
        let fulfil = |(name, placements): (&crate::domain::RequirementName, Vec<Placement>)| {
            Command::Fulfil(Fulfil {
                job: demand.job.clone(),
                version: job.requirements_version,
                requirement: name.clone(),
                placements,
            })
        };
        let commands = match &demand.kind {
            Kind::Request(request) => {
                let plan = placer.plan(*parts.first()?, AllocationMode::AllOrNothing, Explains::Nothing);
                return (plan.missing == 0)
                    .then(|| Decision::Answer(demand.arrival.1, request.decided(plan, None)));
            }
            Kind::Gang => {
                let names: Vec<_> = job
                    .requirements
                    .iter()
                    .filter(|(_, line)| line.below_minimum() > 0)
                    .map(|(name, _)| name)
                    .collect();
                placer
                    .place_all(parts)?
                    .into_iter()
                    .map(|(index, placements)| fulfil((names[index], placements)))
                    .collect()
            }
            Kind::Growth(name) => {
                let placements =
                    placer.plan(*parts.first()?, AllocationMode::BestEffort, Explains::Nothing).placements;
                vec![fulfil((name, Some(placements).filter(|placements| !placements.is_empty())?))]
            }
        };
        Some(Decision::Commands(demand.job.clone(), commands))
    }

    /// The plan of a request that does not wait any longer, and its shortfall in words.
    fn plan(
        &self,
        inputs: Inputs<'_>,
        request: &SlotRequest,
        job: &Job,
        binding: &Binding,
    ) -> (Plan, Option<String>) {
        let mut quota = inputs.state.quota_of(job).expect("a running job's queue exists");
        let is_held_back = binding.quota.is_some() && quota.phase == QueuePhase::Running;
        if is_held_back {
            quota.to_mut().phase = QueuePhase::Stopped;
        }
        let reserved = self.reserved(binding);
        let placer = self.placer(inputs, &quota, &reserved);
        let mut plan = placer.plan(request.part(job), request.mode, Explains::Refusals);
        if is_held_back {
            rename(&mut plan.reasons, RefusalReason::QueueStopped, RefusalReason::Reserved);
        }
        let shortfall =
            (plan.missing > 0).then(|| shortfall::describe(&placer, job, &request.part(job), &plan.reasons));
        // First, because a long text is cut at its end.
        let shortfall = shortfall.map(|text| {
            if plan.is_out_of_budget { shortfall::cut(format!("{OUT_OF_BUDGET}; {text}")) } else { text }
        });
        (plan, shortfall)
    }

    fn answer(&self, inputs: Inputs<'_>, request: &SlotRequest, job: &Job, binding: &Binding) -> Allocate {
        let (mut plan, mut shortfall) = self.plan(inputs, request, job, binding);
        if inputs.state.feature_level() < FeatureLevel::TWO {
            // A member of the first release could not read these.
            rename(&mut plan.reasons, RefusalReason::Reserved, RefusalReason::NotEnoughInAll);
            shortfall = None;
        }
        request
            .decided(plan, shortfall.filter(|_| request.mode == AllocationMode::AllOrNothing).map(Arc::from))
    }

    /// What a request without a wait would get now, and its shortfall in words. Nothing is granted.
    ///
    /// # Errors
    /// `UnknownJob`, or `InvalidCommand` for an unknown strategy.
    pub fn dry_run(
        &mut self,
        state: &State,
        blocklist: &Blocklist,
        now: LogicalTime,
        request: &SlotRequest,
    ) -> Result<(Plan, Option<String>), Rejection> {
        let job = state.jobs().get(&request.job).filter(|job| job.is_running());
        let job = job.ok_or_else(|| Rejection::UnknownJob(request.job.clone()))?;
        self.registry.requested(request.rules.strategy.as_ref(), state.settings())?;
        let inputs = Inputs { state, blocklist, now };
        let mut demand = Demand::of_request(request.clone(), state.revision().next(), now);
        demand.arrival.1 = Ticket(u64::MAX);
        let binding = self.binding(inputs, &demand, job);
        let (mut plan, shortfall) = self.plan(inputs, request, job, &binding);
        if let Some(quota) = state.quota_of(job).filter(|_| !plan.placements.is_empty()) {
            plan.scores = self.placer(inputs, &quota, &self.reserved(&binding)).scores(request.part(job));
        }
        Ok((plan, shortfall))
    }

    /// Counts a grant against its job's claim. A reservation that the grant cuts into is computed again.
    fn note_grant(&mut self, Inputs { state, now, .. }: Inputs<'_>, ticket: Ticket, decision: &Decision) {
        if self.reservations.is_empty() && !self.preemptions.has_claims() {
            return;
        }
        let placements: Vec<&Placement> = match decision {
            Decision::Answer(_, answer) => answer.placements.iter().collect(),
            Decision::Commands(_, commands) => {
                let fulfils = commands.iter().filter_map(|command| {
                    if let Command::Fulfil(fulfil) = command { Some(fulfil) } else { None }
                });
                fulfils.flat_map(|fulfil| &fulfil.placements).collect()
            }
            Decision::WouldPreempt(..) => Vec::new(),
        };
        let demand = self.backlog.get(ticket).expect("it was just tried");
        self.preemptions.note_grant(&demand.job, placements.len());
        let end = demand.duration_ms.map(|duration_ms| now.after(duration_ms));
        let is_outdated = |reservation: &mut super::Reservation| {
            let backfills = reservation.start.zip(end).is_some_and(|(start, end)| end <= start);
            !backfills
                && placements
                    .iter()
                    .any(|placement| reservation.reserved.contains_key(&placement.task_manager))
        };
        for outdated in self.reservations.extract_if(.., is_outdated) {
            self.backlog.set_status(state, outdated.holder, Status::Ready);
        }
    }
}

/// The lowest queue on the job's path that keeps enough from lending for the demand's next grant.
fn keeper_of<'a>(state: &'a State, demand: &Demand, job: &Job) -> Option<&'a QueueName> {
    let keeps_enough = |queue: &Queue| {
        let parts = demand.parts(job, 1);
        let is_needed = |resource: &_| parts.iter().any(|part| part.may_need(resource));
        let fits = |resource| {
            let cost = shortfall::least_cost(&parts, &resource).max(1);
            queue.used.amount(&resource).saturating_add(cost) <= queue.kept(&resource)
        };
        let mut needed =
            queue.policy.lending_limit.iter().map(|(resource, _)| resource).filter(is_needed).peekable();
        needed.peek().is_some() && needed.all(fits)
    };
    let mut lenders =
        state.queue_path(&job.queue).filter(|(_, queue)| !queue.policy.lending_limit.is_empty());
    lenders.find(|(_, queue)| keeps_enough(queue)).map(|(name, _)| name)
}

/// Counts the TaskManagers of one reason under another.
fn rename(reasons: &mut Vec<RefusalCount>, from: RefusalReason, to: RefusalReason) {
    let task_managers = reasons
        .extract_if(.., |count| count.reason == from || count.reason == to)
        .map(|count| count.task_managers)
        .sum();
    if task_managers > 0 {
        reasons.push(RefusalCount { reason: to, task_managers });
    }
}
