//! Decides which workers start and which stop.

use std::collections::BTreeMap;

use super::needs::{Needs, Share};
use super::orders::Orders;
use crate::Outlook;
use slotkeeper_state::pool::{Pool, Worker, WorkerPhase};
use slotkeeper_state::{
    AllocationPhase, Condition, Generation, Job, JobId, LogicalTime, PoolCommand, State, TaskManager,
    TaskManagerId, WorkerReport,
};

/// The pause between workers for a job whose work fails to start. It doubles with each further try.
const RETRY_MS: u64 = 300_000;
const DOUBLINGS_MAX: u32 = 8;
/// How long a lost worker may take to return. Its provider reports a machine that has gone sooner.
const LOST_WAIT_MS: u64 = 60_000;

/// Since when each worker has been unused, with the generation of its slots at that time.
type IdleSince = BTreeMap<TaskManagerId, (Option<Generation>, LogicalTime)>;

/// The decisions of one leadership session. A new one starts the idle timers again.
#[derive(Debug, Default)]
pub struct Scaler {
    idle: IdleSince,
    /// Jobs that got workers after failed starts, and have started nothing since: how often, and when last.
    retried: BTreeMap<JobId, (u32, LogicalTime)>,
    orders: Orders,
    /// Since when each worker has been both unhealthy and empty.
    unhealthy: BTreeMap<TaskManagerId, LogicalTime>,
}

/// The workers of one pool that are not stopping.
#[derive(Default)]
struct Census<'a> {
    active: u32,
    starting: u32,
    /// Slots that they hold.
    held: u32,
    /// Those that hold nothing and that no demand is about to use.
    idle: Vec<(&'a TaskManagerId, &'a Worker)>,
}

impl Scaler {
    /// The commands to submit, in this order.
    pub fn decide(&mut self, outlook: &Outlook) -> Vec<PoolCommand> {
        let (state, pools, now) = (&outlook.state, outlook.state.pools(), outlook.now);
        if pools.are_paused() {
            return Vec::new();
        }
        self.retried.retain(|job, (_, at)| {
            state.jobs().get(job).is_some_and(|job| job.is_registered() && !has_started(state, job, *at))
        });
        let backs_off = |job: &JobId| {
            self.retried
                .get(job)
                .is_some_and(|(tries, at)| now < at.after(RETRY_MS << (tries - 1).min(DOUBLINGS_MAX)))
        };
        self.orders.forget_served(state);
        let provision = outlook.provision(backs_off, |job| self.orders.is_postponed(job, now));
        let needs = provision.map(|provision| Needs::from_provision(state, &provision)).unwrap_or_default();
        let mut commands = self.replace_unhealthy(state, now);
        let mut censuses = self.count(outlook, &needs, &mut commands);
        let mut after = pools.last_worker();
        for (name, pool) in pools.all() {
            let census = censuses.remove(name).unwrap_or_default();
            let share = needs.by_pool.get(name).copied().unwrap_or_default();
            let wanted = workers_wanted(pool, &census, share, outlook.now);
            // After a failure one worker at a time finds out whether the cause has gone.
            let allowed = match pool.failures {
                _ if outlook.now < pool.retry_at => 0,
                0 => u32::MAX,
                _ => u32::from(census.starting == 0),
            };
            let count = if wanted > 0 { wanted.min(allowed).min(pools.room(name)) } else { 0 };
            if count > 0 {
                commands.push(PoolCommand::Start { pool: name.clone(), count, after });
                after += u64::from(count);
            }
            commands.extend(self.stops(pool, census, share, outlook.now));
        }
        if after > pools.last_worker() {
            for (job, pools) in needs.ordering {
                pools.into_iter().for_each(|pool| self.orders.note(job.clone(), pool, now));
                if outlook.blocklist.by(&job).is_some() {
                    let (tries, at) = self.retried.entry(job).or_default();
                    (*tries, *at) = (tries.saturating_add(1), now);
                }
            }
        }
        commands
    }

    /// Gives up the workers that have been unhealthy and empty for their pool's `idle_timeout`.
    fn replace_unhealthy(&mut self, state: &State, now: LogicalTime) -> Vec<PoolCommand> {
        let earlier = std::mem::take(&mut self.unhealthy);
        let mut commands = Vec::new();
        for (id, health) in state.doubtful_machines().filter(|(_, health)| health.takes_no_work()) {
            let is_empty = state.task_managers().get(id).is_some_and(|known| known.slots.is_empty());
            let worker =
                state.pools().workers().get(id).filter(|worker| worker.phase == WorkerPhase::Running);
            let Some(pool) =
                worker.filter(|_| is_empty).and_then(|worker| state.pools().all().get(&worker.pool))
            else {
                continue;
            };
            let since = earlier.get(id).copied().unwrap_or(now);
            self.unhealthy.insert(id.clone(), since);
            if now >= since.after(pool.config.idle_timeout_ms) {
                let problem = health.problem.as_deref().unwrap_or("it fails tasks that others complete");
                let cause = format!("the worker is unhealthy: {problem}");
                commands.push(PoolCommand::Report(id.clone(), WorkerReport::Failed(cause.into())));
            }
        }
        commands
    }

