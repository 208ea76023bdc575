//! The workers that pools are starting or may start, as capacity to plan with, and the prices of workers.

use std::collections::{BTreeMap, BTreeSet};

use crate::blocklist::Reserved;
use crate::exact::Placed;
use crate::filter::Part;
use crate::placer::{Placer, hosts};
use slotkeeper_state::capacity::{Capacity, EquivalenceClass};
use slotkeeper_state::pool::{Pool, Template, WorkerPhase};
use slotkeeper_state::{Constraint, LogicalTime, Name, PoolName, State, TaskManagerId};

/// How long a pool that has failed ranks last, beside the time that it takes to try the other pools.
const FAILURE_MEMORY_MS: u64 = 600_000;

/// Equal workers: those that a pool may start, or those that it is starting.
#[derive(Debug)]
pub(crate) struct Supply<'a> {
    pub(crate) name: &'a PoolName,
    pub(crate) pool: &'a Pool,
    template: &'a Template,
    launchers: BTreeSet<Name>,
    /// One worker with no slot taken.
    pub(crate) shape: EquivalenceClass,
    /// The price. Among equal prices, fewer workers cost less, then fewer devices, then fewer slots.
    /// A starting worker is paid for, and costs 0.
    pub(crate) cost: u128,
    pub(crate) count: u32,
    /// The workers, oldest first, if they are starting.
    pub(crate) starting: Vec<&'a TaskManagerId>,
    /// Sets the ids of its assumed workers apart.
    number: usize,
}

impl<'a> Supply<'a> {
    /// Includes the pools that are backing off. A pool that has had no worker is assumed to have `launchers`.
    pub(crate) fn all(state: &'a State, now: LogicalTime, launchers: &BTreeSet<Name>) -> Vec<Self> {
        let (pools, mut all) = (state.pools(), Vec::new());
        let mut starting: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (id, worker) in pools.workers().iter().filter(|(_, worker)| worker.phase < WorkerPhase::Running) {
            starting.entry((&worker.pool, &*worker.template)).or_default().push((worker.requested_at, id));
        }
        for ((name, template), mut workers) in starting {
            let Some(pool) = pools.all().get(name) else { continue };
            workers.sort();
            let count = u32::try_from(workers.len()).unwrap_or(u32::MAX);
            let starting = workers.into_iter().map(|(_, id)| id).collect();
            all.push(Self { count, starting, ..Self::new(all.len(), name, pool, template, launchers) });
        }
        let configs = || pools.all().values().map(|pool| &pool.config);
        let memory_ms =
            configs().map(|config| config.start_timeout_ms).fold(FAILURE_MEMORY_MS, u64::saturating_add);
        // More than any set of workers that could stand in for one.
        let penalty = configs().map(|config| config.cost_micros).fold(1, u64::max).saturating_mul(2_048);
        for (name, pool) in pools.all() {
            let template = &*pool.config.template;
            let failures = if now < pool.retry_at.after(memory_ms) { pool.failures } else { 0 };
            let price = pool.config.cost_micros.saturating_add(penalty.saturating_mul(failures.into()));
            let size = ((template.devices.len() as u128) << 20) + u128::from(template.slots);
            let cost = (u128::from(price) << 48) + (1 << 28) + size;
            all.push(Self {
                cost,
                count: pools.room(name),
                ..Self::new(all.len(), name, pool, template, launchers)
            });
        }
        all
    }

