//! The event loop. At each instant jobs end, timers fire, workers register, jobs arrive, and then the
//! scheduler and the autoscaler decide.
//!
//! A job runs while it holds its minimum. One that falls below it keeps its progress and waits again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use slotkeeper_scheduler::{Decision, Registry};
use slotkeeper_state::pool::PoolConfig;
use slotkeeper_state::state::DEFAULT_QUEUE;
use slotkeeper_state::{
    Command, EndReason, Event, JobDetailsPatch, JobId, LogicalTime, Name, PoolCommand, PoolName,
    PutRequirements, QueueName, Rejection, RequirementVersion, limits,
};

use crate::cluster::{Cluster, Configuration};
use crate::measures::{Finished, Measures, Sample};
use crate::pools::{Autoscaling, full_fleet};
use crate::summary::Summary;
use crate::trace::{Job, Trace};

const DAY_MS: u64 = 86_400_000;
const SPAN_YEARS_MAX: u64 = 20;
/// How long the scheduler's timers are followed when nothing runs or arrives; longer than any setting's
/// delay.
const QUIET_MS_MAX: u64 = 2 * DAY_MS;
/// Decisions of the autoscaler at one instant. It needs a few.
const DECISIONS_MAX: usize = 1_000;

/// Why a replay has no result.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum ReplayError {
    /// A server would refuse the queues, the settings or the pools.
    #[error("{0}")]
    Configuration(String),
    /// A server would refuse a TaskManager.
    #[error("a TaskManager is refused: {0}")]
    Fleet(Rejection),
    /// The simulated time is too long.
    #[error("the replay spans more than {SPAN_YEARS_MAX} years")]
    TooLong,
    /// There is nothing to measure.
    #[error("no job could run: {0}")]
    NothingRan(String),
    /// The state refused a decision of the scheduler, which is a bug.
    #[error("a decision of the scheduler was refused: {0}")]
    Decision(Rejection),
    /// The autoscaler has a bug.
    #[error("the autoscaler has failed: {0}")]
    Autoscaler(String),
}

impl ReplayError {
    /// Whether the cause is in Slotkeeper, and not in the input.
    pub fn is_bug(&self) -> bool {
        matches!(self, Self::Decision(_) | Self::Autoscaler(_))
    }
}

/// A job that has arrived and not ended.
struct Present<'a> {
    job: &'a Job,
    held: u32,
    /// Since when it holds that many.
    since: LogicalTime,
    /// Its run time, cut to its time limit.
    run_ms: u64,
    left_ms: u64,
    slot_ms: f64,
}

impl Present<'_> {
    fn ends_at(&self) -> Option<LogicalTime> {
        (self.held >= self.job.min.max(1)).then(|| self.since.after(self.left_ms))
    }

    fn advance(&mut self, now: LogicalTime) {
        let passed_ms = now.0 - self.since.0;
        if self.ends_at().is_some() {
            self.left_ms -= passed_ms;
        }
        self.slot_ms += f64::from(self.held) * passed_ms as f64;
        self.since = now;
    }
}

pub(crate) struct Replay<'a> {
    cluster: Cluster,
    autoscaling: Option<Autoscaling>,
    /// The jobs to come, with their numbers.
    arrivals: VecDeque<(usize, &'a Job)>,
    present: BTreeMap<JobId, Present<'a>>,
    /// The running jobs by their end.
    ends: BTreeSet<(LogicalTime, JobId)>,
    measures: Measures<'a>,
    start: LogicalTime,
    /// The last instant before which a job ran or was still to come.
    busy_at: LogicalTime,
}

/// Replays `trace`. `progress` is called with the number of jobs that have ended.
pub fn replay(
    trace: &Trace,
    configuration: &Configuration,
    registry: &Registry,
    mut progress: impl FnMut(usize),
) -> Result<Summary, ReplayError> {
    let mut replay = Replay::new(trace, configuration, registry)?;
    while let Some(now) = replay.next_instant() {
        replay.step(now)?;
        progress(replay.measures.finished.len());
    }
    replay.measures.unfinished = replay.present.values().map(|present| present.job).collect();
    Summary::of(&replay.measures, trace, configuration)
}

