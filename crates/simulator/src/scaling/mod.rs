//! Thresholds for a pool: planned from a `model` of its `demand`, or learned by the `advisor` in replays.
//!
//! Both only return a [`Proposal`]. `docs/operating/simulator.md` is the reference.

mod advisor;
mod demand;
mod model;

pub use advisor::{Training, advise};
use demand::Arrival;
pub use demand::{Demand, Rates};
pub use model::{DISCOUNT, Model, Problem};
use serde::Serialize;
use slotkeeper_api::capacity::pools::{ThresholdStep, Thresholds};
use slotkeeper_api::units::DurationText;

use crate::pools::BOOT_MS;
use crate::replay::ReplayError;
use crate::trace::{Job, Trace};

/// The solver's time grows with the workers, and with the square of the slots.
const WORKERS_MAX: u32 = 256;
const CAPACITY_MAX: usize = 4_096;
const JOBS_PER_HOUR_MAX: f64 = 1e6;
/// The highest price for an hour, as for a pool.
pub const PRICE_MAX: f64 = 1e6;

/// Why there is no proposal.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum ScalingError {
    /// An input is out of its range, which the text states.
    #[error("{0}")]
    Range(String),
    /// The queue would grow without end, whatever the thresholds are.
    #[error("the jobs need {load:.1} slots on average, and the full pool has only {capacity}")]
    Overload {
        /// The mean number of slots that the jobs need.
        load: f64,
        /// The slots of the full pool.
        capacity: usize,
    },
    /// A replay of the training has failed.
    #[error(transparent)]
    Replay(#[from] ReplayError),
}

/// Settings for a pool, and the load that they are meant for.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Proposal {
    /// Jobs that arrive in an hour.
    pub jobs_per_hour: f64,
    /// How long a slot is held on average.
    pub duration_s: f64,
    /// The mean slots of a job.
    pub job_slots: f64,
    /// The pool's `idle_timeout`.
    pub idle_timeout: DurationText,
    /// The pool's `thresholds`.
    pub thresholds: Thresholds,
}

fn require(holds: bool, range: impl Into<String>) -> Result<(), ScalingError> {
    if holds { Ok(()) } else { Err(ScalingError::Range(range.into())) }
}

impl Problem {
    fn check(&self) -> Result<(), ScalingError> {
        require((1..=WORKERS_MAX).contains(&self.max), format!("a plan is for 1 to {WORKERS_MAX} workers"))?;
        let slots = format!("a plan is for 1 to {CAPACITY_MAX} slots in all, not {}", self.capacity());
        require((1..=CAPACITY_MAX).contains(&self.capacity()), slots)?;
        require(BOOT_MS.contains(&self.boot_ms), "a boot time is 1s to 1h")?;
        let prices = [self.cost_per_hour, self.wait_cost_per_hour];
        require(
            prices.iter().all(|price| (0.0..=PRICE_MAX).contains(price)),
            format!("a price is 0 to {PRICE_MAX}"),
        )
    }

    fn check_load(&self, rates: &Rates) -> Result<(), ScalingError> {
        let (load, capacity) = (rates.load(), self.capacity());
        if load < capacity as f64 { Ok(()) } else { Err(ScalingError::Overload { load, capacity }) }
    }

    /// The jobs that the full pool can run, in the order of their arrival.
    fn jobs_of<'a>(&self, trace: &'a Trace) -> Vec<&'a Job> {
        let fits = |job: &&Job| (1..=self.capacity()).contains(&(job.desired as usize));
        let mut jobs: Vec<&Job> = trace.jobs.iter().filter(fits).collect();
        jobs.sort_by_key(|job| job.submit_ms);
        jobs
    }

    /// The loads at which `policy`, which gives the next number of workers for a load and workers, starts and
    /// stops one.
    fn thresholds(&self, policy: impl Fn(usize, usize) -> usize) -> Thresholds {
        let (mut steps, capacity) = (Vec::<ThresholdStep>::new(), self.capacity());
        for workers in 0..=self.max as usize {
            let first_with = |least| {
                (0..=capacity).find(|load| policy(*load, workers) >= least).unwrap_or(capacity + 1) as u32
            };
            let stop_below = first_with(workers).min(steps.last().map_or(0, |before| before.start_at));
            steps.push(ThresholdStep { start_at: first_with(workers + 1), stop_below });
        }

        let mut thresholds = Thresholds::default();
        thresholds.steps = steps;
        // The load does not show that a gang fits nowhere, so demand must start workers by itself.
        thresholds.wait_max = Some(DurationText { ms: 0 });
        thresholds
    }

    fn proposal(&self, rates: &Rates, policy: impl Fn(usize, usize) -> usize) -> Proposal {
        Proposal {
            jobs_per_hour: rates.jobs_per_hour,
            duration_s: rates.duration_ms / 1000.0,
            job_slots: rates.job_slots,
            // In the model a decision holds for one period.
            idle_timeout: DurationText { ms: self.boot_ms },
            thresholds: self.thresholds(policy),
        }
    }
}

impl Demand {
    /// Poisson arrivals at `rates`.
    ///
    /// # Errors
    /// An input is out of range, or the pool is too small.
    pub fn given(problem: &Problem, rates: Rates) -> Result<Self, ScalingError> {
        problem.check()?;
        let Rates { jobs_per_hour, duration_ms, job_slots } = rates;
        let rate = format!("the jobs per hour are above 0 and at most {JOBS_PER_HOUR_MAX}");
        require(jobs_per_hour > 0.0 && jobs_per_hour <= JOBS_PER_HOUR_MAX, rate)?;
        require(duration_ms >= 1.0, "a duration is at least 1ms")?;
        let fits = job_slots.fract() == 0.0 && (1.0..=problem.capacity() as f64).contains(&job_slots);
        require(fits, format!("a job has 1 to {} slots, as many as the full pool", problem.capacity()))?;
        problem.check_load(&rates)?;
        Ok(Self::of_rates(*problem, rates))
    }

    /// The arrivals of `trace`. Each slot counts as a default slot, and jobs larger than the full pool are
    /// left out.
    ///
    /// # Errors
    /// An input is out of range, or the pool is too small.
    pub fn measured(problem: &Problem, trace: &Trace) -> Result<Self, ScalingError> {
        problem.check()?;
        let arrival =
            |job: &Job| Arrival { at_ms: job.submit_ms, run_ms: job.cut_run_ms(), slots: job.desired };
        let arrivals: Vec<Arrival> = problem.jobs_of(trace).into_iter().map(arrival).collect();
        require(
            !arrivals.is_empty(),
            format!("no job fits the {} slots of the full pool", problem.capacity()),
        )?;
        let demand = Self::of_arrivals(*problem, &arrivals);
        problem.check_load(&demand.rates)?;
        Ok(demand)
    }

    /// The Markov decision process for this demand.
    pub fn model(&self) -> Model {
        Model::of(self)
    }

    /// The thresholds of the model's best policy.
    pub fn plan(&self) -> Proposal {
        let policy = self.model().solve();
        self.problem.proposal(&self.rates, |load, workers| policy[load][workers])
    }
}
