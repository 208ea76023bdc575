//! Demand that did not fit: it is infeasible, or it waits and may reserve.
//!
//! A reservation without a known start lasts for `reservation_timeout`, and then pauses for as long. Each
//! further one lasts twice as long as the last, so that large demand succeeds in the end.

use super::demand::{Demand, Kind, Status, Ticket};
use super::pass::{Binding, Inputs};
use super::reservation::{self, Reservation, Scope};
use super::{Decision, Scheduler};
use crate::domain::capacity::{Capacity, EquivalenceClass};
use crate::domain::quota::LimitKind;
use crate::domain::{
    Job, LogicalTime, Queue, QueueName, QueuePhase, Resource, State, TaskManager, TaskManagerId,
};
use crate::scheduler::avoidance::Reserved;
use crate::scheduler::gang::Placer;
use crate::scheduler::need::Part;
use crate::scheduler::shortfall::{least_cost, tightest_limit};

/// Reservations at a time, beside claims.
const RESERVATIONS_MAX: usize = 16;
/// The longest reservation is 2 to this power times the timeout.
const DOUBLINGS_MAX: u32 = 10;

pub(super) fn insert_empty(fleet: &mut Capacity, id: &TaskManagerId, task_manager: &TaskManager) {
    fleet.insert(id, task_manager);
    fleet.assume(id, EquivalenceClass::emptied);
}

impl Scheduler {
    /// The most that the job's queue can ever get, as the quota of a queue that holds nothing.
    pub(super) fn empty_quota(&self, state: &State, job: &Job) -> Queue {
        let (tree, mut quota) = (&self.backlog.tree, Queue::default());
        let mut limit = |top, resource: Resource, room| {
            let left = tree.left_by_lenders(&job.queue, top, &resource, room);
            quota.maximum.set(&resource, quota.maximum.get(&resource).map_or(left, |known| known.min(left)));
        };
        for (name, queue) in state.queue_path(&job.queue) {
            queue.ceilings().for_each(|(_, resource, ceiling)| limit(Some(name), resource, ceiling));
        }
        for resource in tree.kept_resources() {
            let offered =
                u64::try_from(state.indexes().capacity().offered().get(&resource)).unwrap_or(u64::MAX);
            if tree.left_by_lenders(&job.queue, None, &resource, offered) < offered {
                limit(None, resource, offered);
            }
        }
        if state.queue_path(&job.queue).any(|(_, queue)| queue.phase == QueuePhase::Stopped) {
            quota.phase = QueuePhase::Stopped;
        }
        quota
    }

