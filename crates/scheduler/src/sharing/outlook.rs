//! The waiting demand as the autoscaler sees it, and what pools mean for an explanation.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::Scheduler;
use super::demand::{Demand, Kind, Ticket};
use crate::blocklist::Blocklist;
use crate::filter::Part;
use slotkeeper_state::pool::WorkerPhase;
use slotkeeper_state::{
    AllocationId, AllocationMode, Constraint, CowSet, DeviceDemand, Forecast, Job, JobId, LogicalTime, Name,
    QueueName, ResourceProfile, State,
};

/// Demands of one queue in one outlook. The rest is seen when these are served.
const DEMANDS_PER_QUEUE_MAX: usize = 1_000;

/// One moment of the cluster, with the demand that a pool could serve.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Outlook {
    /// The state, without indexes.
    pub state: State,
    /// The time.
    pub now: LogicalTime,
    /// By priority, then arrival.
    pub demand: Vec<UnmetDemand>,
    /// TaskManagers that jobs avoid.
    pub blocklist: Blocklist,
    /// Jobs that hold slots, for each queue that limits them.
    pub running_jobs: BTreeMap<QueueName, u64>,
    pub(super) scheduler: Box<Scheduler>,
    /// `None` if no demand needs room, and no slot is going to end.
    pub(super) present: Option<Forecast>,
    /// The demand that the pools are planned for: claims first, then as `demand`.
    pub(super) tickets: Vec<Ticket>,
}

/// Slots that one job waits for.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct UnmetDemand {
    /// The job.
    pub job: JobId,
    /// When the wait began.
    pub since: LogicalTime,
    /// The minimums of all parts are granted together.
    pub parts: Vec<UnmetPart>,
}

/// Equal slots of one demand.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct UnmetPart {
    /// `None` is the default slot.
    pub profile: Option<ResourceProfile>,
    /// The devices of each slot.
    pub devices: DeviceDemand,
    /// Where they may go.
    pub constraints: Vec<Constraint>,
    /// The launcher that they need.
    pub launcher: Option<Name>,
    /// Whether they need TaskManagers of their own.
    pub exclusive: bool,
    /// The allocations that `SpreadBy` counts.
    pub held: CowSet<AllocationId>,
    /// Fewer than these are of no use.
    pub min: u32,
    /// All that are missing.
    pub slots: u32,
}

fn unmet_parts(state: &State, demand: &Demand, job: &Job) -> Vec<UnmetPart> {
    let unmet = |part: Part<'_>, min: u32| UnmetPart {
        profile: part.profile.cloned(),
        devices: part.devices().cloned().unwrap_or_default(),
        constraints: part.rules.constraints.clone(),
        launcher: part.launcher().cloned(),
        exclusive: part.work.is_some_and(|work| work.exclusive),
        held: part.held.cloned().unwrap_or_default(),
        min,
        slots: part.slots,
    };
    match &demand.kind {
        Kind::Request(request) if request.mode == AllocationMode::AllOrNothing => {
            vec![unmet(Part::requested(request, state, job), request.slots)]
        }
        Kind::Request(_) | Kind::Growth(_) => {
            demand.parts(state, job, u32::MAX).into_iter().map(|part| unmet(part, 0)).collect()
        }
        Kind::Gang => {
            let requirements = job
                .requirements
                .values()
                .filter(|required| required.requirement.min > 0 && required.pending() > 0);
            requirements
                .map(|required| {
                    unmet(
                        Part::of_requirement(state, &demand.job, required, required.pending()),
                        required.below_minimum(),
                    )
                })
                .collect()
        }
    }
}

