//! Claims: room that a demand keeps against all other demand, wherever that is in the order.
//!
//! A claim reserves exact slots and their quota. An older claim binds a newer one. A new leader derives the
//! claims from the state.

use std::borrow::Cow;
use std::sync::Arc;

use super::binding::Binding;
use super::demand::{Demand, Status, Ticket};
use super::preemption::victims_for;
use super::reservation::{Plan, Reservation, Scope, reserve_slots};
use super::{Inputs, Scheduler};
use crate::blocklist::{Reserved, spare_of};
use crate::exact::Placed;
use crate::filter::Part;
use crate::placer::{Placer, hosts};
use crate::supply::Supply;
use slotkeeper_state::pool::WorkerPhase;
use slotkeeper_state::{Forecast, Job, LogicalTime, Placement, Queue, State, TaskManagerId};

/// Claims on own slots, and on workers, at a time. Each adds to the cost of every try.
const OWN_CLAIMS_MAX: usize = 512;
const WORKER_CLAIMS_MAX: usize = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Basis {
    /// Slots have notice in its favour. A restored claim has yet to learn how many slots they make room for.
    Victims { is_restored: bool },
    /// It replaces a slot of its own that has crashed or moves.
    OwnSlot,
    /// Workers are starting for it.
    Workers,
}

#[derive(Debug, Clone)]
pub(super) struct Claim {
    pub(super) ticket: Ticket,
    pub(super) basis: Basis,
    pub(super) slots: u32,
    /// The TaskManagers on which the room is.
    pub(super) near: Vec<TaskManagerId>,
    /// For each part, the TaskManager of each slot that it last reserved.
    reserved_on: Vec<Vec<TaskManagerId>>,
}

impl Claim {
    pub(super) fn new(ticket: Ticket, basis: Basis, slots: u32, near: Vec<TaskManagerId>) -> Self {
        Self { ticket, basis, slots, near, reserved_on: Vec::new() }
    }

    pub(super) fn has_victims(&self) -> bool {
        matches!(self.basis, Basis::Victims { .. })
    }

    pub(super) fn parts<'a>(&'a self, state: &'a State, demand: &'a Demand, job: &'a Job) -> Vec<Part<'a>> {
        demand
            .parts(state, job, self.slots)
            .into_iter()
            .map(|part| Part { near: &self.near, ..part })
            .collect()
    }

    /// The slots that it last reserved, if they are still enough and free. Elsewhere it could take the room
    /// that has just been freed for a newer claim.
    fn place_as_before<'a>(&'a self, placer: &Placer<'a>, parts: &[Part<'a>]) -> Option<Placed> {
        if !parts.iter().map(|part| part.slots as usize).eq(self.reserved_on.iter().map(Vec::len)) {
            return None;
        }
        let advised = parts.iter().zip(&self.reserved_on).map(|(part, advice)| Part { advice, ..*part });
        placer.place_all(&advised.collect::<Vec<_>>())
    }

    fn note_reserved(&mut self, mut placed: Placed) {
        placed.sort_by_key(|(index, _)| *index);
        let hosts = |(_, placements): (_, Vec<Placement>)| {
            placements.into_iter().map(|placement| placement.task_manager).collect()
        };
        self.reserved_on = placed.into_iter().map(hosts).collect();
    }
}

/// The workers that pools have requested, and that have not registered yet.
#[derive(Debug, Clone)]
pub(super) struct StartingWorkers {
    /// See [`last_order`]. Demand that began later cannot have caused any of them.
    pub(super) last_order: Option<LogicalTime>,
    /// The present state with all of them. Built at the first need after a change.
    pub(super) forecast: Option<Arc<Forecast>>,
}

/// When the newest starting worker was requested. Pools that have failed may never deliver, and do not count.
pub(super) fn last_order(state: &State) -> Option<LogicalTime> {
    let pools = state.pools();
    let starting = pools.workers().values().filter(|worker| worker.phase < WorkerPhase::Running);
    starting
        .filter(|worker| pools.all().get(&worker.pool).is_some_and(|pool| pool.failures == 0))
        .map(|worker| worker.requested_at)
        .max()
}

