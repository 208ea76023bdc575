//! What arrives in one period of the model, computed from rates or measured from a trace.

use std::collections::BTreeMap;

use super::model::Problem;

/// Smaller probabilities are dropped, which keeps the sums short.
pub(super) const NEGLIGIBLE: f64 = 1e-12;

/// One job as the model sees it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Arrival {
    pub(super) at_ms: u64,
    pub(super) run_ms: u64,
    pub(super) slots: u32,
}

/// The averages of a load.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Rates {
    /// Jobs that arrive in an hour.
    pub jobs_per_hour: f64,
    /// How long a slot is held.
    pub duration_ms: f64,
    /// The slots of a job.
    pub job_slots: f64,
}

/// What arrives at a pool in one period, which is its boot time.
#[derive(Debug, Clone)]
pub struct Demand {
    pub(super) problem: Problem,
    pub(super) rates: Rates,
    /// By number of slots: the probability that the period's arrivals hold so many at its end.
    pub(super) added: BTreeMap<usize, f64>,
    /// By number of slots: the jobs that need so many, together with the period's earlier arrivals that still
    /// run.
    pub(super) needed: BTreeMap<usize, f64>,
    /// The probability that a held slot is still held one period later.
    pub(super) survival: f64,
}

impl Rates {
    /// The mean number of slots in use if no job waits.
    pub fn load(&self) -> f64 {
        self.jobs_per_hour / 3.6e6 * self.duration_ms * self.job_slots
    }
}

impl Demand {
    /// Poisson arrivals of equal jobs with exponential durations. The load must be finite.
    pub(super) fn of_rates(problem: Problem, rates: Rates) -> Self {
        let (period_ms, slots) = (problem.boot_ms as f64, rates.job_slots as usize);
        let survival = (-period_ms / rates.duration_ms).exp();
        let (running, arriving) = (rates.load() / rates.job_slots, rates.jobs_per_hour / 3.6e6 * period_ms);
        let added = poisson(running * (1.0 - survival)).map(|(jobs, chance)| (jobs * slots, chance));
        let earlier = poisson(running * (1.0 - survival.sqrt()));
        let needed = earlier.map(|(jobs, chance)| ((jobs + 1) * slots, chance * arriving));
        Self { problem, rates, added: added.collect(), needed: needed.collect(), survival }
    }

    /// Cuts the arrivals into periods and counts, so that gangs and bursts keep their sizes. They must be
    /// sorted and not empty.
    pub(super) fn of_arrivals(problem: Problem, arrivals: &[Arrival]) -> Self {
        let period_ms = problem.boot_ms;
        let period_of = |job: &Arrival| (job.at_ms - arrivals[0].at_ms) / period_ms;
        let periods = (period_of(&arrivals[arrivals.len() - 1]) + 1) as f64;
        let (mut added, mut needed) = (BTreeMap::from([(0, periods)]), BTreeMap::new());
        for jobs in arrivals.chunk_by(|one, next| period_of(one) == period_of(next)) {
            let (mut held, mut ends) = (0, BTreeMap::<u64, usize>::new());
            for job in jobs {
                held -= release(&mut ends, job.at_ms);
                held += job.slots as usize;
                *ends.entry(job.at_ms.saturating_add(job.run_ms)).or_default() += job.slots as usize;
                *needed.entry(held).or_default() += 1.0;
            }
            held -= release(&mut ends, arrivals[0].at_ms + (period_of(&jobs[0]) + 1) * period_ms);
            *added.entry(0).or_default() -= 1.0;
            *added.entry(held).or_default() += 1.0;
        }
        added.values_mut().chain(needed.values_mut()).for_each(|count| *count /= periods);
        let jobs = arrivals.len() as f64;
        let slots: f64 = arrivals.iter().map(|job| f64::from(job.slots)).sum();
        let slot_ms: f64 = arrivals.iter().map(|job| f64::from(job.slots) * job.run_ms as f64).sum();
        let rates = Rates {
            jobs_per_hour: jobs / (periods * period_ms as f64) * 3.6e6,
            duration_ms: slot_ms / slots,
            job_slots: slots / jobs,
        };
        // With this value, as many slots end as are added when the load is at its mean.
        let mean_added: f64 = added.iter().map(|(slots, chance)| *slots as f64 * chance).sum();
        let survival = if mean_added < rates.load() { 1.0 - mean_added / rates.load() } else { 0.0 };
        Self { problem, rates, added, needed, survival }
    }
}

/// Removes the slots that have ended by `now_ms`, and counts them.
fn release(ends: &mut BTreeMap<u64, usize>, now_ms: u64) -> usize {
    ends.extract_if(..=now_ms, |_, _| true).map(|(_, slots)| slots).sum()
}

/// The counts that are not negligible, with their probabilities. Logarithms keep a large mean from
/// underflowing.
fn poisson(mean: f64) -> impl Iterator<Item = (usize, f64)> {
    let next = move |(count, log): &(usize, f64)| Some((count + 1, log + (mean / (count + 1) as f64).ln()));
    std::iter::successors(Some((0, -mean)), next)
        .map(|(count, log)| (count, log.exp()))
        .skip_while(|(_, chance)| *chance < NEGLIGIBLE)
        .take_while(|(_, chance)| *chance >= NEGLIGIBLE)
}
