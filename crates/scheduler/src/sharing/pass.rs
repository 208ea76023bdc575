//! The scheduling pass: takes the next demand in the order, and grants it, refuses it or sets it aside.

use std::sync::Arc;

use super::binding::Binding;
use super::demand::{Demand, Kind, Ticket, is_gang_revoked};
use super::reservation::{Reservation, Scope};
use super::retry::Blocking;
use super::spread::crowded_hosts;
use super::{Decision, Inputs, Scheduler};
use crate::blocklist::{Blocklist, Reserved};
use crate::exact::{OUT_OF_BUDGET, STEPS_MAX};
use crate::filter::{Part, PendingDemand, Waiting};
use crate::placer::Placer;
use crate::planner::Explains;
use crate::request::{Plan, SlotRequest};
use crate::shortfall;
use slotkeeper_state::{
    Allocate, AllocationMode, Command, Fulfil, Job, LogicalTime, Placement, Queue, QueuePhase, RefusalCount,
    RefusalReason, Rejection, State,
};

/// Slots of one grant to a growing requirement that has no competitor.
const GROWTH_BATCH_MAX: u32 = 1024;

impl Waiting for super::backlog::Backlog {
    fn workload(&self) -> &crate::workload::Workload {
        &self.workload
    }

    fn demands<'a>(&'a self, state: &'a State) -> Box<dyn Iterator<Item = PendingDemand<'a>> + 'a> {
        let parts = |demand: &'a Demand| {
            state.jobs().get(&demand.job).map(|job| demand.parts(state, job, u32::MAX)).unwrap_or_default()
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
        self.follow_decay(state);
        self.fire_timers(state, now);
        self.end_kept_reservations(state, now);
        self.follow_victim_answer(inputs);

        // An invalid request gets no placements. The state machine then gives the reason for the refusal.
        if let Some(ticket) = self.requests.invalid.first()
            && let Some(Demand { kind: Kind::Request(request), .. }) = self.backlog.get(*ticket)
        {
            return Some(Decision::Answer(*ticket, Plan::default().into_command(request, None)));
        }

        self.is_idle = false;
        if let Some(answer) = self.grant_before_sweep(inputs) {
            return Some(answer);
        }