impl<'a> Replay<'a> {
    pub(crate) fn new(
        trace: &'a Trace,
        configuration: &Configuration,
        registry: &Registry,
    ) -> Result<Self, ReplayError> {
        let mut jobs: Vec<&Job> = trace.jobs.iter().collect();
        jobs.sort_by_key(|job| job.submit_ms);
        let start = LogicalTime(jobs.first().map_or(0, |job| job.submit_ms));
        let cluster = Cluster::new(configuration, registry, &trace.nodes, start)?;
        let fleet = [trace.nodes.clone(), full_fleet(&cluster.state)].concat();
        Ok(Self {
            cluster,
            autoscaling: Autoscaling::new(&configuration.pools),
            arrivals: jobs.into_iter().enumerate().collect(),
            present: BTreeMap::new(),
            ends: BTreeSet::new(),
            measures: Measures::new(&fleet, start),
            start,
            busy_at: start,
        })
    }

    /// Replays all that happens in the next `ms`.
    pub(crate) fn run_for(&mut self, ms: u64) -> Result<(), ReplayError> {
        let until = self.cluster.state.now().after(ms);
        while self.cluster.state.now() < until {
            self.step(self.next_instant().map_or(until, |at| at.min(until)))?;
        }
        Ok(())
    }

    /// Replaces the configuration of a pool. Its price must stay the same.
    pub(crate) fn put_pool(
        &mut self,
        (name, config): (PoolName, Arc<PoolConfig>),
    ) -> Result<(), ReplayError> {
        self.apply(Command::Pool(PoolCommand::Put(name, config)))?;
        self.settle()
    }

    /// The slots that the present jobs hold or wait for.
    pub(crate) fn load(&self) -> usize {
        self.present.values().map(|present| present.job.desired as usize).sum()
    }

    pub(crate) fn sums(&self) -> &Sample {
        &self.measures.sums
    }

    /// When a job next arrives or ends.
    fn next_busy(&self) -> Option<LogicalTime> {
        let arrival = self.arrivals.front().map(|(_, job)| LogicalTime(job.submit_ms));
        arrival.into_iter().chain(self.ends.first().map(|(at, _)| *at)).min()
    }

    fn next_instant(&self) -> Option<LogicalTime> {
        let busy = self.next_busy();
        let timer =
            self.cluster.wake_at().filter(|at| busy.is_some() || *at < self.busy_at.after(QUIET_MS_MAX));
        // Once all jobs have ended, nothing that the pools do is measured.
        let has_jobs = busy.is_some() || !self.present.is_empty();
        let scaling = self.autoscaling.as_ref().and_then(Autoscaling::wake_at).filter(|_| has_jobs);
        Some(busy.into_iter().chain(timer).chain(scaling).min()?.max(self.cluster.state.now()))
    }

    fn step(&mut self, now: LogicalTime) -> Result<(), ReplayError> {
        if now > self.start.after(SPAN_YEARS_MAX * 365 * DAY_MS) {
            return Err(ReplayError::TooLong);
        }
        if self.next_busy().is_some() {
            self.busy_at = now;
        }
        self.advance(now)?;
        if let Some(autoscaling) = &mut self.autoscaling {
            autoscaling.boot(&mut self.cluster)?;
        }
        while let Some((number, job)) = self.arrivals.pop_front_if(|(_, job)| job.submit_ms <= now.0) {
            self.submit(number, job)?;
        }
        self.settle()
    }

    /// Lets the scheduler and the autoscaler decide in turn, until neither has more to do.
    fn settle(&mut self) -> Result<(), ReplayError> {
        for _ in 0..DECISIONS_MAX {
            self.schedule()?;
            let Some(autoscaling) = &mut self.autoscaling else { return Ok(()) };
            if !autoscaling.scale(&mut self.cluster, &mut self.measures)? {
                return Ok(());
            }
        }
        Err(ReplayError::Autoscaler("it starts and stops workers in turn without end".to_owned()))
    }

    /// Jobs end before the timers fire, so that a job that runs for exactly its `max_duration` completes.
    fn advance(&mut self, now: LogicalTime) -> Result<(), ReplayError> {
        self.measures.advance(&self.cluster.state, now, self.present.len() - self.ends.len());
        self.cluster.advance(now);
        while self.ends.first().is_some_and(|(at, _)| *at <= now)
            && let Some((_, id)) = self.ends.pop_first()
            && let Some(mut present) = self.present.remove(&id)
        {
            present.advance(now);
            let Present { job, run_ms, slot_ms, .. } = present;
            self.measures.finish(Finished { job, at: now, run_ms, slot_ms });
            self.apply(Command::DeleteJob { id })?;
        }
        while self.cluster.state.due_at().is_some_and(|at| at <= now) {
            self.apply(Command::ExpireDue)?;
        }
        Ok(())
    }

