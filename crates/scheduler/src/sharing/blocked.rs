//! Demand that did not fit: it is infeasible, or it waits and may reserve.
//!
//! Demand that has no expected start reserves only for a while, because it would otherwise block services,
//! and the reservations of other demand, for ever.

use std::sync::Arc;

use super::binding::Binding;
use super::claims::Basis;
use super::demand::{Demand, Status, Ticket};
use super::estimates::{Certainty, ESTIMATE_MIN_MS};
use super::preemption::victims_for;
use super::reservation::{Plan, Quota, Reservation, Scope, Start};
use super::retry::Blocking;
use super::{Decision, Inputs, Scheduler};
use crate::blocklist::Reserved;
use crate::filter::Part;
use crate::placer::Placer;
use crate::shortfall::{least_cost, tightest_limit};
use crate::supply::Supply;
use slotkeeper_state::capacity::{Capacity, EquivalenceClass};
use slotkeeper_state::quota::LimitKind;
use slotkeeper_state::{Job, Queue, QueueName, QueuePhase, Resource, State, TaskManager, TaskManagerId};

/// Reservations at a time, beside claims, and beside those under an `owner_maximum`.
const RESERVATIONS_MAX: usize = 16;
const OWNER_RESERVATIONS_MAX: usize = 256;

/// The fleet with no slot taken. Demand that does not fit even there is infeasible, and reserves nothing.
#[derive(Debug, Clone, Default)]
pub(super) struct EmptyFleet {
    /// Built at the first need.
    pub(super) capacity: Option<Arc<Capacity>>,
    /// Grows whenever that capacity or the queues may have changed.
    pub(super) version: u64,
}

pub(super) fn insert_empty(fleet: &mut Capacity, id: &TaskManagerId, task_manager: &TaskManager) {
    fleet.insert(id, task_manager);
    fleet.assume(id, EquivalenceClass::emptied);
}

impl Scheduler {
    /// The most that the job's queue can ever get, as the quota of a queue that holds nothing.
    pub(super) fn empty_quota(&self, state: &State, job: &Job, fleet: &Capacity) -> Queue {
        let tree = &self.backlog.tree;
        let mut quota = Queue::default();
        let mut limit = |top, resource: Resource, room| {
            let left = tree.left_by_lenders(&job.queue, top, &resource, room);
            quota.maximum.set(&resource, quota.maximum.get(&resource).map_or(left, |known| known.min(left)));
        };
        for (name, queue) in state.queue_path(&job.queue) {
            queue.ceilings().for_each(|(_, resource, ceiling)| limit(Some(name), resource, ceiling));
        }
        for resource in tree.kept_resources() {
            // `free` leaves out TaskManagers that accept nothing, but counts only default slots.
            let all = if resource == Resource::Slots { fleet.offered() } else { fleet.free() };
            let offered = u64::try_from(all.get(&resource)).unwrap_or(u64::MAX);
            if tree.left_by_lenders(&job.queue, None, &resource, offered) < offered {
                limit(None, resource, offered);
            }
        }
        for (_, resource, ceiling) in state.owner_ceilings(job) {
            quota
                .maximum
                .set(&resource, quota.maximum.get(&resource).map_or(ceiling, |known| known.min(ceiling)));
        }
        if state.queue_path(&job.queue).any(|(_, queue)| queue.phase == QueuePhase::Stopped) {
            quota.phase = QueuePhase::Stopped;
        }
        quota
    }

    /// What a demand that does not fit would reserve.
    pub(super) fn scope_of(&self, state: &State, demand: &Demand, job: &Job) -> Option<Scope> {
        let parts = demand.parts(state, job, 1);
        let Some(limit) = tightest_limit(state, job, &parts) else {
            return Some(Scope::Fleet(demand.needs.as_ref()?.affinity.clone()));
        };

        let resource = limit.resource.clone();
        let queue = match limit.kind {
            LimitKind::RunningJobs => return None,
            LimitKind::Lending => self.tight_ancestor(state, job, &parts, &resource),
            LimitKind::Maximum | LimitKind::Borrowing => Some(limit.queue.clone()),
        };
        let is_lent = limit.kind == LimitKind::Lending;
        Some(Scope::Quota(Quota { queue, owner: limit.owner.cloned(), resource, is_lent }))
    }