impl Scheduler {
    pub(super) fn claim_of(&self, ticket: Ticket) -> Option<&Claim> {
        self.claims.iter().find(|claim| claim.ticket == ticket)
    }

    /// Replaces the claim of a demand.
    pub(super) fn add_claim(&mut self, state: &State, claim: Claim) {
        self.end_claim(state, claim.ticket);
        self.claims.push(claim);
    }

    pub(super) fn end_claim(&mut self, state: &State, ticket: Ticket) {
        self.claims.retain(|claim| claim.ticket != ticket);
        self.release(state, ticket);
    }

    /// Adds a slot of its own to the claim of a demand.
    pub(super) fn claim_own_slot(&mut self, state: &State, ticket: Ticket, near: Option<&TaskManagerId>) {
        if let Some(claim) =
            self.claims.iter_mut().find(|claim| claim.ticket == ticket && claim.basis != Basis::Workers)
        {
            claim.slots += 1;
            claim.near.extend(near.cloned());
            self.reconsider(state, ticket);
        } else if self.claims.len() < OWN_CLAIMS_MAX {
            self.add_claim(state, Claim::new(ticket, Basis::OwnSlot, 1, near.into_iter().cloned().collect()));
        }
    }

    /// Lets the gangs that may have ordered the starting workers reserve them before other demand is tried.
    pub(super) fn restore_worker_claims(&mut self) {
        let gangs = self.backlog.iter().filter(|demand| {
            !demand.is_elastic()
                && demand.slots > 1
                && Some(demand.since) <= self.starting.last_order
                && self.claim_of(demand.ticket()).is_none()
        });
        let claim = |demand: &Demand| Claim::new(demand.ticket(), Basis::Workers, 1, Vec::new());
        let restored: Vec<_> = gangs.take(WORKER_CLAIMS_MAX).map(claim).collect();
        self.claims.extend(restored);
    }

    /// The oldest claim that goes before the order. Those on workers come last, and only to take or reserve
    /// them.
    pub(super) fn ready_claim(&self) -> Option<Ticket> {
        let goes_first = |claim: &&Claim| {
            self.backlog.get(claim.ticket).is_some_and(|demand| demand.status == Status::Ready)
                && (claim.basis != Basis::Workers || !self.has_reservation(claim.ticket))
        };
        self.claims
            .iter()
            .filter(goes_first)
            .min_by_key(|claim| claim.basis == Basis::Workers)
            .map(|claim| claim.ticket)
    }

    pub(super) fn claimed_room(&self) -> Vec<&Reserved> {
        self.reservations.iter().filter(|known| known.is_claim).map(|known| &known.plan.reserved).collect()
    }

    pub(super) fn has_reservation(&self, ticket: Ticket) -> bool {
        self.reservations.iter().any(|known| known.holder == ticket)
    }

