//! The figures of one replay. Its serialized form is the output of `slotkeeper sim --output json`.

use std::collections::BTreeMap;

use serde::Serialize;
use slotkeeper_state::state::DEFAULT_QUEUE;

use crate::cluster::Configuration;
use crate::measures::{Finished, Measures, Sample};
use crate::replay::ReplayError;
use crate::trace::Trace;

/// Shorter runs count as this long in the bounded slowdown, as is usual in the literature.
const SLOWDOWN_RUN_MIN_MS: u64 = 10_000;
/// Points of the distribution of waits.
const QUANTILES: u32 = 200;
const HOUR_MS: f64 = 3_600_000.0;

/// The result of a replay. Waits, slowdown and fairness are of the jobs that finished.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Summary {
    /// The name of the configuration.
    pub configuration: String,
    /// Jobs that finished.
    pub jobs: usize,
    /// Jobs that still waited at the end.
    pub jobs_unfinished: usize,
    /// Jobs that a server would refuse.
    pub jobs_rejected: usize,
    /// The mean of the time in which a job was present and did not run.
    pub wait_mean_s: f64,
    /// Its median.
    pub wait_p50_s: f64,
    /// Its 95th percentile.
    pub wait_p95_s: f64,
    /// Its maximum.
    pub wait_max_s: f64,
    /// The mean of max(1, (wait + run) / max(run, 10 s)).
    pub bounded_slowdown_mean: f64,
    /// The time from the first arrival to the last end.
    pub makespan_s: f64,
    /// The highest of `utilization_by_resource`.
    pub utilization: f64,
    /// The mean share of each resource that was allocated during the makespan.
    pub utilization_by_resource: BTreeMap<String, f64>,
    /// Jain's index of the tenants' `served`: 1 if all are equal, and 1/n at the least.
    pub fairness: f64,
    /// Slots that were revoked.
    pub preemptions: u64,
    /// Slots that the mode `observe` would have revoked.
    pub preemptions_observed: usize,
    /// How often a running job fell below its minimum.
    pub interruptions: u64,
    /// What the pools and the waits cost; missing without pools.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub costs: Option<Costs>,
    /// The figures of each tenant.
    pub tenants: BTreeMap<String, TenantSummary>,
    /// What was skipped or simplified, in words.
    pub notes: Vec<String>,
    #[serde(skip)]
    pub(crate) curves: Curves,
}

/// The costs during the makespan.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Costs {
    /// Workers that the pools started.
    pub workers_started: u64,
    /// Their time from the decision to start them until they stopped.
    pub worker_hours: f64,
    /// The waits of all jobs, also of those that never finished.
    pub wait_hours: f64,
    /// The worker hours at the pools' prices.
    pub machines: f64,
    /// The wait hours at the configuration's price.
    pub waiting: f64,
    /// The sum of both.
    pub total: f64,
}

impl Costs {
    fn of(measures: &Measures<'_>, wait_cost_per_hour: f64) -> Self {
        let (sums, workers_started) = (&measures.total, measures.workers_started);
        let (worker_hours, wait_hours) = (sums.worker_ms / HOUR_MS, sums.waiting_jobs_ms / HOUR_MS);
        let (machines, waiting) = (sums.cost_micros_ms / 1e6 / HOUR_MS, wait_hours * wait_cost_per_hour);
        Self { workers_started, worker_hours, wait_hours, machines, waiting, total: machines + waiting }
    }
}

/// The figures of one tenant's finished jobs.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[non_exhaustive]
pub struct TenantSummary {
    /// Their number.
    pub jobs: usize,
    /// Their mean wait.
    pub wait_mean_s: f64,
    /// Their longest wait.
    pub wait_max_s: f64,
    /// The slot time that they held, divided by the slot time that they wanted while present.
    pub served: f64,
}

/// The points of the plots.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Curves {
    /// Seconds, and the percentage in use of the resource with the highest utilization.
    pub(crate) used: Vec<(f64, f64)>,
    /// Seconds, and waiting jobs.
    pub(crate) waiting: Vec<(f64, f64)>,
    /// Seconds, and the percentage of jobs that waited at most that long.
    pub(crate) waits: Vec<(f64, f64)>,
}

impl Finished<'_> {
    fn present_ms(&self) -> f64 {
        (self.at.0 - self.job.submit_ms) as f64
    }

    fn wait_s(&self) -> f64 {
        (self.present_ms() - self.run_ms as f64) / 1000.0
    }

    fn slowdown(&self) -> f64 {
        (self.present_ms() / self.run_ms.max(SLOWDOWN_RUN_MIN_MS) as f64).max(1.0)
    }
}