    /// For demand that a lending limit blocks: the ancestor whose ceiling may be too tight.
    fn tight_ancestor(
        &self,
        state: &State,
        job: &Job,
        parts: &[Part<'_>],
        resource: &Resource,
    ) -> Option<QueueName> {
        let is_tight = |(name, queue): &(&QueueName, &Queue)| {
            queue.ceilings().filter(|(_, limited, _)| limited == resource).any(|(.., ceiling)| {
                let room = ceiling.saturating_sub(queue.used.amount(resource));
                self.backlog.tree.left_by_lenders(&job.queue, Some(name), resource, room)
                    < least_cost(parts, resource)
            })
        };
        state.queue_path(&job.queue).find(is_tight).map(|(name, _)| name.clone())
    }

    pub(super) fn build_empty_fleet(&mut self, state: &State) {
        self.empty_fleet.capacity.get_or_insert_with(|| {
            let mut fleet = Capacity::default();
            state
                .task_managers()
                .iter()
                .for_each(|(id, task_manager)| insert_empty(&mut fleet, id, task_manager));
            fleet.into()
        });
    }

    /// Whether the demand may fit if no other job held anything, and the pools were at their maximums. Needs
    /// the empty fleet.
    pub(super) fn is_feasible(&self, inputs: Inputs<'_>, demand: &Demand, job: &Job) -> bool {
        self.fits_empty_fleet(inputs, &demand.whole_parts(inputs.state, job), job)
    }

    pub(super) fn fits_empty_fleet(&self, inputs: Inputs<'_>, parts: &[Part<'_>], job: &Job) -> bool {
        let Inputs { state, now, .. } = inputs;
        let may_fit = |capacity: &Capacity| {
            let quota = self.empty_quota(state, job, capacity);
            Placer { capacity, ..self.placer(inputs, &quota, &[]) }.verdict(parts) != Some(false)
        };
        let fleet = self.empty_fleet.capacity.as_deref().expect("the caller has built it");
        let with_pools = || {
            let mut fleet = fleet.clone();
            for supply in Supply::for_parts(state, now, parts) {
                supply.resize(&mut fleet, 0, supply.useful(state, parts).min(supply.count));
            }
            fleet
        };
        may_fit(fleet) || (!state.pools().all().is_empty() && may_fit(&with_pools()))
    }

    /// Takes demand that did not fit, or may not start yet, out of the pass. It may revoke slots or reserve.
    pub(super) fn set_aside(
        &mut self,
        inputs: Inputs<'_>,
        ticket: Ticket,
        binding: &Binding,
        answered: Option<(Scope, Plan)>,
        looks: &mut u32,
    ) -> Option<Decision> {
        let Inputs { state, now, .. } = inputs;
        self.build_empty_fleet(state);
        let demand = self.backlog.get(ticket).expect("it was just tried").clone();
        let job = state.jobs().get(&demand.job).expect("a listed job runs");
        let restarts_at = self.restarts.delayed_until(&demand, job, now);
        // A gang with members on a draining TaskManager can restart another one, and yet be too large for the
        // rest.
        let is_restarting = restarts_at.is_some() && self.claim_of(ticket).is_some();
        let is_known_to_fit = demand.progress.feasible_in == Some(self.empty_fleet.version);
        if !is_restarting && !is_known_to_fit && !self.is_feasible(inputs, &demand, job) {
            if self.claim_of(ticket).is_some_and(|claim| claim.has_victims()) {
                self.preemptions.note_served(&demand.job);
            }
            self.end_claim(state, ticket);
            self.backlog.set_status(state, ticket, Status::Infeasible);
            restarts_at.or(demand.absent_until).into_iter().for_each(|until| self.timers.set(ticket, until));
            return None;
        }
        let is_new = !is_restarting
            && self.backlog.progress(ticket).feasible_in.replace(self.empty_fleet.version).is_none();

        let delay = restarts_at.or(demand.absent_until);
        delay.into_iter().for_each(|until| self.timers.set(ticket, until));
        let decision = if delay.is_none() { self.revoke_for(inputs, &demand, looks) } else { None };
        if matches!(decision, Some(Decision::Commands(..))) {
            return decision;
        }
        let held =
            self.reservations.iter().find(|known| known.holder == ticket).map(|known| known.scope.clone());
        let basis = self.claim_of(ticket).map(|claim| claim.basis);
        // After a regular exit, or in a crash loop, the room goes to other demand.
        let yields = restarts_at.is_some() && basis.is_none() && !demand.is_broken_gang();
        let is_due_to_start = match basis {
            Some(Basis::Victims { .. }) => {
                delay.is_some() || victims_for(state, &demand.job).next().is_some()
            }
            _ => delay.is_some() && binding.quota.is_none(),
        };
        let keeps_slots = matches!(held, Some(Scope::Slots(_)));
        let may_reserve_slots = is_due_to_start && held.is_none();
        let may_claim_workers = basis.is_none_or(|basis| basis == Basis::Workers);
        let has_slots = !yields
            && (keeps_slots
                || (may_reserve_slots && self.reserve_own_slots(inputs, &demand, job, binding))
                || (may_claim_workers && self.claim_workers(inputs, &demand, job, binding).is_some()));
        if basis.is_some() && !has_slots {
            // It is tried again in its ordinary place.
            self.end_claim(state, ticket);
            return decision;
        }
        let may_reserve = !has_slots
            && !yields
            && binding.quota.is_none()
            && held.map_or_else(
                || self.reserve_for(inputs, (&demand, job), binding, answered, is_new),
                |scope| matches!(scope, Scope::Fleet(_)),
            );
        self.block(inputs, ticket, Blocking { may_reserve, is_special: has_slots || delay.is_some() });
        decision
    }