    fn submit(&mut self, number: usize, job: &'a Job) -> Result<(), ReplayError> {
        let id = JobId::new(&format!("{number:07}")).expect("the name is valid");
        let state = &self.cluster.state;
        let (since, own) = (state.now(), job.tenant.clone().filter(|name| state.queues().contains_key(name)));
        self.measures.without_queue += usize::from(own.is_none());
        let queue = own.unwrap_or_else(|| QueueName::new(DEFAULT_QUEUE).expect("the name is valid"));
        if job.min > limits::SLOTS_PER_REQUEST_MAX {
            self.measures.reject(job, format!("a gang has at most {} slots", limits::SLOTS_PER_REQUEST_MAX));
            return Ok(());
        }

        let mut requirement = job.requirement();
        if let Err(rejection) =
            state.apply_queue_limits(&queue, &mut requirement.profile, &mut requirement.work)
        {
            self.measures.reject(job, rejection.to_string());
            return Ok(());
        }
        let limit_ms = requirement.work.as_ref().and_then(|work| work.max_duration_ms);
        let run_ms = job.run_ms.min(limit_ms.unwrap_or(u64::MAX));

        let put = Command::PutJob {
            id: id.clone(),
            queue,
            priority: job.priority,
            job_master_id: None,
            lease_ms: None,
            details: JobDetailsPatch {
                owner: job.tenant.as_ref().and_then(|tenant| Name::new(tenant.as_str()).ok()),
                ..JobDetailsPatch::default()
            },
            takeover: None,
        };
        if let Err(rejection) = self.cluster.apply(put) {
            self.measures.reject(job, rejection.to_string());
            return Ok(());
        }
        let declaration = PutRequirements {
            job: id.clone(),
            job_master_id: None,
            version: RequirementVersion(1),
            requirements: vec![requirement],
            release: Vec::new(),
        };
        if let Err(rejection) = self.cluster.apply(Command::PutRequirements(declaration)) {
            self.measures.reject(job, rejection.to_string());
            return self.apply(Command::DeleteJob { id });
        }
        self.present.insert(id, Present { job, held: 0, since, run_ms, left_ms: run_ms, slot_ms: 0.0 });
        Ok(())
    }

    fn schedule(&mut self) -> Result<(), ReplayError> {
        while let Some(decision) = self.cluster.decide() {
            match decision {
                Decision::Commands(_, commands) => {
                    commands.into_iter().try_for_each(|next| self.apply(next))?
                }
                Decision::WouldPreempt(_, victims) => self.measures.observed_victims.extend(victims),
                _ => unreachable!("jobs only declare requirements"),
            }
        }
        Ok(())
    }

    fn apply(&mut self, command: Command) -> Result<(), ReplayError> {
        let mut last = None;
        for event in &self.cluster.apply(command).map_err(ReplayError::Decision)? {
            if let Event::AllocationEnded { reason: EndReason::Revoked(_), .. } = event {
                self.measures.preemptions += 1;
            }
            if let Event::AllocationGranted { job, .. } | Event::AllocationEnded { job, .. } = event
                && last.replace(job) != Some(job)
            {
                self.follow(job);
            }
        }
        Ok(())
    }

    /// Starts or interrupts a job after its slots have changed.
    fn follow(&mut self, id: &JobId) {
        let state = &self.cluster.state;
        let Some((present, job)) = self.present.get_mut(id).zip(state.jobs().get(id)) else { return };
        present.advance(state.now());
        let before = present.ends_at();
        present.held = u32::try_from(job.usage.slots).unwrap_or(u32::MAX);
        match (before, present.ends_at()) {
            (None, Some(at)) => {
                self.ends.insert((at, id.clone()));
            }
            (Some(at), None) => {
                self.ends.remove(&(at, id.clone()));
                self.measures.interruptions += 1;
            }
            _ => {}
        }
    }
}