    pub(crate) fn for_parts(state: &'a State, now: LogicalTime, parts: &[Part<'_>]) -> Vec<Self> {
        Self::all(state, now, &parts.iter().filter_map(Part::launcher).cloned().collect())
    }

    fn new(
        number: usize,
        name: &'a PoolName,
        pool: &'a Pool,
        template: &'a Template,
        launchers: &BTreeSet<Name>,
    ) -> Self {
        let launchers = pool.launchers.as_ref().unwrap_or(launchers).clone();
        let shape =
            EquivalenceClass::alone(&template.expected(&assumed_id(number, 0), launchers.clone(), pool));
        Self { name, pool, template, launchers, shape, cost: 0, count: 0, starting: Vec::new(), number }
    }

    /// The slots of `part` that one worker takes.
    pub(crate) fn fits(&self, part: &Part<'_>) -> u32 {
        let by_rule = |rule: &Constraint| match rule {
            _ if !self.template.admits(rule) => 0,
            Constraint::SpreadBy { per_value_max, .. } => *per_value_max,
            Constraint::Label { .. } | Constraint::TaskManager(_) => u32::MAX,
        };
        part.rules.constraints.iter().map(by_rule).fold(part.fits(&self.shape), u32::min)
    }

    /// No more workers than these can help `parts`: to hold them, and to cover what queues do not lend.
    pub(crate) fn useful(&self, state: &State, parts: &[Part<'_>]) -> u32 {
        let workers = |wanted: u64, each: u64| if each == 0 { 0 } else { wanted.div_ceil(each) };
        let holding: u64 = parts.iter().map(|part| workers(part.slots.into(), self.fits(part).into())).sum();
        let lenders = state.queues().values().take_while(|_| state.has_lenders());
        let covering = lenders.flat_map(|queue| {
            queue.policy.lending_limit.iter().map(|(resource, _)| {
                workers(queue.kept(&resource), self.shape.whole_charge().amount(&resource))
            })
        });
        u32::try_from(covering.fold(holding, u64::saturating_add)).unwrap_or(u32::MAX)
    }

    pub(crate) fn id(&self, worker: u32) -> TaskManagerId {
        self.starting.get(worker as usize).map_or_else(|| assumed_id(self.number, worker), |id| (*id).clone())
    }

    /// Changes the number of its workers in `capacity`.
    pub(crate) fn resize(&self, capacity: &mut Capacity, from: u32, to: u32) {
        (to..from).for_each(|worker| capacity.remove(&self.id(worker)));
        for id in (from..to).map(|worker| self.id(worker)) {
            capacity.insert(&id, &self.template.expected(&id, self.launchers.clone(), self.pool));
        }
    }
}

fn assumed_id(supply: usize, worker: u32) -> TaskManagerId {
    TaskManagerId::new(&format!("slotkeeper:assumed:{supply}:{worker}")).expect("the form is a valid id")
}

impl Placer<'_> {
    /// Moves `placed` to cheaper TaskManagers if it would keep a pool's worker from stopping: an idle one, or
    /// one with devices that the slots do not use.
    pub(crate) fn cheapest(&self, parts: &[Part<'_>], is_elastic: bool, mut placed: Placed) -> Placed {
        let pools = self.state.pools();
        let has_wishes = |part: &Part<'_>| {
            !part.advice.is_empty() || !part.near.is_empty() || part.rules.prefer != Default::default()
        };
        if pools.workers().is_empty() || parts.iter().any(has_wishes) {
            return placed;
        }
        let price = |id: &TaskManagerId| {
            let worker = pools.workers().get(id)?;
            let config =
                Some(&pools.all().get(&worker.pool)?.config).filter(|config| config.min < config.max)?;
            Some((config.cost_micros, !worker.template.devices.is_empty()))
                .filter(|price| *price > (0, false))
        };
        let uses_devices = parts.iter().any(|part| part.devices().is_some());
        let is_idle =
            |id: &TaskManagerId| self.capacity.seat(id).is_some_and(|entry| entry.shape.slots_used() == 0);
        loop {
            let wasted = hosts(&placed).filter_map(|id| {
                price(id).filter(|(_, has_devices)| is_idle(id) || (*has_devices && !uses_devices))
            });
            let Some(highest) = wasted.max() else { return placed };
            let dear: Reserved = pools
                .workers()
                .keys()
                .filter(|id| price(id) >= Some(highest))
                .map(|id| (id.clone(), None))
                .collect();
            let reserved: Vec<_> = self.reserved.iter().copied().chain([&dear]).collect();
            match (Placer { reserved: &reserved, ..*self }).place(parts, is_elastic) {
                Some(cheaper) => placed = cheaper,
                None => return placed,
            }
        }
    }
}
