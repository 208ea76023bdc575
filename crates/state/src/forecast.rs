//! A copy of the state with assumed grants, ends and workers. The planner and the quota run on it unchanged.
//!
//! Only the capacity index and the accounts follow the assumptions. It is never applied to or stored.

use std::sync::Arc;

use crate::capacity::{Capacity, EquivalenceClass};
use crate::indexes::Indexes;
use crate::{Allocation, JobId, State, TaskManagerId, Usage};

#[derive(Debug)]
pub struct Forecast(State);

impl Clone for Forecast {
    fn clone(&self) -> Self {
        Self::of(self)
    }
}

impl std::ops::Deref for Forecast {
    type Target = State;

    fn deref(&self) -> &State {
        &self.0
    }
}

impl Forecast {
    pub fn of(state: &State) -> Self {
        let Indexes { capacity, queue_loads, lenders, revoked, has_queue_limits, .. } = &state.indexes;
        let indexes = Indexes {
            capacity: capacity.clone(),
            queue_loads: queue_loads.clone(),
            lenders: lenders.clone(),
            revoked: revoked.clone(),
            has_queue_limits: *has_queue_limits,
            ..Indexes::default()
        };
        Self(State { indexes, ..state.without_indexes().into_earlier() })
    }

    pub fn capacity_mut(&mut self) -> &mut Capacity {
        &mut self.0.indexes.capacity
    }

    /// Assumes that `job` gets slots which cost `cost`, and which leave the TaskManager as `after`.
    pub fn assume_grant(&mut self, job: &JobId, id: &TaskManagerId, after: EquivalenceClass, cost: &Usage) {
        self.capacity_mut().assume(id, |_| after);
        self.charge(job, 1, |used| used.checked_add(cost));
    }

    /// Undoes [`Self::assume_grant`].
    pub fn assume_release(&mut self, job: &JobId, id: &TaskManagerId, after: EquivalenceClass, cost: &Usage) {
        self.capacity_mut().assume(id, |_| after);
        self.charge(job, -1, |used| used.checked_sub(cost));
    }

    pub fn assume_end(&mut self, allocation: &Allocation) {
        self.capacity_mut().assume(&allocation.task_manager, |shape| shape.without(allocation));
        let refund = self.refund(allocation);
        self.charge(&allocation.job, -1, |used| used.checked_sub(&refund));
    }

    /// Undoes [`Self::assume_end`]; false if an assumed grant has taken the allocation's room.
    pub fn undo_end(&mut self, allocation: &Allocation) -> bool {
        let id = &allocation.task_manager;
        let restored =
            self.indexes.capacity.seat(id).zip(self.task_managers.get(id)).and_then(|(seat, known)| {
                let is_taken =
                    seat.shape.slots_used() > 0 && seat.shape.owner() != known.status.owner.as_ref();
                Some(seat.shape.with(allocation).filter(|_| !is_taken)?.with_owner_of(&known.status))
            });
        let Some(restored) = restored else { return false };
        self.assume_grant(&allocation.job, id, restored, &self.refund(allocation));
        true
    }

    /// What the queues get back for an allocation that has just left the capacity index.
    fn refund(&self, allocation: &Allocation) -> Usage {
        let id = &allocation.task_manager;
        let is_empty = || self.indexes.capacity.seat(id).is_some_and(|seat| seat.shape.slots_used() == 0);
        match self.task_managers.get(id).and_then(|known| known.status.whole_charge.as_deref()) {
            None => Usage { slots: 1, profile: (*allocation.profile).clone() },
            Some(whole) if is_empty() => whole.clone(),
            Some(_) => Usage::default(),
        }
    }

    /// The job's own count of slots only tells whether it runs.
    fn charge(&mut self, id: &JobId, slots: i64, change: impl Fn(&Usage) -> Option<Usage>) {
        if let Some(job) = self.jobs.get(id).filter(|job| self.limited_owner(job).is_some()) {
            let (payer, now) = (job.payer(), self.now);
            self.0.usage.charge(payer, now, |used| change(used).or_else(|| Some(used.clone())));
        }

        let State { jobs, queues, indexes, .. } = &mut self.0;
        let (mut next, mut counts_jobs) = (jobs.get(id).map(|job| job.queue.clone()), false);
        while let Some(queue) = next.and_then(|name| queues.get_mut(&name)) {
            queue.used = change(&queue.used).unwrap_or_else(|| queue.used.clone());
            counts_jobs |= queue.policy.running_jobs_max.is_some();
            next = queue.policy.parent.clone();
        }
        if counts_jobs && let Some(job) = jobs.get_mut(id).map(Arc::make_mut) {
            let was_running = job.usage.slots > 0;
            job.usage.slots = job.usage.slots.saturating_add_signed(slots);
            indexes.change_load(&job.queue, |load| {
                load.running_jobs =
                    load.running_jobs + u64::from(job.usage.slots > 0) - u64::from(was_running);
            });
        }
    }
}
