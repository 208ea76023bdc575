//! Synthetic loads. Jobs arrive as a Poisson process whose rate follows from the size of the fleet, or in
//! bursts.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use slotkeeper_state::{Labels, Offer, QueueName, ResourceProfile, ResourceSum};

use crate::trace::{Job, NodeGroup, Trace, dynamic, gpu, profile};

/// The share of the scarcest resource that the jobs ask for over time.
const OFFERED_LOAD: f64 = 0.85;
const MINUTE_MS: f64 = 60_000.0;
/// A burst and a pause of the bursty load: the mean length, and the mean time between two jobs.
const PHASES_MS: [(f64, f64); 2] = [(20.0 * MINUTE_MS, 10_000.0), (60.0 * MINUTE_MS, 200_000.0)];

/// A kind of synthetic load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Load {
    /// Long elastic jobs without a time limit.
    Streaming,
    /// Short gangs with a generous time limit.
    Batch,
    /// Gangs on GPUs, some of them long, and urgent experiments.
    MlTraining,
    /// Small gangs of default slots, in bursts.
    Bursty,
}

/// A trace of `jobs` jobs for `nodes`, or for a fleet that suits the load. The same arguments give the same
/// trace.
pub fn generate(load: Load, jobs: u32, seed: u64, nodes: Option<Vec<NodeGroup>>) -> Trace {
    let mut random = StdRng::seed_from_u64(seed);
    let nodes = nodes.unwrap_or_else(|| vec![load.fleet()]);
    let mut jobs: Vec<Job> =
        (1..=jobs).map(|line| Job { line: line.into(), ..load.job(&mut random) }).collect();
    if nodes.iter().any(|group| !group.devices.is_empty()) {
        jobs.iter_mut().for_each(ask_for_devices);
    }
    if load == Load::Bursty {
        arrive_in_bursts(&mut jobs, &mut random);
        return Trace { nodes, jobs, notes: Vec::new() };
    }
    let gap_ms = busy_ms(&jobs, &nodes) / OFFERED_LOAD / jobs.len() as f64;
    let mut now_ms = 0.0;
    for job in &mut jobs {
        job.submit_ms = now_ms as u64;
        now_ms += exponential(&mut random, gap_ms);
    }
    Trace { nodes, jobs, notes: Vec::new() }
}

/// Turns the job's resource `gpu` into whole devices.
fn ask_for_devices(job: &mut Job) {
    let count = job.profile.as_ref().and_then(|profile| u32::try_from(*profile.extended().get(&gpu())?).ok());
    job.devices.0.extend(count.map(|count| (gpu(), count * 1000)));
    job.profile = job.profile.take().map(|profile| profile.with_extended(gpu(), 0));
}

fn exponential(random: &mut StdRng, mean: f64) -> f64 {
    -mean * (1.0 - random.random::<f64>()).ln()
}

/// A Poisson process whose rate changes with the phase.
fn arrive_in_bursts(jobs: &mut [Job], random: &mut StdRng) {
    let (mut now_ms, mut phase) = (0.0, 0);
    for job in jobs {
        job.submit_ms = now_ms as u64;
        loop {
            let (length_ms, gap_ms) = PHASES_MS[phase];
            let (change_ms, arrival_ms) = (exponential(random, length_ms), exponential(random, gap_ms));
            now_ms += change_ms.min(arrival_ms);
            if arrival_ms <= change_ms {
                break;
            }
            phase = 1 - phase;
        }
    }
}

/// How long the jobs would keep all of the scarcest resource busy.
fn busy_ms(jobs: &[Job], nodes: &[NodeGroup]) -> f64 {
    let (mut work, offered) = (ResourceSum::default(), crate::measures::offered(nodes));
    for job in jobs {
        work.add(1, &job.profile.clone().unwrap_or_default(), job.run_ms * u64::from(job.desired));
        work.add(0, &job.devices.charge(), job.run_ms * u64::from(job.desired));
    }
    offered.iter().map(|(resource, total)| work.get(resource) as f64 / total).fold(0.0, f64::max)
}

impl Load {
    fn fleet(self) -> NodeGroup {
        let (count, offer) = match self {
            Self::Streaming | Self::Batch => (32, dynamic(profile(16_000, 64 << 10, 0))),
            Self::MlTraining => (16, dynamic(profile(96_000, 768 << 10, 8))),
            Self::Bursty => (32, Offer::Static { slots: 8, slot_profile: ResourceProfile::default() }),
        };
        NodeGroup { count, offer, labels: Labels::new(), devices: Vec::new() }
    }

    fn job(self, random: &mut StdRng) -> Job {
        let tenant = ["team-a", "team-a", "team-a", "team-b", "team-b", "team-c"][random.random_range(0..6)];
        let job = Job { tenant: QueueName::new(tenant).ok(), ..Job::default() };
        match self {
            Self::Streaming => {
                let (desired, cores): (u32, u64) =
                    (2 << random.random_range(0..5), random.random_range(1..=2));
                let run_ms = minutes(random, 60.0, 48.0 * 60.0);
                let profile = Some(profile(cores * 1000, cores * 4096, 0));
                Job { min: desired / 2, desired, run_ms, profile, ..job }
            }
            Self::Batch => {
                let (slots, run_ms) = (1 << random.random_range(0..8), minutes(random, 1.0, 240.0));
                let max_duration_ms = Some((run_ms as f64 * random.random_range(1.0..4.0)) as u64);
                let profile = Some(profile(1000, 1024 << random.random_range(0..3), 0));
                Job { min: slots, desired: slots, run_ms, max_duration_ms, profile, ..job }
            }
            Self::Bursty => {
                let (slots, run_ms) = (1 << random.random_range(0..4), minutes(random, 1.0, 30.0));
                Job { min: slots, desired: slots, run_ms, ..job }
            }
            Self::MlTraining => {
                let (slots, gpus, priority, run_ms) = match random.random_range(0..10) {
                    0..6 => (1, 1, 10, minutes(random, 2.0, 120.0)),
                    6..9 => (1, 2 << random.random_range(0..3), 0, minutes(random, 30.0, 12.0 * 60.0)),
                    _ => (2 << random.random_range(0..3), 8, 0, minutes(random, 60.0, 48.0 * 60.0)),
                };
                let profile = Some(profile(gpus * 8000, gpus * (64 << 10), gpus));
                Job { min: slots, desired: slots, priority, run_ms, profile, ..job }
            }
        }
    }
}

/// A log-uniform time in milliseconds: many short ones, and a few long ones.
fn minutes(random: &mut StdRng, least: f64, most: f64) -> u64 {
    (random.random_range(least.ln()..most.ln()).exp() * MINUTE_MS) as u64
}