        while *looks > 0 {
            if let Some(decision) = self.begin_sweep(inputs).or_else(|| self.next_move(inputs)) {
                return Some(decision);
            }
            self.take_in_changes(inputs);
            if let Some(answer) = self.answer_at_once(inputs) {
                return Some(answer);
            }

            if self.pull_next(inputs) {
                *looks -= u32::from(self.pulls.has_due());
                continue;
            }

            let Some(ticket) = self.next_to_try(inputs) else {
                if !self.end_pulls(state, looks) {
                    continue;
                }
                self.retries.unfinished = None;
                if self.ask_for_victims(inputs) || !self.retries.changes.is_empty() {
                    continue;
                }
                self.preemptions.end_pass();
                self.planning.end_pass();
                self.advising.end_pass(now);
                self.is_idle = true;
                break;
            };
            if self.pauses_at(inputs, ticket) {
                self.is_idle = true;
                break;
            }

            *looks -= 1;
            if let Some((_, tries)) = &mut self.retries.unfinished {
                *tries += 1;
            }
            if let Some(decision) = self.try_demand(inputs, ticket, looks) {
                return Some(decision);
            }
        }
        None
    }

    /// Removes the requests whose callers have not come back, and reconsiders the other demand that is due.
    fn fire_timers(&mut self, state: &State, now: LogicalTime) {
        while let Some(ticket) = self.timers.pop_due(now) {
            let absent_until = self.backlog.get(ticket).and_then(|demand| demand.absent_until);
            let is_abandoned = absent_until.is_some_and(|until| until <= now);
            if is_abandoned {
                self.remove_request(state, ticket);
            } else {
                self.reconsider(state, ticket);
                self.preemptions.note_change();
                if let Some(until) = self.backlog.get(ticket).and_then(|demand| demand.absent_until) {
                    self.timers.set(ticket, until);
                }
            }
        }
    }

    /// The demand to try next: a claim, or else the first in the fair order.
    fn next_to_try(&mut self, inputs: Inputs<'_>) -> Option<Ticket> {
        if self.backlog.tree.is_empty() {
            return None;
        }
        if let Some(claim) = self.ready_claim() {
            return Some(claim);
        }

        while !self.may_try_ready(inputs.state) {
            if !self.pull_past_ready(inputs) {
                return self.requests.finals.first().copied();
            }
        }

        match self.backlog.tree.first(inputs.state)? {
            (first, Some(shortest)) if first != shortest && self.is_backfilling(inputs.state, first) => {
                Some(shortest)
            }
            (first, _) => Some(first),
        }
    }

    /// Demand without room is still tried if it can revoke slots, claim a starting worker, or adopt a plan.
    pub(super) fn may_try_ready(&mut self, state: &State) -> bool {
        self.preemptions.is_sweeping()
            || self.starting.last_order.is_some()
            || self.planning.has_answers()
            || self.backlog.profiles.may_fit(state.indexes().capacity())
    }

    /// Whether the first demand in the order is behind a reservation, so that the shortest may go before it.
    fn is_backfilling(&self, state: &State, first: Ticket) -> bool {
        // Short work must not pass demand that is about to reserve.
        let mut scopes = self.retries.heads.values().cloned().map(Scope::Fleet);
        if self.reservations.is_empty() || scopes.any(|scope| self.holder_of(&scope).is_none()) {
            return false;
        }

        let demand = self.backlog.get(first);
        let scope = demand.and_then(|demand| self.scope_of(state, demand, state.jobs().get(&demand.job)?));
        self.reservations
            .iter()
            .any(|known| Some(&known.scope) == scope.as_ref() && known.plan.start.is_some())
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
            packs: false,
        }
    }

    /// Grants or answers one demand. Otherwise sets it aside, which may revoke slots for it.
    fn try_demand(&mut self, inputs: Inputs<'_>, ticket: Ticket, looks: &mut u32) -> Option<Decision> {
        let Inputs { state, now, .. } = inputs;
        let answered = self.take_answered_plan(state, ticket);
        let demand = self.backlog.get(ticket).expect("a listed demand waits");
        let job = state.jobs().get(&demand.job).expect("a listed job runs");

        // A member that started now would be left alone when the others end.
        let is_giving_way =
            demand.adds_gang_member(job) && is_gang_revoked(state, job) && self.claim_of(ticket).is_none();
        if is_giving_way {
            self.reconsider(state, ticket);
            self.block(inputs, ticket, Blocking { may_reserve: false, is_special: true });
            return None;
        }

        let is_delayed =
            demand.absent_until.is_some() || self.restarts.delayed_until(demand, job, now).is_some();
        let binding = if self.reservations.is_empty() {
            Binding::default()
        } else {
            self.binding(inputs, &demand.clone(), job)
        };

        let demand = self.backlog.get(ticket).expect("it was just found");
        let decision = match &demand.kind {
            // If a request cannot wait any longer, it gets an answer, even if that is a refusal.
            Kind::Request(request) if self.requests.finals.contains(&ticket) => {
                self.requests.free_indexes.update(state.indexes().capacity(), &request.rules.constraints);

                // Without reservations, an equal request gets the last refusal again, which saves a plan.
                let last_refusal = self.requests.last_refusal.as_ref();
                let known =
                    last_refusal.filter(|(refused, _)| refused == request && self.reservations.is_empty());
                let answer = match known {
                    Some((_, answer)) => answer.clone(),
                    None => self.answer(inputs, request, job, &binding),
                };

                if answer.placements.is_empty() {
                    self.requests.free_indexes.note_refusal(state, &request.rules.constraints);
                }
                if answer.placements.is_empty() && known.is_none() && self.reservations.is_empty() {
                    self.requests.last_refusal = Some((request.clone(), answer.clone()));
                }
                Some(Decision::Answer(ticket, answer))
            }
            _ if is_delayed || binding.quota.is_some() => None,
            _ => self.grant(inputs, demand, job, &binding),
        };

        match decision {
            Some(decision) => {
                self.note_decision(inputs, ticket, &decision);
                Some(decision)
            }
            None => self.set_aside(inputs, ticket, &binding, answered, looks),
        }
    }

    /// All slots of a waiting request or a gang, or the next slots of a growing requirement.
    fn grant(&self, inputs: Inputs<'_>, demand: &Demand, job: &Job, binding: &Binding) -> Option<Decision> {
        let state = inputs.state;
        let tree = &self.backlog.tree;
        let claim = self.claim_of(demand.ticket());
        let leaf = tree.find(&job.queue)?;
        let has_equals = tree.is_fair(leaf) && self.retries.classes.contains_key(&demand.ticket());

        // Each slot moves the demand back in the order: maybe behind a reservation that it passes now, or
        // behind the demand that this reservation blocks.
        let mut reservations = self.reservations.iter().enumerate();
        let passes_reservation = reservations
            .any(|(index, known)| known.holder != demand.ticket() && !binding.fleet.contains(&index));
        let is_contested = tree.is_contested(leaf) || self.pulls.has_due();
        let batch = match claim {
            _ if binding.uses_kept || !demand.is_elastic() => 1,
            Some(claim) => claim.slots,
            None if has_equals || passes_reservation || is_contested => 1,
            None => GROWTH_BATCH_MAX,
        };

        let targets = demand
            .requirements(job)
            .flat_map(|required| required.unreplaced())
            .filter_map(|moving| moving.to.as_ref());
        let near: Vec<_> = targets.chain(claim.into_iter().flat_map(|claim| &claim.near)).cloned().collect();
        let line = demand.requirements(job).next().filter(|_| demand.is_elastic());
        let service = line.filter(|line| line.service().is_some());
        let startable = if service.is_some() { 1 } else { line.map_or(1, |line| line.startable(inputs.now)) };
        let mut parts = demand.parts(state, job, batch.min(startable).min(GROWTH_BATCH_MAX));
        parts.iter_mut().for_each(|part| part.near = &near);

        let grant = |parts: &[Part<'_>], avoided: Option<&Reserved>| {
            self.grant_parts(inputs, (demand, job), parts, binding, avoided)
        };
        if let Some(line) = service.filter(|line| line.unreplaced().all(|moving| moving.to.is_none())) {
            let spread = crowded_hosts(state, line).find_map(|crowded| grant(&parts, Some(&crowded)));
            return spread.or_else(|| grant(&parts, None));
        }
        let advised = self.advising.advised(demand, job, &parts);
        advised.and_then(|advised| grant(&advised, None)).or_else(|| grant(&parts, None))
    }

    fn grant_parts(
        &self,
        inputs: Inputs<'_>,
        (demand, job): (&Demand, &Job),
        parts: &[Part<'_>],
        binding: &Binding,
        avoided: Option<&Reserved>,
    ) -> Option<Decision> {
        let quota = self.quota(inputs.state, job, binding);
        let mut reserved = self.reserved(binding);
        reserved.extend(avoided);
        let placer = self.placer(inputs, &quota, &reserved);
        let mut placed =
            placer.cheapest(parts, demand.is_elastic(), placer.place(parts, demand.is_elastic())?);

        if let Kind::Request(request) = &demand.kind {
            let plan = Plan { placements: placed.pop()?.1, ..Plan::default() };
            return Some(Decision::Answer(demand.ticket(), plan.into_command(request, None)));
        }

        let requirements: Vec<_> = demand.requirements(job).collect();
        let fulfil = |(index, placements): (usize, _)| {
            Command::Fulfil(Fulfil {
                job: demand.job.clone(),
                version: job.requirements_version,
                requirement: requirements[index].requirement.name.clone(),
                placements,
            })
        };
        Some(Decision::Commands(demand.job.clone(), placed.into_iter().map(fulfil).collect()))
    }

    /// The plan of a request that does not wait any longer, and its shortfall in words.
    fn plan(
        &self,
        inputs: Inputs<'_>,
        request: &SlotRequest,
        job: &Job,
        binding: &Binding,
    ) -> (Plan, Option<String>) {
        let state = inputs.state;
        let mut quota = self.quota(state, job, binding);

        // If a reservation holds the quota, plan as for a stopped queue, and correct the reason afterwards.
        let is_held_back = binding.quota.is_some() && quota.phase == QueuePhase::Running;
        if is_held_back {
            quota.to_mut().phase = QueuePhase::Stopped;
        }

        let reserved = self.reserved(binding);
        let placer = self.placer(inputs, &quota, &reserved);
        let part = Part::requested(request, state, job);
        let summary = self.requests.free_indexes.summary(&part);
        let part = Part { summary: summary.as_deref(), ..part };

        let mut plan = placer.plan(part, request.mode, Explains::Refusals);
        if plan.missing == 0 && !state.pools().workers().is_empty() {
            let is_elastic = false;
            plan.placements = placer.cheapest(&[part], is_elastic, vec![(0, plan.placements)]).remove(0).1;
        }
        if is_held_back {
            rename(&mut plan.reasons, RefusalReason::QueueStopped, RefusalReason::Reserved);
        }

        let shortfall = (plan.missing > 0).then(|| shortfall::describe(&placer, job, &part, &plan.reasons));
        // First, because a long text is cut at its end.
        let shortfall = shortfall.map(|text| {
            if plan.is_out_of_budget { shortfall::cut(format!("{OUT_OF_BUDGET}; {text}")) } else { text }
        });
        (plan, shortfall)
    }

    pub(super) fn answer(
        &self,
        inputs: Inputs<'_>,
        request: &SlotRequest,
        job: &Job,
        binding: &Binding,
    ) -> Allocate {
        let (plan, shortfall) = self.plan(inputs, request, job, binding);
        let shortfall = if request.mode == AllocationMode::AllOrNothing { shortfall } else { None };
        plan.into_command(request, shortfall.map(Arc::from))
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
        let job = state.jobs().get(&request.job).filter(|job| job.is_registered());
        let job = job.ok_or_else(|| Rejection::UnknownJob(request.job.clone()))?;
        self.registry.requested(request.rules.strategy.as_ref(), state.settings())?;
        let request = &mut request.clone();
        request.apply_queue_limits(state)?;

        // The request is planned as if it had arrived last.
        let inputs = Inputs { state, blocklist, now };
        let mut demand = Demand::of_request(request.clone(), state.revision().next(), now);
        demand.arrival.1 = Ticket(u64::MAX);
        demand.estimate(state, &self.backlog.estimates);
        let binding = self.binding(inputs, &demand, job);

        let (mut plan, shortfall) = self.plan(inputs, request, job, &binding);
        if !plan.placements.is_empty()
            && let Some(quota) = state.quota_of(job)
        {
            plan.scores = self
                .placer(inputs, &quota, &self.reserved(&binding))
                .scores(Part::requested(request, state, job));
        }
        Ok((plan, shortfall))
    }

    /// Counts a grant against its claim. A reservation that the grant cuts into is computed again.
    pub(super) fn note_decision(
        &mut self,
        Inputs { state, now, .. }: Inputs<'_>,
        ticket: Ticket,
        decision: &Decision,
    ) {
        if self.backlog.waiting_count == 0 {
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
        if placements.is_empty() {
            if demand.is_continued {
                self.backlog.set_absent(ticket, Some(now.after(super::ABSENCE_MAX_MS)));
            }
            return;
        }

        if let Some(claim) = self.claims.iter_mut().find(|claim| claim.ticket == ticket) {
            let granted = u32::try_from(placements.len()).unwrap_or(u32::MAX);
            claim.slots = if demand.is_elastic() { claim.slots.saturating_sub(granted) } else { 0 };
            if claim.slots == 0 && claim.has_victims() {
                self.preemptions.note_served(&demand.job);
            }
            self.claims.retain(|claim| claim.slots > 0);
        }

        let is_outdated = |reservation: &&Reservation| {
            let is_touched = match &reservation.scope {
                Scope::Quota(quota) => {
                    reservation.plan.spare_quota > 0
                        && state.jobs().get(&demand.job).is_some_and(|job| quota.covers(state, job))
                }
                Scope::Fleet(_) | Scope::Slots(_) => placements
                    .iter()
                    .any(|placement| reservation.plan.reserved.contains_key(&placement.task_manager)),
            };
            is_touched && !reservation.lets_backfill(state, &demand.job, demand.lifetime, now)
        };

        let outdated: Vec<_> = self
            .reservations
            .iter()
            .filter(is_outdated)
            .map(|known| known.holder)
            .filter(|holder| *holder != ticket)
            .collect();
        outdated.into_iter().for_each(|holder| self.reconsider(state, holder));
        self.backlog.set_absent(ticket, None);
    }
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
