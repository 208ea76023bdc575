//! What the waiting demand needs of each pool. The scheduler says which slots further workers would serve,
//! and `cheapest` looks for a cheaper set of workers for the same slots.

use std::collections::{BTreeMap, BTreeSet};

use super::cheapest::{self, Group};
use crate::Provision;
use slotkeeper_state::{JobId, LogicalTime, PoolName, State, TaskManagerId};

/// What the demand needs of the pools.
#[derive(Debug, Default)]
pub(super) struct Needs {
    pub(super) by_pool: BTreeMap<PoolName, Share>,
    /// Running and starting workers that demand is about to use.
    pub(super) claimed: BTreeSet<TaskManagerId>,
    /// The jobs that need new workers, and of which pools.
    pub(super) ordering: BTreeMap<JobId, BTreeSet<PoolName>>,
}

/// What the demand needs of one pool.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Share {
    pub(super) new_workers: u32,
    /// Slots that wait for its workers.
    pub(super) waiting_slots: u32,
    pub(super) waiting_since: Option<LogicalTime>,
}

impl Needs {
    pub(super) fn of(state: &State, provision: &Provision<'_>) -> Self {
        let (supplies, mut needs) = (&provision.supplies, Self::default());
        let content = |id: &TaskManagerId| provision.assignments.get(id).map_or(&[][..], Vec::as_slice);
        let slots_on = |id: &TaskManagerId| content(id).iter().map(|assigned| assigned.slots).sum::<u32>();
        // Under a lending limit even an empty worker counts, so each stays as the scheduler has planned it.
        let has_lenders = state.queues().values().any(|queue| !queue.policy.lending_limit.is_empty());
        let needs_all = has_lenders && provision.workers().next().is_some();
        for (id, worker) in state
            .pools()
            .workers()
            .iter()
            .filter(|(id, _)| state.task_managers().contains_key(id) && (needs_all || slots_on(id) > 0))
        {
            needs.claimed.insert(id.clone());
            needs.by_pool.entry(worker.pool.clone()).or_default().waiting_slots += slots_on(id);
        }
        // Workers as (supply, slots).
        let (mut fixed, mut movable, mut groups) = (Vec::new(), Vec::new(), Vec::new());
        let mut left: Vec<_> = supplies.iter().map(|supply| supply.count).collect();
        let mut since = vec![None::<LogicalTime>; supplies.len()];
        for (supply, id) in provision.workers() {
            let is_fixed =
                has_lenders || content(&id).iter().any(|assigned| assigned.part.depends_on_its_job());
            for assigned in content(&id) {
                let (part, shape) = (assigned.part, &supplies[supply].shape);
                // A default slot of another size could exceed the job's limits.
                let is_limited = state
                    .jobs()
                    .get(assigned.job)
                    .is_some_and(|job| state.limited_resources(job).next().is_some());
                let eligible: Vec<_> = supplies
                    .iter()
                    .map(|other| {
                        other.fits(&part) > 0
                            && (!is_limited || part.cost_on(&other.shape, 1) == part.cost_on(shape, 1))
                    })
                    .collect();
                for (since, _) in
                    since.iter_mut().zip(&eligible).filter(|(_, eligible)| **eligible || has_lenders)
                {
                    *since = Some(since.map_or(assigned.since, |known| known.min(assigned.since)));
                }
                if supplies[supply].starting.is_empty() {
                    needs
                        .ordering
                        .entry(assigned.job.clone())
                        .or_default()
                        .insert(supplies[supply].name.clone());
                }
                if !is_fixed {
                    Group::add(&mut groups, Group { part, eligible, slots: assigned.slots });
                }
            }
            left[supply] -= u32::from(is_fixed);
            if is_fixed { &mut fixed } else { &mut movable }.push((supply, slots_on(&id)));
        }
        let cost = movable.iter().map(|(supply, _)| supplies[*supply].cost).sum();
        let workers = cheapest::below(cost, groups, supplies, left).unwrap_or(movable);
        let mut starting: Vec<_> = supplies.iter().map(|supply| supply.starting.iter()).collect();
        for (supply, slots) in fixed.into_iter().chain(workers) {
            let share = needs.by_pool.entry(supplies[supply].name.clone()).or_default();
            share.waiting_slots += slots;
            share.waiting_since = share.waiting_since.into_iter().chain(since[supply]).min();
            match starting[supply].next() {
                Some(id) => needs.claimed.extend([(*id).clone()]),
                None => share.new_workers += 1,
            }
        }
        needs
    }
}