    /// For demand that a lending limit blocks: the ancestor whose ceiling may be too tight, or else the whole
    /// fleet.
    fn lending_scope(&self, state: &State, job: &Job, parts: &[Part<'_>], resource: Resource) -> Scope {
        let is_tight = |(name, queue): &(&QueueName, &Queue)| {
            queue.ceilings().filter(|(_, limited, _)| *limited == resource).any(|(.., ceiling)| {
                let room = ceiling.saturating_sub(queue.used.amount(&resource));
                self.backlog.tree.left_by_lenders(&job.queue, Some(name), &resource, room)
                    < least_cost(parts, &resource)
            })
        };
        let ancestor = state.queue_path(&job.queue).find(is_tight).map(|(name, _)| name.clone());
        Scope::Quota(ancestor, resource)
    }

    pub(super) fn build_empty_fleet(&mut self, state: &State) {
        self.empty_fleet.get_or_insert_with(|| {
            let mut fleet = Capacity::default();
            state
                .task_managers()
                .iter()
                .for_each(|(id, task_manager)| insert_empty(&mut fleet, id, task_manager));
            fleet
        });
    }

    /// Whether the demand may fit if no other job held anything. Needs the empty fleet.
    pub(super) fn is_feasible(&self, inputs: Inputs<'_>, demand: &Demand, job: &Job) -> bool {
        let quota = self.empty_quota(inputs.state, job);
        let capacity = self.empty_fleet.as_ref().expect("the caller has built it");
        Placer { capacity, ..self.placer(inputs, &quota, &[]) }.verdict(&demand.whole_parts(job))
            != Some(false)
    }

    /// Takes demand that did not fit out of the pass. It may revoke slots or reserve.
    pub(super) fn set_aside(
        &mut self,
        inputs: Inputs<'_>,
        ticket: Ticket,
        binding: &Binding,
        looks: &mut u32,
    ) -> Option<Decision> {
        let state = inputs.state;
        self.build_empty_fleet(state);
        let demand = self.backlog.get(ticket).expect("it was just tried");
        let job = state.jobs().get(&demand.job).expect("a listed job runs");
        if !demand.progress.is_feasible && !self.is_feasible(inputs, demand, job) {
            self.backlog.set_status(state, ticket, Status::Infeasible);
            return None;
        }
        let is_new = !std::mem::replace(&mut self.backlog.progress(ticket).is_feasible, true);
        let decision = self.revoke_for(inputs, ticket, looks);
        if !matches!(decision, Some(Decision::Commands(..))) && binding.quota.is_none() {
            self.reserve_for(inputs, ticket, binding, is_new);
        }
        self.backlog.set_status(state, ticket, Status::Blocked);
        decision
    }

    fn reserve_for(&mut self, inputs: Inputs<'_>, ticket: Ticket, binding: &Binding, is_new: bool) {
        let Inputs { state, now, .. } = inputs;
        let demand = self.backlog.get(ticket).expect("it was just tried").clone();
        let job = state.jobs().get(&demand.job).expect("a listed job runs");
        let claim = self
            .preemptions
            .claim_of(&demand.job)
            .filter(|_| super::preemption::victims_for(state, &demand.job).next().is_some());
        if claim.is_none() && now < demand.progress.paused_until {
            return self.wake_no_later_than(demand.progress.paused_until);
        }
        let parts = demand.parts(job, claim.unwrap_or(1));
        let quota = match tightest_limit(state, job, &parts) {
            None => None,
            Some(limit) => Some(match limit.kind {
                LimitKind::Maximum | LimitKind::Borrowing => {
                    Scope::Quota(Some(limit.queue.clone()), limit.resource)
                }
                LimitKind::Lending => self.lending_scope(state, job, &parts, limit.resource),
                LimitKind::RunningJobs => return,
            }),
        };
        let scope = match quota {
            // A claim holds both quota and fleet, or its victims' jobs would take the rest of the quota.
            Some(scope) if claim.is_some() => {
                self.reservations.push(Reservation {
                    holder: ticket,
                    scope,
                    is_claim: true,
                    start: None,
                    reserved: Reserved::new(),
                });
                Scope::of(&parts)
            }
            quota => quota.unwrap_or_else(|| Scope::of(&parts)),
        };
        let rival = self
            .reservations
            .iter()
            .find(|known| known.scope == scope && !known.is_claim)
            .map(|known| known.holder);
        match rival {
            _ if claim.is_some() => {}
            // Only new demand restarts the pass for this. Ranks shift as demand is set aside, so it could
            // recur without end.
            Some(rival) if is_new && self.backlog.precedes(state, &demand, rival) => {
                return self.drop_reservation(rival);
            }
            Some(_) => return,
            None if self.reservations.len() >= RESERVATIONS_MAX => return,
            None => {}
        }
        let (reserved, start) = if let Scope::Fleet(..) = scope {
            let (no_quota, earlier) = (Queue::default(), self.reserved(binding));
            let placer = Placer { search_steps: 0, ..self.placer(inputs, &no_quota, &earlier) };
            // Default slots can exceed a quota that `tightest_limit` takes to hold.
            if !matches!(demand.kind, Kind::Growth(_) if parts[0].slots > 1) && placer.fits(&parts) {
                return;
            }
            let (mut reserved, start) = reservation::reserve(&placer, &parts);
            reserved.retain(|id, _| self.reservations.iter().all(|other| !other.reserved.contains_key(id)));
            (reserved, start)
        } else {
            (Reserved::new(), None)
        };
        if start.is_some() || claim.is_some() || self.is_within_timeout(state, ticket, now) {
            self.reservations.push(Reservation {
                holder: ticket,
                scope,
                is_claim: claim.is_some(),
                start,
                reserved,
            });
        }
    }

    /// Starts or checks the timer of a reservation without a known start.
    fn is_within_timeout(&mut self, state: &State, ticket: Ticket, now: LogicalTime) -> bool {
        let timeout_ms = state.settings().scheduling.reservation_timeout_ms;
        let progress = self.backlog.progress(ticket);
        let until = progress
            .reserved_since
            .get_or_insert(now)
            .after(timeout_ms << progress.timeouts.min(DOUBLINGS_MAX));
        if now >= until {
            progress.reserved_since = None;
            progress.timeouts = progress.timeouts.saturating_add(1);
            progress.paused_until = now.after(timeout_ms);
        }
        self.wake_no_later_than(if now < until { until } else { now.after(timeout_ms) });
        now < until
    }
}
