//! The Markov decision process of one pool, and its solution by value iteration. `docs/design/models.md`
//! derives it.
//!
//! A period is one boot time. A state is the load in slots and the number of workers. An action is the number
//! of workers to have next. Costs are prices for an hour, because the length of a period scales all of them
//! alike.

use super::demand::{Demand, NEGLIGIBLE};

/// What a cost counts if it comes one period later.
pub const DISCOUNT: f64 = 0.999;
/// The policy costs at most this share of the larger price more than the best one, in each period.
const TOLERANCE: f64 = 1e-7;

/// The pool that is planned for, and the prices.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Problem {
    /// The slots of a worker.
    pub slots: u32,
    /// Maximum number of workers.
    pub max: u32,
    /// The time from the decision to start a worker until it takes slots.
    pub boot_ms: u64,
    /// The price of one worker for an hour.
    pub cost_per_hour: f64,
    /// The price of one job that waits for an hour.
    pub wait_cost_per_hour: f64,
}

/// Loads with their probabilities.
type Chances = Vec<(usize, f64)>;
/// A number for each load and each number of workers.
type Grid<T> = Vec<Vec<T>>;

/// The costs and transitions of a [`Problem`] under a [`Demand`].
#[derive(Debug, Clone)]
pub struct Model {
    problem: Problem,
    /// By load: what is left of it after a period.
    left: Vec<Chances>,
    added: Chances,
    /// The jobs of a period that find no room on so many workers.
    delayed: Grid<f64>,
}

impl Problem {
    /// The slots of the full pool, which is also the highest load of the model.
    pub fn capacity(&self) -> usize {
        self.slots as usize * self.max as usize
    }

    /// The fewest workers that hold `load`.
    pub fn workers_for(&self, load: usize) -> usize {
        load.div_ceil(self.slots as usize)
    }
}

impl Model {
    pub(super) fn of(demand: &Demand) -> Self {
        let (problem, capacity) = (demand.problem, demand.problem.capacity());
        let mut added: Chances = demand.added.range(..capacity).map(|(slots, p)| (*slots, *p)).collect();
        added.push((capacity, demand.added.range(capacity..).map(|(_, chance)| chance).sum()));
        // By free slots: the jobs that need more.
        let beyond: Vec<f64> =
            (0..=capacity).map(|free| demand.needed.range(free + 1..).map(|(_, jobs)| jobs).sum()).collect();
        let delayed_on = |left: &Chances, workers: usize| -> f64 {
            let slots = workers * problem.slots as usize;
            left.iter().map(|(held, chance)| chance * beyond[slots.saturating_sub(*held)]).sum()
        };
        // On average a job arrives in the middle of a period.
        let delayed = binomials(capacity, demand.survival.sqrt())
            .iter()
            .map(|left| (0..=problem.max as usize).map(|workers| delayed_on(left, workers)).collect())
            .collect();
        Self { problem, left: binomials(capacity, demand.survival), added, delayed }
    }

    /// The cost of a period that begins with `load` and `workers`, and ends with `next` workers.
    pub fn cost(&self, load: usize, workers: usize, next: usize) -> f64 {
        let late = self.problem.workers_for(load).saturating_sub(workers);
        let delayed = (self.delayed[load][workers.min(next)] + self.delayed[load][next]) / 2.0;
        self.problem.cost_per_hour * (next + late) as f64 + self.problem.wait_cost_per_hour * delayed
    }

    /// The probability of each load one period after `load`.
    pub fn transitions(&self, load: usize) -> Vec<f64> {
        let mut chances = vec![0.0; self.left.len()];
        for (left, first) in &self.left[load] {
            for (added, second) in &self.added {
                chances[(left + added).min(self.problem.capacity())] += first * second;
            }
        }
        chances
    }

    /// The best number of workers to have next, by load and number of workers.
    pub fn solve(&self) -> Vec<Vec<usize>> {
        let tolerance = TOLERANCE * self.problem.cost_per_hour.max(self.problem.wait_cost_per_hour);
        let mut values = vec![vec![0.0; self.problem.max as usize + 1]; self.left.len()];
        // Each sweep shrinks the change by the discount at least, so the loop ends.
        loop {
            let (mut policy, mut change) = (Vec::new(), 0.0_f64);
            for (load, (future, values)) in self.expected(&values).iter().zip(&mut values).enumerate() {
                let (best, actions): (Vec<f64>, Vec<usize>) = self.best(load, future).into_iter().unzip();
                // No action changes the load, so a part of the values that depends on the load alone changes
                // no choice.
                let best: Vec<f64> = best.iter().map(|value| value - best[0]).collect();
                let steps = || best.iter().zip(&*values).map(|(new, old)| new - old);
                change = change.max(steps().fold(0.0, f64::max) - steps().fold(0.0, f64::min));
                *values = best;
                policy.push(actions);
            }
            if change <= tolerance {
                return policy;
            }
        }
    }

    /// The mean of `values` one period later. Ends and arrivals are independent, so two short sums replace a
    /// long one.
    fn expected(&self, values: &Grid<f64>) -> Grid<f64> {
        let mean = |rows: &Grid<f64>, chances: &Chances, offset: usize| {
            let mut sums = vec![0.0; rows[0].len()];
            for (load, chance) in chances {
                let row = &rows[(load + offset).min(rows.len() - 1)];
                sums.iter_mut().zip(row).for_each(|(sum, value)| *sum += chance * value);
            }
            sums
        };
        let after_arrivals: Grid<f64> =
            (0..values.len()).map(|left| mean(values, &self.added, left)).collect();
        self.left.iter().map(|left| mean(&after_arrivals, left, 0)).collect()
    }

    /// The lowest value and its action for each number of workers. Among equal values it takes the fewest
    /// workers.
    fn best(&self, load: usize, future: &[f64]) -> Vec<(f64, usize)> {
        let value = |workers, next: usize| (self.cost(load, workers, next) + DISCOUNT * future[next], next);
        let lower = |one: (f64, usize), other: (f64, usize)| if other < one { other } else { one };
        let (fewest, most) = (self.problem.workers_for(load), future.len() - 1);
        // The order of the actions on one side of `workers` does not depend on `workers`, so each side keeps
        // its best so far.
        let (mut best, mut up, mut down) = (vec![(0.0, 0); future.len()], most, fewest);
        for workers in (0..=most).rev() {
            best[workers] = lower(value(workers, up), value(workers, workers.max(fewest)));
            up = best[workers].1;
        }
        for (workers, best) in best.iter_mut().enumerate().skip(fewest) {
            down = lower(value(workers, down), value(workers, workers)).1;
            *best = lower(*best, value(workers, down));
        }
        best
    }
}

/// For 0 to `most` slots: how many are left if each stays with the probability `survival`.
fn binomials(most: usize, survival: f64) -> Vec<Chances> {
    let (mut rows, mut row) = (Vec::new(), vec![1.0]);
    for _ in 0..=most {
        rows.push(row.iter().copied().enumerate().filter(|(_, chance)| *chance >= NEGLIGIBLE).collect());
        let (same, one_fewer) = (row.iter().chain(&[0.0]), [0.0].iter().chain(&row));
        row = same.zip(one_fewer).map(|(same, fewer)| same * (1.0 - survival) + fewer * survival).collect();
    }
    rows
}