    /// Counts the workers by pool, and reports those that have failed.
    fn count<'a>(
        &mut self,
        outlook: &'a Outlook,
        needs: &Needs,
        commands: &mut Vec<PoolCommand>,
    ) -> BTreeMap<&'a slotkeeper_state::PoolName, Census<'a>> {
        let (state, now) = (&outlook.state, outlook.now);
        let (mut censuses, mut idle) = (BTreeMap::<_, Census<'_>>::new(), IdleSince::new());
        for (id, worker) in
            state.pools().workers().iter().filter(|(_, worker)| worker.phase != WorkerPhase::Stopping)
        {
            let Some(pool) = state.pools().all().get(&worker.pool) else { continue };
            let task_manager = state.task_managers().get(id).map(|known| &**known);
            let census = censuses.entry(&worker.pool).or_default();
            census.active += 1;
            census.starting += u32::from(worker.phase < WorkerPhase::Running);
            census.held += task_manager.map_or(0, TaskManager::slots_used);
            if let Some(command) = ending(id, worker, task_manager, pool, now) {
                commands.push(command);
            } else if task_manager.is_none_or(|known| known.is_accepting() && known.slots.is_empty())
                && !needs.claimed.contains(id)
            {
                let generation = task_manager.map(|known| known.generation);
                let known = self.idle.get(id).filter(|(known, _)| *known == generation);
                idle.insert(id.clone(), known.copied().unwrap_or((generation, now)));
                census.idle.push((id, worker));
            }
        }
        self.idle = idle;
        censuses
    }

    fn stops(
        &mut self,
        pool: &Pool,
        mut census: Census<'_>,
        share: Share,
        now: LogicalTime,
    ) -> Vec<PoolCommand> {
        let config = &pool.config;
        let load = census.held + share.waiting_slots;
        let is_due = |id: &TaskManagerId, worker: &Worker| {
            now >= self.idle[id].1.max(worker.needed_until).after(config.idle_timeout_ms)
        };
        // Only long-idle workers count as spares here. Otherwise each dip in demand would stop a spare.
        let due = census.idle.iter().filter(|(id, worker)| is_due(id, worker) && is_current(pool, worker));
        let (mut active, mut spares) = (census.active, due.count());
        // Those that have not started go first, then the newest.
        census.idle.sort_by_key(|(_, worker)| {
            (is_current(pool, worker), worker.phase, std::cmp::Reverse(worker.requested_at))
        });
        let mut stops = Vec::new();
        for (id, worker) in census.idle {
            let step =
                config.thresholds.as_ref().and_then(|thresholds| thresholds.steps.get(active as usize));
            let is_surplus = active > config.min
                && spares > config.spare as usize
                && step.is_none_or(|step| load < step.stop_below);

            if active > config.max || (is_due(id, worker) && (is_surplus || !is_current(pool, worker))) {
                stops.push(PoolCommand::StopIdle { id: id.clone(), generation: self.idle[id].0 });
                if pool.failures > 0 {
                    self.orders.note_unused(worker, now);
                }
                active -= 1;
                spares -= usize::from(is_due(id, worker) && is_current(pool, worker));
            }
        }
        stops
    }
}

/// Whether work runs that was granted to the job after `since`.
pub(super) fn has_started(state: &State, job: &Job, since: LogicalTime) -> bool {
    let newest_first = job.allocations.iter().rev().filter_map(|id| state.allocations().get(id));
    newest_first.take_while(|slot| slot.granted_at > since).any(|slot| slot.phase == AllocationPhase::Active)
}

/// The command for a worker that is of no more use.
fn ending(
    id: &TaskManagerId,
    worker: &Worker,
    task_manager: Option<&TaskManager>,
    pool: &Pool,
    now: LogicalTime,
) -> Option<PoolCommand> {
    let is_late = now >= worker.requested_at.after(pool.config.start_timeout_ms);
    let failed = |cause: &str| Some(PoolCommand::Report(id.clone(), WorkerReport::Failed(cause.into())));
    match task_manager {
        _ if worker.phase < WorkerPhase::Running => {
            is_late.then(|| PoolCommand::Report(id.clone(), WorkerReport::TimedOut))
        }
        None => failed("the worker's TaskManager has deregistered"),
        // A lost worker stays while it may return with its work.
        Some(known) if is_long_lost(known, now) && known.slots.is_empty() => {
            failed("the worker's TaskManager was lost")
        }
        Some(known) if known.condition == Condition::Drained => {
            Some(PoolCommand::StopIdle { id: id.clone(), generation: Some(known.generation) })
        }
        Some(_) => None,
    }
}

fn is_long_lost(task_manager: &TaskManager, now: LogicalTime) -> bool {
    matches!(task_manager.condition, Condition::Lost { since } if now >= since.after(LOST_WAIT_MS))
}

/// Whether a worker was started with the pool's present provider and template.
fn is_current(pool: &Pool, worker: &Worker) -> bool {
    worker.provider == pool.config.provider && worker.template == pool.config.template
}

fn spares(pool: &Pool, census: &Census<'_>) -> u32 {
    census.idle.iter().map(|(_, worker)| u32::from(is_current(pool, worker))).sum()
}

/// How many more workers the pool should have.
fn workers_wanted(pool: &Pool, census: &Census<'_>, share: Share, now: LogicalTime) -> u32 {
    let config = &pool.config;
    let mut for_demand = share.new_workers;
    if let Some(thresholds) = &config.thresholds {
        let load = census.held + share.waiting_slots;
        let steps = thresholds.steps.get(census.active as usize..).unwrap_or_default();
        let reached: u32 = steps.iter().take_while(|step| load >= step.start_at).map(|_| 1).sum();
        let is_overdue = share.waiting_since.is_some_and(|since| now >= since.after(thresholds.wait_max_ms));
        for_demand =
            if is_overdue || reached as usize == steps.len() { for_demand.max(reached) } else { reached };
    }
    (for_demand + config.spare.saturating_sub(spares(pool, census)))
        .max(config.min.saturating_sub(census.active))
}
