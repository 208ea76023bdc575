//! Which reservations bind a demand, and what they leave of its quota.

use std::borrow::Cow;

use super::claims::Basis;
use super::demand::{Demand, Ticket};
use super::preemption::victims_for;
use super::reservation::{Quota, Scope};
use super::{Inputs, Scheduler};
use crate::blocklist::Reserved;
use crate::shortfall;
use slotkeeper_state::quota::LimitKind;
use slotkeeper_state::{Job, Queue, QueueName, Resource, State};

/// The reservations that bind one demand.
#[derive(Debug, Clone, Default)]
pub(super) struct Binding {
    /// Indexes of the reservations of TaskManagers and slots.
    pub(super) fleet: Vec<usize>,
    /// The holder of a reservation of its queue's quota.
    pub(super) quota: Option<Ticket>,
    /// Whether it passes a reservation, with what its queue does not lend.
    pub(super) uses_kept: bool,
    /// Whether its victims or its own slot have freed quota for it.
    has_own_quota: bool,
}

impl Scheduler {
    pub(super) fn reserved(&self, binding: &Binding) -> Vec<&Reserved> {
        binding.fleet.iter().map(|index| &self.reservations[*index].plan.reserved).collect()
    }

    /// A reservation binds the demand behind its holder: lower priorities at once, others after the delay.
    /// Work that ends before its start is exempt, and so is demand within what its queue does not lend.
    pub(super) fn binding(&mut self, inputs: Inputs<'_>, demand: &Demand, job: &Job) -> Binding {
        let Inputs { state, now, .. } = inputs;
        let is_claimant = self.claim_of(demand.ticket()).is_some_and(|claim| claim.basis != Basis::Workers);
        // Until its victims have ended, the free quota may be that of another claim.
        let has_own_quota = is_claimant && victims_for(state, &demand.job).next().is_none();
        let mut binding = Binding { has_own_quota, ..Binding::default() };
        let keeper = keeper_of(state, demand, job);
        let place = self.backlog.place(state, demand);
        let mut own_slots = None;
        let is_passable = |queue| keeper.is_some_and(|keeper| !state.is_within_queue(queue, keeper));
        for (index, reservation) in self.reservations.iter().enumerate() {
            let is_slots = matches!(reservation.scope, Scope::Slots(_));
            if reservation.holder == demand.ticket() {
                own_slots = is_slots.then_some(&reservation.plan.reserved);
                continue;
            }
            if matches!(&reservation.scope, Scope::Quota(quota) if !quota.covers(state, job)) {
                continue;
            }
            let binds = if is_slots && (own_slots.is_some() || reservation.is_claim) {
                // On a TaskManager that both use, the newer reservation counts the older one's slots as
                // taken.
                reservation.is_claim
                    && own_slots
                        .is_none_or(|own| !own.keys().any(|id| reservation.plan.reserved.contains_key(id)))
            } else if is_claimant {
                false
            } else {
                let Some(holder) = self.backlog.get(reservation.holder) else { continue };
                let (Some(own), Some(ahead)) = (&place, self.backlog.place(state, holder)) else { continue };
                reservation.is_due(state, now, own.1.priority > ahead.1.priority)
                    && !self.backlog.tree.precedes(state, (own.0, &own.1), (ahead.0, &ahead.1))
            };
            match &reservation.scope {
                _ if !binds || reservation.lets_backfill(state, &demand.job, demand.lifetime, now) => {}
                _ if !is_slots && is_passable(&reservation.queue) => binding.uses_kept = true,
                Scope::Fleet(_) | Scope::Slots(_) => binding.fleet.push(index),
                Scope::Quota(Quota { resource, .. }) => {
                    let parts = demand.parts(state, job, 1);
                    let competes = parts.iter().any(|part| part.may_need(resource));
                    // The cost of a default slot, or of a whole TaskManager, is not known beforehand.
                    let fits_beside = !parts.iter().any(|part| part.profile.is_none() || part.is_exclusive())
                        && shortfall::least_cost(&parts, resource) <= reservation.plan.spare_quota;
                    if competes && !fits_beside {
                        binding.quota = Some(reservation.holder);
                    }
                }
            }
        }
        // A queue takes reserved slots for what it does not lend only if it finds no other room.
        let yields = |index: &usize| is_passable(&self.reservations[*index].queue);
        let has_other_room = || {
            let quota = self.quota(state, job, &binding);
            self.placer(inputs, &quota, &self.reserved(&binding)).fits(&demand.parts(state, job, 1))
        };
        if binding.fleet.iter().any(yields) && !has_other_room() {
            binding.fleet.retain(|index| !yields(index));
            binding.uses_kept = true;
        }
        binding
    }

    /// The limits of the job's queues, less the reserved slots that count against them.
    pub(super) fn quota<'a>(&self, state: &'a State, job: &Job, binding: &Binding) -> Cow<'a, Queue> {
        let mut quota = state.quota_of(job).expect("a running job's queue exists");
        let reserved = || {
            binding.fleet.iter().map(|index| &self.reservations[*index]).filter_map(|known| {
                if let Scope::Slots(cost) = &known.scope { Some((known, cost)) } else { None }
            })
        };
        if binding.has_own_quota || reserved().next().is_none() {
            return quota;
        }
        let leaf = &state.queues()[&job.queue];
        let mut lower = |resource: &Resource, left: u64| {
            let limit = leaf.used.amount(resource).saturating_add(left);
            if quota.maximum.get(resource).is_none_or(|known| limit < known) {
                quota.to_mut().maximum.set(resource, limit);
            }
        };
        let owner_of = |holder| state.limited_owner(state.jobs().get(&self.backlog.get(holder)?.job)?);
        for limit in state.headrooms(job) {
            let is_lending = limit.kind == LimitKind::Lending;
            let resource = &limit.resource;
            let within = reserved()
                .filter(|(known, _)| is_lending || state.is_within_queue(&known.queue, limit.queue))
                .filter(|(known, _)| limit.owner.is_none() || limit.owner == owner_of(known.holder));
            let left = within.map(|(_, cost)| cost.amount(resource)).fold(limit.left, u64::saturating_sub);
            let kept =
                if is_lending { leaf.kept(resource).saturating_sub(leaf.used.amount(resource)) } else { 0 };
            lower(resource, left.max(kept));
        }
        let starts = |holder| {
            let other = self.backlog.get(holder).and_then(|demand| state.jobs().get(&demand.job));
            other.is_some_and(|other| other.usage.slots == 0 && other.epoch != job.epoch)
        };
        for (name, queue) in state.queue_path(&job.queue).filter(|_| job.usage.slots == 0) {
            let starting = reserved()
                .filter(|(known, _)| state.is_within_queue(&known.queue, name) && starts(known.holder));
            if queue
                .policy
                .running_jobs_max
                .is_some_and(|max| state.queue_load(name).running_jobs + starting.count() as u64 >= max)
            {
                lower(&Resource::Slots, 0);
            }
        }
        quota
    }
}

/// The lowest queue on the job's path that keeps enough from lending for the demand's next grant.
fn keeper_of<'a>(state: &'a State, demand: &Demand, job: &Job) -> Option<&'a QueueName> {
    let keeps_enough = |queue: &Queue| {
        let parts = demand.parts(state, job, 1);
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