    /// Reserves the slots that a demand gets once its victims have ended, or once it may start. False if it
    /// would get none.
    pub(super) fn reserve_own_slots(
        &mut self,
        inputs: Inputs<'_>,
        demand: &Demand,
        job: &Job,
        binding: &Binding,
    ) -> bool {
        let state = inputs.state;
        let claim = self.claim_of(demand.ticket());
        let parts =
            claim.map_or_else(|| demand.parts(state, job, 1), |claim| claim.parts(state, demand, job));
        let mut capacity = Cow::Borrowed(state.indexes().capacity());
        let mut earlier = self.reserved(binding);
        let mut vacated = Reserved::new();
        let mut has_victims = false;
        // Plan as if the victims had ended, both in the capacity and in what earlier reservations leave.
        let victims = victims_for(state, &demand.job).filter(|_| claim.is_some_and(Claim::has_victims));
        for victim in victims.filter_map(|id| state.allocations().get(&id)) {
            let id = &victim.task_manager;
            capacity.to_mut().assume(id, |shape| shape.without(victim));
            if let Some(Some(spare)) = vacated.get(id).or_else(|| spare_of(&earlier, id)) {
                vacated.insert(id.clone(), Some(spare.without(victim)));
            }
            has_victims = true;
        }
        earlier.push(&vacated);
        // Victims still count against the quota until they end.
        let quota = if has_victims { Cow::Owned(Queue::default()) } else { self.quota(state, job, binding) };
        let placer = Placer { capacity: &capacity, ..self.placer(inputs, &quota, &earlier) };
        let placed = claim
            .filter(|claim| claim.basis == Basis::OwnSlot)
            .and_then(|claim| claim.place_as_before(&placer, &parts))
            .or_else(|| placer.place(&parts, demand.is_elastic()));
        let (reserved, cost) = match (&placed, claim) {
            (Some(placed), _) => reserve_slots(&placer, &parts, placed),
            // It also needs what the victims of other jobs leave.
            (None, Some(claim)) if has_victims => {
                (claim.near.iter().map(|id| (id.clone(), None)).collect(), super::demand::least_usage(&parts))
            }
            (None, _) => return false,
        };
        let claim = self.claims.iter_mut().find(|claim| claim.ticket == demand.ticket());
        let is_claim = claim.is_some();
        if let Some((claim, placed)) = claim.zip(placed) {
            claim.note_reserved(placed);
        }
        self.reservations.push(Reservation {
            holder: demand.ticket(),
            is_claim,
            scope: Scope::Slots(cost),
            queue: job.queue.clone(),
            since: demand.since,
            plan: Plan { reserved, ..Plan::default() },
        });
        true
    }

    /// Claims the slots that a demand gets when the starting workers have come, if they may have been ordered
    /// for it.
    pub(super) fn claim_workers(
        &mut self,
        inputs: Inputs<'_>,
        demand: &Demand,
        job: &Job,
        binding: &Binding,
    ) -> Option<()> {
        let Inputs { state, now, .. } = inputs;
        let ticket = demand.ticket();
        let others =
            self.claims.iter().filter(|claim| claim.basis == Basis::Workers && claim.ticket != ticket);
        let may_have_ordered = Some(demand.since) <= self.starting.last_order;
        if !may_have_ordered || binding.quota.is_some() || others.count() >= WORKER_CLAIMS_MAX {
            return None;
        }
        if self.starting.forecast.is_none() {
            let mut future = Forecast::of(state);
            for supply in Supply::all(state, now, &self.wanted_launchers(state)) {
                if !supply.starting.is_empty() && supply.pool.failures == 0 {
                    supply.resize(future.capacity_mut(), 0, supply.count);
                }
            }
            self.starting.forecast = Some(future.into());
        }
        let future = self.starting.forecast.as_deref()?;
        let parts = self
            .claim_of(ticket)
            .map_or_else(|| demand.parts(state, job, 1), |claim| claim.parts(state, demand, job));
        let quota = self.quota(future, job, binding);
        let earlier = self.reserved(binding);
        let placer = Placer { packs: true, ..self.placer(inputs, &quota, &earlier).on(future) };
        let placed = placer.place_all(&parts)?;
        // With a lending limit, the workers may only add what other queues keep.
        hosts(&placed).find(|id| state.has_lenders() || !state.task_managers().contains_key(id))?;
        let (reserved, cost) = reserve_slots(&placer, &parts, &placed);
        let near = reserved.keys().cloned().collect();
        self.reconsider(state, ticket);
        match self.claims.iter_mut().find(|claim| claim.ticket == ticket) {
            Some(claim) => claim.near = near,
            None => self.claims.push(Claim::new(ticket, Basis::Workers, 1, near)),
        }
        self.reservations.push(Reservation {
            holder: ticket,
            is_claim: true,
            scope: Scope::Slots(cost),
            queue: job.queue.clone(),
            since: demand.since,
            plan: Plan { reserved, ..Plan::default() },
        });
        Some(())
    }
}
