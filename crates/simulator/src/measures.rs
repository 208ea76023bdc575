//! What a replay records: the ends of jobs, and use and backlog over time.

use std::collections::BTreeSet;

use slotkeeper_state::{AllocationId, LogicalTime, Offer, Resource, ResourceSum, State};

use crate::trace::{Job, NodeGroup};

/// Above this many samples, they are thinned to half as many.
const SAMPLES_MAX: usize = 400;

pub(crate) struct Finished<'a> {
    pub(crate) job: &'a Job,
    pub(crate) at: LogicalTime,
    /// The slots that it held, summed over time.
    /// Its run time, cut to its time limit.
    pub(crate) run_ms: u64,
    pub(crate) slot_ms: f64,
}

/// Sums over the time since the start. The difference of two samples gives the means between them.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Sample {
    pub(crate) elapsed_ms: u64,
    /// For each offered resource, the share in use.
    pub(crate) used_ms: Vec<f64>,
    pub(crate) waiting_jobs_ms: f64,
    pub(crate) worker_ms: f64,
    pub(crate) cost_micros_ms: f64,
}

#[derive(Default)]
pub(crate) struct Measures<'a> {
    start: LogicalTime,
    pub(crate) offered: Vec<(Resource, f64)>,
    pub(crate) sums: Sample,
    /// The sums when the last job ended.
    pub(crate) total: Sample,
    pub(crate) samples: Vec<Sample>,
    spacing_ms: u64,
    pub(crate) finished: Vec<Finished<'a>>,
    pub(crate) unfinished: Vec<&'a Job>,
    pub(crate) rejected: usize,
    pub(crate) first_rejection: Option<String>,
    /// Jobs whose tenant has no queue.
    pub(crate) without_queue: usize,
    pub(crate) preemptions: u64,
    pub(crate) interruptions: u64,
    pub(crate) observed_victims: BTreeSet<AllocationId>,
    pub(crate) workers_started: u64,
    /// The workers of pools that are paid for now, and their price for an hour.
    pub(crate) workers: u32,
    pub(crate) cost_micros: u64,
}

/// The fleet's resources. Slots count only if every TaskManager has a fixed number of them.
pub(crate) fn offered(nodes: &[NodeGroup]) -> Vec<(Resource, f64)> {
    let has_slots = nodes.iter().all(|group| matches!(group.offer, Offer::Static { .. }));
    let mut sum = ResourceSum::default();
    for NodeGroup { count, offer, devices, .. } in nodes {
        let slots = if has_slots { offer.slots_max() } else { 0 };
        sum.add(slots.into(), &offer.total().unwrap_or_default(), (*count).into());
        sum.add(0, &slotkeeper_state::DeviceRoom::of(devices).total(), (*count).into());
    }
    sum.iter().map(|(resource, total)| (resource, total as f64)).collect()
}

impl<'a> Measures<'a> {
    pub(crate) fn new(nodes: &[NodeGroup], start: LogicalTime) -> Self {
        let offered = offered(nodes);
        let sums = Sample { used_ms: vec![0.0; offered.len()], ..Sample::default() };
        Self { start, offered, samples: vec![sums.clone()], sums, spacing_ms: 1, ..Self::default() }
    }

    /// Counts the time until `now`, during which `state` and the number of waiting jobs hold.
    pub(crate) fn advance(&mut self, state: &State, now: LogicalTime, waiting_jobs: usize) {
        let elapsed_ms = now.0 - self.start.0;
        let passed_ms = (elapsed_ms - self.sums.elapsed_ms) as f64;
        self.sums.elapsed_ms = elapsed_ms;
        self.sums.waiting_jobs_ms += waiting_jobs as f64 * passed_ms;
        self.sums.worker_ms += f64::from(self.workers) * passed_ms;
        self.sums.cost_micros_ms += self.cost_micros as f64 * passed_ms;
        for queue in state.queues().values().filter(|queue| queue.policy.parent.is_none()) {
            for (sum, (resource, total)) in self.sums.used_ms.iter_mut().zip(&self.offered) {
                *sum += queue.used.amount(resource) as f64 / total * passed_ms;
            }
        }
        if self.samples.last().is_none_or(|last| elapsed_ms >= last.elapsed_ms + self.spacing_ms) {
            self.samples.push(self.sums.clone());
        }
        if self.samples.len() > SAMPLES_MAX {
            self.spacing_ms = elapsed_ms / (SAMPLES_MAX as u64 / 2);
            self.samples.dedup_by_key(|sample| sample.elapsed_ms / self.spacing_ms);
        }
    }

    pub(crate) fn finish(&mut self, finished: Finished<'a>) {
        self.finished.push(finished);
        self.total.clone_from(&self.sums);
    }

    pub(crate) fn reject(&mut self, job: &Job, cause: String) {
        self.rejected += 1;
        self.first_rejection.get_or_insert_with(|| format!("line {}: {cause}", job.line));
    }
}