    pub(super) fn holder_of(&self, scope: &Scope) -> Option<Ticket> {
        self.reservations.iter().find(|known| known.scope == *scope).map(|known| known.holder)
    }

    /// Reserves, unless other demand holds the same scope. Returns whether it reserves TaskManagers, or would
    /// if it came first.
    fn reserve_for(
        &mut self,
        inputs: Inputs<'_>,
        (demand, job): (&Demand, &Job),
        binding: &Binding,
        answered: Option<(Scope, Plan)>,
        is_new: bool,
    ) -> bool {
        let state = inputs.state;
        let Some(scope) = self.scope_of(state, demand, job) else { return false };
        let is_fleet = matches!(scope, Scope::Fleet(_));
        let rival = self.holder_of(&scope);
        let is_free = match rival {
            // Only new demand takes a reservation over. Ranks shift as demand is set aside, so it could recur
            // without end.
            Some(rival) => is_new && self.backlog.precedes(state, demand, rival),
            None => self.has_room_for(&scope),
        };
        if !is_free {
            return is_fleet;
        }

        // Default slots can exceed a quota that `tightest_limit` takes to hold.
        let fits_without_quota = || {
            let (no_quota, earlier) = (Queue::default(), self.reserved(binding));
            let placer = Placer { search_steps: 0, ..self.placer(inputs, &no_quota, &earlier) };
            placer.fits(&demand.parts(state, job, 1))
        };
        if is_fleet && fits_without_quota() {
            return false;
        }

        let mut plan = match answered {
            Some((planned, plan)) if planned == scope => plan,
            // The end of its provisional plan has woken it again, and nothing else has changed.
            _ if self.planning.is_beside(state) && self.retries.without_start.contains(&demand.ticket()) => {
                return false;
            }
            _ => self.plan_reservation(inputs, (demand, job), binding, &scope),
        };
        if plan.is_provisional {
            self.planning.ask_for(demand.ticket());
        } else if !self.schedule_review(inputs, demand, plan.start) {
            self.retries.without_start.insert(demand.ticket());
            return false;
        } else if is_of_owner(&scope) && plan.start.is_none() {
            // An owner who is at the limit has nothing left to withhold.
            return false;
        }

        rival.into_iter().for_each(|rival| self.reconsider(state, rival));
        self.yield_to_others(&mut plan.reserved);
        self.reservations.push(Reservation {
            holder: demand.ticket(),
            scope,
            queue: job.queue.clone(),
            is_claim: false,
            since: demand.since,
            plan,
        });
        is_fleet
    }

    /// The last reservation of a TaskManager counts, so a new one must not offer what others have withheld.
    fn yield_to_others(&self, reserved: &mut Reserved) {
        for other in &self.reservations {
            reserved.retain(|id, spare| {
                let Some(others) = other.plan.reserved.get(id) else { return true };
                *spare = spare.as_ref().zip(others.as_ref()).and_then(|(own, others)| own.minimum(others));
                !matches!(other.scope, Scope::Slots(_))
            });
        }
    }

    fn has_room_for(&self, scope: &Scope) -> bool {
        let is_alike = |known: &&Reservation| {
            !matches!(known.scope, Scope::Slots(_)) && is_of_owner(&known.scope) == is_of_owner(scope)
        };
        let max = if is_of_owner(scope) { OWNER_RESERVATIONS_MAX } else { RESERVATIONS_MAX };
        self.reservations.iter().filter(is_alike).count() < max
    }

    /// Sets the timer at which a reservation is computed again. False if the demand must not reserve.
    fn schedule_review(&mut self, inputs: Inputs<'_>, demand: &Demand, start: Option<Start>) -> bool {
        let Inputs { state, now, .. } = inputs;
        let review_at = match start {
            None | Some(Start::At(_, Certainty::Limit)) => return true,
            // The end of a late task keeps moving away, and the time to backfill must move with it.
            Some(Start::At(at, _)) => now.after((at.0.saturating_sub(now.0) / 2).max(ESTIMATE_MIN_MS)),
            // The services in the way count as staying once they have run for half of the demand's wait. If
            // they come and go, the demand therefore reserves for good in the end.
            Some(Start::Unknown(running_since)) => {
                let timeout_ms = state.settings().scheduling.reservation_timeout_ms;
                let waited_before_ms = running_since.0.saturating_sub(demand.since.0);
                running_since.max(demand.since).after(timeout_ms.max(waited_before_ms))
            }
        };

        if review_at > now {
            self.timers.set(demand.ticket(), review_at);
        }
        review_at > now
    }
}

fn is_of_owner(scope: &Scope) -> bool {
    matches!(scope, Scope::Quota(Quota { owner: Some(_), .. }))
}
