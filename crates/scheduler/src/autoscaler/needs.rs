//! What the waiting demand needs of each pool. The scheduler says which slots further workers would serve,
//! and `cheapest` looks for a cheaper set of workers for the same slots.

use std::collections::{BTreeMap, BTreeSet};

use super::cheapest::{self, Group, PlannedWorker};
use crate::{Part, Provision, Supply};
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

/// The starting and new workers that the scheduler has planned.
struct WorkerPlan<'a> {
    /// The workers that stay as they are planned.
    fixed: Vec<PlannedWorker>,
    /// The workers that a cheaper set may replace.
    movable: Vec<PlannedWorker>,
    /// The slots of the movable workers.
    groups: Vec<Group<'a>>,
    /// By supply: how many workers the fixed ones leave.
    left: Vec<u32>,
    /// By supply: since when demand has waited for such a worker.
    waiting_since: Vec<Option<LogicalTime>>,
}

impl Needs {
    pub(super) fn from_provision(state: &State, provision: &Provision<'_>) -> Self {
        // Under a lending limit even an empty worker counts, so each stays as the scheduler has planned it.
        let has_lenders = state.queues().values().any(|queue| !queue.policy.lending_limit.is_empty());

        let mut needs = Self::default();
        needs.claim_registered_workers(state, provision, has_lenders);
        let plan = needs.collect_planned_workers(state, provision, has_lenders);
        needs.add_cheapest_workers(&provision.supplies, plan);
        needs
    }

    /// Claims the pools' registered workers that the demand is about to use.
    fn claim_registered_workers(&mut self, state: &State, provision: &Provision<'_>, has_lenders: bool) {
        let needs_all = has_lenders && provision.workers().next().is_some();

        for (id, worker) in state.pools().workers().iter() {
            if !state.task_managers().contains_key(id) {
                continue;
            }

            let slots = provision.slots_on(id);
            if needs_all || slots > 0 {
                self.claimed.insert(id.clone());
                self.by_pool.entry(worker.pool.clone()).or_default().waiting_slots += slots;
            }
        }
    }

    /// Divides the planned workers into fixed and movable ones, and notes the jobs that need new workers.
    fn collect_planned_workers<'a>(
        &mut self,
        state: &State,
        provision: &Provision<'a>,
        has_lenders: bool,
    ) -> WorkerPlan<'a> {
        let supplies = &provision.supplies;
        let mut plan = WorkerPlan {
            fixed: Vec::new(),
            movable: Vec::new(),
            groups: Vec::new(),
            left: supplies.iter().map(|supply| supply.count).collect(),
            waiting_since: vec![None; supplies.len()],
        };

        for (index, id) in provision.workers() {
            let supply = &supplies[index];
            let assignments = provision.assigned_to(&id);
            let is_fixed =
                has_lenders || assignments.iter().any(|assigned| assigned.part.depends_on_its_job());

            for assigned in assignments {
                let eligible = eligible_supplies(state, assigned.job, &assigned.part, supply, supplies);

                // The slots may move, so they wait for each supply that could take them.
                for (since, is_eligible) in plan.waiting_since.iter_mut().zip(&eligible) {
                    if *is_eligible || has_lenders {
                        *since = Some(since.map_or(assigned.since, |known| known.min(assigned.since)));
                    }
                }

                if supply.starting.is_empty() {
                    self.ordering.entry(assigned.job.clone()).or_default().insert(supply.name.clone());
                }
                if !is_fixed {
                    Group::add(
                        &mut plan.groups,
                        Group { part: assigned.part, eligible, slots: assigned.slots },
                    );
                }
            }

            let worker = PlannedWorker { supply: index, slots: provision.slots_on(&id) };
            if is_fixed {
                plan.left[index] -= 1;
                plan.fixed.push(worker);
            } else {
                plan.movable.push(worker);
            }
        }
        plan
    }

    /// Adds the plan's workers to their pools. A cheaper set replaces the movable workers, if there is one.
    fn add_cheapest_workers(&mut self, supplies: &[Supply<'_>], plan: WorkerPlan<'_>) {
        let WorkerPlan { fixed, movable, groups, left, waiting_since } = plan;
        let planned_cost = movable.iter().map(|worker| supplies[worker.supply].cost).sum();
        let chosen = cheapest::below(planned_cost, groups, supplies, left).unwrap_or(movable);

        let mut starting: Vec<_> = supplies.iter().map(|supply| supply.starting.iter()).collect();
        for PlannedWorker { supply, slots } in fixed.into_iter().chain(chosen) {
            let share = self.by_pool.entry(supplies[supply].name.clone()).or_default();
            share.waiting_slots += slots;
            share.waiting_since = share.waiting_since.into_iter().chain(waiting_since[supply]).min();

            // A worker that is starting has been ordered already.
            if let Some(id) = starting[supply].next() {
                self.claimed.insert((*id).clone());
            } else {
                share.new_workers += 1;
            }
        }
    }
}

/// By supply: whether its workers may take the slots of `part`, which the scheduler has put on `planned`.
fn eligible_supplies(
    state: &State,
    job: &JobId,
    part: &Part<'_>,
    planned: &Supply<'_>,
    supplies: &[Supply<'_>],
) -> Vec<bool> {
    // A default slot of another size could exceed the job's limits.
    let is_limited = state.jobs().get(job).is_some_and(|job| state.limited_resources(job).next().is_some());

    supplies
        .iter()
        .map(|other| {
            other.fits(part) > 0
                && (!is_limited || part.cost_on(&other.shape, 1) == part.cost_on(&planned.shape, 1))
        })
        .collect()
}