impl Summary {
    pub(crate) fn of(
        measures: &Measures<'_>,
        trace: &Trace,
        configuration: &Configuration,
    ) -> Result<Self, ReplayError> {
        let Measures { finished, total, .. } = measures;
        let notes = notes(measures, configuration);
        if finished.is_empty() {
            return Err(ReplayError::NothingRan(notes.join("; ")));
        }
        let mut waits: Vec<f64> = finished.iter().map(Finished::wait_s).collect();
        waits.sort_by(f64::total_cmp);
        let quantile =
            |share: f64| waits[((share * waits.len() as f64).ceil() as usize).clamp(1, waits.len()) - 1];
        let shares = (0..=QUANTILES).map(|step| f64::from(step) / f64::from(QUANTILES));
        let utilizations: Vec<f64> =
            total.used_ms.iter().map(|used| used / total.elapsed_ms.max(1) as f64).collect();
        let utilization = utilizations.iter().copied().fold(0.0, f64::max);
        let busiest = utilizations.iter().position(|share| *share == utilization);
        let tenants = tenants(finished);
        let served = || tenants.values().map(|tenant| tenant.served);
        Ok(Self {
            configuration: configuration.name.clone(),
            jobs: finished.len(),
            jobs_unfinished: measures.unfinished.len(),
            jobs_rejected: measures.rejected,
            wait_mean_s: mean(waits.iter().copied()),
            wait_p50_s: quantile(0.5),
            wait_p95_s: quantile(0.95),
            wait_max_s: quantile(1.0),
            bounded_slowdown_mean: mean(finished.iter().map(Finished::slowdown)),
            makespan_s: total.elapsed_ms as f64 / 1000.0,
            utilization,
            utilization_by_resource: measures
                .offered
                .iter()
                .map(|(name, _)| {
                    name.to_string()
                        .trim_end_matches(slotkeeper_api::capacity::devices::RESOURCE_SUFFIX)
                        .to_owned()
                })
                .zip(utilizations)
                .collect(),
            fairness: ratio(mean(served()).powi(2), mean(served().map(|served| served * served))),
            preemptions: measures.preemptions,
            preemptions_observed: measures.observed_victims.len(),
            interruptions: measures.interruptions,
            costs: (!configuration.pools.pools.is_empty())
                .then(|| Costs::of(measures, configuration.wait_cost_per_hour)),
            tenants,
            notes: trace.notes.iter().cloned().chain(notes).collect(),
            curves: Curves {
                used: over_time(measures, |sums| busiest.map_or(0.0, |index| sums.used_ms[index] * 100.0)),
                waiting: over_time(measures, |sums| sums.waiting_jobs_ms),
                waits: shares.map(|share| (quantile(share), share * 100.0)).collect(),
            },
        })
    }
}

fn mean(values: impl ExactSizeIterator<Item = f64>) -> f64 {
    let count = values.len() as f64;
    values.sum::<f64>() / count
}

/// A share of nothing is whole.
fn ratio(part: f64, whole: f64) -> f64 {
    if whole > 0.0 { part / whole } else { 1.0 }
}

fn tenants(finished: &[Finished<'_>]) -> BTreeMap<String, TenantSummary> {
    let mut by_tenant: BTreeMap<&str, Vec<&Finished<'_>>> = BTreeMap::new();
    for end in finished {
        by_tenant
            .entry(end.job.tenant.as_ref().map_or(DEFAULT_QUEUE, |name| name.as_str()))
            .or_default()
            .push(end);
    }
    let summary = |ends: &[&Finished<'_>]| TenantSummary {
        jobs: ends.len(),
        wait_mean_s: mean(ends.iter().map(|end| end.wait_s())),
        wait_max_s: ends.iter().map(|end| end.wait_s()).fold(0.0, f64::max),
        served: ratio(
            ends.iter().map(|end| end.slot_ms).sum(),
            ends.iter().map(|end| f64::from(end.job.desired) * end.present_ms()).sum(),
        ),
    };
    by_tenant.iter().map(|(name, ends)| ((*name).to_owned(), summary(ends))).collect()
}

fn notes(measures: &Measures<'_>, configuration: &Configuration) -> Vec<String> {
    let Measures { rejected, unfinished, without_queue, .. } = measures;
    let rejected = measures
        .first_rejection
        .as_ref()
        .map(|first| format!("jobs rejected: {rejected}, the first on {first}"));
    let unfinished = unfinished.iter().map(|job| job.line).min().map(|line| {
        format!(
            "jobs that never fit the fleet or their queue: {}, the first on line {line}",
            unfinished.len()
        )
    });
    let without_queue = (*without_queue > 0 && !configuration.queues.put.is_empty()).then(|| {
        format!("jobs in the queue `default` because no queue has their tenant's name: {without_queue}")
    });
    [rejected, unfinished, without_queue].into_iter().flatten().collect()
}

/// A step curve of the means between the samples.
fn over_time(measures: &Measures<'_>, sum: impl Fn(&Sample) -> f64) -> Vec<(f64, f64)> {
    let earlier = measures.samples.iter().filter(|sample| sample.elapsed_ms < measures.total.elapsed_ms);
    let samples: Vec<&Sample> = earlier.chain([&measures.total]).collect();
    let step = |pair: &[&Sample]| {
        let mean = (sum(pair[1]) - sum(pair[0])) / (pair[1].elapsed_ms - pair[0].elapsed_ms) as f64;
        [pair[0], pair[1]].map(|sample| (sample.elapsed_ms as f64 / 1000.0, mean))
    };
    samples.windows(2).flat_map(step).collect()
}