impl Scheduler {
    /// What the autoscaler decides on.
    pub fn outlook(&self, state: &State, blocklist: &Blocklist, now: LogicalTime) -> Outlook {
        let waiting = self.backlog.iter().filter(|demand| {
            !self.requests.finals.contains(&demand.arrival.1)
                && !self.requests.invalid.contains(&demand.arrival.1)
        });
        let mut waiting: Vec<_> = waiting
            .filter_map(|demand| {
                Some((demand, state.jobs().get(&demand.job).filter(|job| job.is_registered())?))
            })
            .collect();
        waiting.sort_by_key(|(demand, job)| (Reverse(job.priority), demand.arrival));
        let mut counts = BTreeMap::new();
        let mut demand = Vec::new();
        let mut tickets: Vec<_> = self
            .claims
            .iter()
            .map(|claim| claim.ticket)
            .filter(|ticket| !self.requests.invalid.contains(ticket))
            .collect();
        for (own, job) in waiting {
            let count = counts.entry(&job.queue).or_insert(0);
            let suits =
                || own.parts(state, job, 1).iter().any(|part| serving_pools(state, *part).next().is_some());
            // Any worker adds to what the lending limits leave.
            if *count < DEMANDS_PER_QUEUE_MAX && (state.has_lenders() || suits()) {
                *count += 1;
                tickets.extend(self.claim_of(own.ticket()).is_none().then_some(own.ticket()));
                demand.push(UnmetDemand {
                    job: own.job.clone(),
                    since: own.since,
                    parts: unmet_parts(state, own, job),
                });
            }
        }
        let limited = state.queues().iter().filter(|(_, queue)| queue.policy.running_jobs_max.is_some());
        let running_jobs =
            limited.map(|(name, _)| (name.clone(), state.queue_load(name).running_jobs)).collect();
        let has_drains = state
            .indexes()
            .capacity()
            .totals(slotkeeper_state::capacity::Availability::Draining)
            .task_managers
            > 0;
        let present = (!tickets.is_empty() || has_drains || !state.indexes().revoked().is_empty())
            .then(|| Forecast::of(state));
        let scheduler = Box::new(if tickets.is_empty() {
            Self::new(self.registry.clone(), &State::new())
        } else {
            let mut copy = self.clone();
            copy.empty_fleet.capacity = None;
            copy
        });
        Outlook {
            state: state.without_indexes(),
            scheduler,
            tickets,
            present,
            now,
            demand,
            blocklist: blocklist.clone(),
            running_jobs,
        }
    }
}

fn serving_pools<'a>(
    state: &'a State,
    part: Part<'a>,
) -> impl Iterator<Item = (&'a slotkeeper_state::PoolName, &'a slotkeeper_state::pool::Pool)> {
    state.pools().all().iter().filter(move |(_, pool)| {
        !pool.is_deleted
            && pool.kept_for(&pool.config.template).admits(part.queue, part.launcher())
            && part.devices().is_none_or(|devices| pool.config.template.has_devices(devices))
            && pool.can_serve(&pool.config.template, part.profile, &part.rules.constraints, part.launcher())
    })
}

/// What the pools do for `part`, in words. `None` without pools.
pub(super) fn describe_pools(state: &State, part: Part<'_>, now: LogicalTime) -> Option<String> {
    let pools = state.pools();
    pools.all().iter().next()?;
    let mut notes = Vec::new();
    for (name, pool) in serving_pools(state, part) {
        let starting =
            pools.workers_of(name).filter(|(_, worker)| worker.phase < WorkerPhase::Running).count();
        let room = pools.room(name);
        let doing = match (starting, room) {
            _ if pools.are_paused() => "is paused until `slotkeeper pools resume`".to_owned(),
            (0, _) if now < pool.retry_at => {
                format!("tries again in {} s", (pool.retry_at.0 - now.0).div_ceil(1000))
            }
            (0, 0) => format!("is at its maximum of {}", pool.config.max),
            (0, _) => format!("may start {room} more"),
            _ => format!("is starting {starting}"),
        };
        let is_troubled = pool.failures > 0
            || pools
                .workers_of(name)
                .any(|(_, worker)| worker.phase == WorkerPhase::Starting && worker.cause.is_some());
        let failure =
            pool.last_failure.as_ref().filter(|_| is_troubled).map(|(_, cause)| format!(" ({cause})"));
        notes.push(format!("pool `{name}` {doing}{}", failure.unwrap_or_default()));
    }
    let text = match part.launcher() {
        _ if !notes.is_empty() => notes.join(", "),
        None => "no pool's template can serve it".to_owned(),
        Some(name) => format!("no pool's template can serve it, or its last worker had no launcher `{name}`"),
    };
    Some(text)
}
