//! Learns by Q-learning, in replays of a trace, how many slots a pool should keep free at each load.
//!
//! It needs no model, so it also sees what the planner does not: fragmentation, and bursts that last many
//! boot times.

use std::collections::BTreeMap;
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use slotkeeper_api::capacity::pools::PoolSpec;
use slotkeeper_api::cluster::settings::SettingsChange;
use slotkeeper_api::units::DurationText;
use slotkeeper_scheduler::Registry;
use slotkeeper_state::pool::PoolConfig;
use slotkeeper_state::{Name, PoolName};

use super::{Demand, Problem, Proposal, ScalingError, require};
use crate::cluster::Configuration;
use crate::pools::Pools;
use crate::replay::{Replay, ReplayError};
use crate::trace::{Job, Trace};

/// The actions: how much to keep free, in halves of a worker.
const HEADROOMS: [usize; 6] = [0, 1, 2, 4, 8, 16];
/// An action holds for so many boot times, so that most of its effect falls into its own step.
const STEP_BOOTS: u64 = 3;
const DISCOUNT: f64 = 0.8;
/// The share of random actions.
const EXPLORATION: f64 = 0.2;
/// The n-th update of a value has the weight n to the power of this.
const LEARNING_DECAY: f64 = -0.7;
/// Steps of all episodes together.
const STEPS_MAX: u64 = 50_000_000;

/// How the advisor trains.
#[derive(Debug, Clone, Default)]
pub struct Training {
    /// Replays of the trace.
    pub episodes: u32,
    /// The seed of the random actions.
    pub seed: u64,
    /// The strategy and the other settings of the scheduler.
    pub settings: SettingsChange,
}

/// The class of the load, and the action before.
type Situation = (u32, usize);
type ByAction<T> = [T; HEADROOMS.len()];

struct Learner {
    problem: Problem,
    random: StdRng,
    /// The estimated cost from here on, and its number of updates. It starts at 0, so each action is tried.
    values: BTreeMap<Situation, ByAction<(f64, f64)>>,
    /// By class of load: how often each action was the best one in this episode.
    chosen: BTreeMap<u32, ByAction<u64>>,
}

/// Trains on `trace`, and proposes for each class of load the headroom that it chose most in the last
/// episode.
///
/// # Errors
/// An input is out of range, the pool is too small, or a replay fails.
pub fn advise(
    problem: &Problem,
    trace: &Trace,
    training: &Training,
    registry: &Registry,
) -> Result<Proposal, ScalingError> {
    let rates = Demand::measured(problem, trace)?.rates;
    let plain = |job: &Job| Job {
        profile: None,
        devices: Default::default(),
        constraints: Vec::new(),
        ..job.clone()
    };
    let trace = Trace { jobs: problem.jobs_of(trace).into_iter().map(plain).collect(), ..Trace::default() };
    let span_ms = trace.jobs[trace.jobs.len() - 1].submit_ms - trace.jobs[0].submit_ms;
    let steps = span_ms / (STEP_BOOTS * problem.boot_ms) + 1;
    let all = steps.saturating_mul(training.episodes.into());
    let range = format!("a training has 1 to {STEPS_MAX} steps, and each episode of this trace has {steps}");
    require((1..=STEPS_MAX).contains(&all), range)?;
    let settings = training.settings.clone();
    let configuration = Configuration { pools: pools(problem, 0), settings, ..Configuration::default() };
    let mut actions = Vec::new();
    for halves in HEADROOMS {
        actions.extend(pools(problem, halves).configs().map_err(ReplayError::Configuration)?);
    }
    let random = StdRng::seed_from_u64(training.seed);
    let mut learner = Learner { problem: *problem, random, values: BTreeMap::new(), chosen: BTreeMap::new() };
    for _ in 0..training.episodes {
        learner.train(Replay::new(&trace, &configuration, registry)?, &actions, steps)?;
    }
    Ok(problem.proposal(&rates, |load, _| workers_with(problem, load, learner.headroom(load))))
}

fn workers_with(problem: &Problem, load: usize, halves: usize) -> usize {
    problem.workers_for(load + (halves * problem.slots as usize).div_ceil(2)).min(problem.max as usize)
}

/// One pool that keeps the same headroom at every load.
fn pools(problem: &Problem, halves: usize) -> Pools {
    let name = PoolName::new("trained").expect("the name is valid");
    let mut spec = PoolSpec::new(Name::new("simulated").expect("the name is valid"), problem.max);
    spec.template.slots = Some(problem.slots);
    spec.cost_per_hour = problem.cost_per_hour;
    spec.idle_timeout = Some(DurationText { ms: problem.boot_ms });
    spec.start_timeout = Some(DurationText { ms: 2 * problem.boot_ms });
    spec.thresholds = Some(problem.thresholds(|load, _| workers_with(problem, load, halves)));
    let boot_times = BTreeMap::from([(name.clone(), DurationText { ms: problem.boot_ms })]);
    Pools { pools: BTreeMap::from([(name, spec)]), boot_times }
}

impl Learner {
    fn train(
        &mut self,
        mut replay: Replay<'_>,
        actions: &[(PoolName, Arc<PoolConfig>)],
        steps: u64,
    ) -> Result<(), ReplayError> {
        self.chosen.clear();
        let (mut situation, mut spent): (Situation, f64) = ((0, 0), 0.0);
        for _ in 0..steps {
            let (best, _) = self.best(situation);
            self.chosen.entry(situation.0).or_default()[best] += 1;
            let explores = self.random.random_bool(EXPLORATION);
            let action = if explores { self.random.random_range(0..HEADROOMS.len()) } else { best };
            if action != situation.1 {
                replay.put_pool(actions[action].clone())?;
            }
            replay.run_for(STEP_BOOTS * self.problem.boot_ms)?;
            let (next, total) = ((self.class(replay.load()), action), self.avoidable_cost(&replay));
            let target = total - spent + DISCOUNT * self.best(next).1;
            let (value, updates) = &mut self.values.entry(situation).or_default()[action];
            *updates += 1.0;
            *value += updates.powf(LEARNING_DECAY) * (target - *value);
            (situation, spent) = (next, total);
        }
        Ok(())
    }

    /// The cost so far, without that of the slots in use: no action changes it, and it would only add noise.
    fn avoidable_cost(&self, replay: &Replay<'_>) -> f64 {
        let (problem, sums) = (&self.problem, replay.sums());
        let busy_worker_ms = sums.used_ms.first().map_or(0.0, |share_ms| share_ms * f64::from(problem.max));
        (sums.worker_ms - busy_worker_ms) * problem.cost_per_hour
            + sums.waiting_jobs_ms * problem.wait_cost_per_hour
    }

    /// The load needs 0, 1, 2 to 3, 4 to 7, ... workers.
    fn class(&self, load: usize) -> u32 {
        self.problem.workers_for(load.min(self.problem.capacity())).checked_ilog2().map_or(0, |log| log + 1)
    }

    fn best(&self, situation: Situation) -> (usize, f64) {
        let values = self.values.get(&situation).copied().unwrap_or_default().map(|(value, _)| value);
        values.into_iter().enumerate().min_by(|one, other| one.1.total_cmp(&other.1)).unwrap_or_default()
    }

    /// A load that the training never saw gets none.
    fn headroom(&self, load: usize) -> usize {
        let counts = self.chosen.get(&self.class(load)).copied().unwrap_or_default();
        counts
            .into_iter()
            .zip(HEADROOMS)
            .rev()
            .max_by_key(|(count, _)| *count)
            .map_or(0, |(_, halves)| halves)
    }
}
