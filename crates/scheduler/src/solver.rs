//! Solves the scheduler's integer programmes with `microlp`. Every call has a time limit, and a panic ends
//! only that call.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use microlp::{ComparisonOp, OptimizationDirection, Problem, SolutionStatus, SolveOptions};

use crate::{Programme, Solution, Solver};

/// The time for one question of the strategy `optimal`.
pub const QUESTION_TIME: Duration = Duration::from_millis(400);

thread_local! {
    static IS_SOLVING: Cell<bool> = const { Cell::new(false) };
}

/// Whether a panic on this thread would be caught here. The server's panic hook asks.
pub fn is_contained() -> bool {
    IS_SOLVING.get()
}

/// A solver with a time limit for all its calls. Each call gets half of the time that is left. Calls block.
#[derive(Debug, Clone, Copy)]
pub struct TimedSolver {
    began: Instant,
    limit: Duration,
}

impl TimedSolver {
    /// The time runs from now.
    pub fn new(limit: Duration) -> Self {
        Self { began: Instant::now(), limit }
    }

    /// The values, and whether they are optimal.
    fn run(
        &self,
        programme: &Programme,
        is_integer: bool,
        start: Option<&[u32]>,
    ) -> Option<(Vec<f64>, bool)> {
        let time = self.limit.checked_sub(self.began.elapsed())? / 2;
        if programme.rows.iter().any(|row| row.terms.is_empty() && row.max < 0) {
            return None;
        }
        if programme.variables.is_empty() {
            return Some((Vec::new(), true));
        }
        contained(|| {
            let (problem, variables) = problem(programme, is_integer);
            let mut options = SolveOptions::default();
            options.time_limit = Some(time);
            options.warm_start = start
                .map(|start| variables.iter().copied().zip(start.iter().copied().map(f64::from)).collect());
            let outcome = problem
                .solve_with(options)
                .inspect_err(|error| tracing::debug!(target: "slotkeeper::solver", %error, "no solution"));
            let solution = outcome.ok()?.into_solution().ok()?;
            let values = variables.iter().map(|variable| solution.var_value(*variable)).collect();
            Some((values, solution.status() == SolutionStatus::Optimal))
        })
    }
}

impl Solver for TimedSolver {
    fn solve(&self, programme: &Programme, start: Option<&[u32]>) -> Option<Solution> {
        let (values, is_optimal) = self.run(programme, true, start)?;
        Some(Solution { values: values.into_iter().map(|value| value.round() as u32).collect(), is_optimal })
    }

    fn bound(&self, programme: &Programme) -> Option<f64> {
        let (values, is_optimal) = self.run(programme, false, None)?;
        is_optimal.then(|| {
            programme.variables.iter().zip(values).map(|(variable, value)| variable.gain * value).sum()
        })
    }
}

fn problem(programme: &Programme, is_integer: bool) -> (Problem, Vec<microlp::Variable>) {
    let mut problem = Problem::new(OptimizationDirection::Maximize);
    let add = if is_integer { Problem::add_integer_var } else { Problem::add_var };
    let variables: Vec<_> = programme
        .variables
        .iter()
        .map(|variable| add(&mut problem, variable.gain, (0.0, variable.max.into())))
        .collect();
    for row in &programme.rows {
        // Bytes and counts differ by ten orders of magnitude, and the solver's tolerances are absolute.
        let Some(unit) = row.terms.iter().map(|(_, factor)| factor.abs()).min() else { continue };
        let scaled = |amount: i128| amount as f64 / unit as f64;
        let terms: Vec<_> =
            row.terms.iter().map(|(index, factor)| (variables[*index], scaled(*factor))).collect();
        problem.add_constraint(terms, ComparisonOp::Le, scaled(row.max));
    }
    (problem, variables)
}

fn contained<T>(work: impl FnOnce() -> Option<T>) -> Option<T> {
    IS_SOLVING.set(true);
    let result = catch_unwind(AssertUnwindSafe(work));
    IS_SOLVING.set(false);
    result.ok()?
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Row, Variable};

    /// The most x + y with 2x + 2y <= 3.
    fn small() -> Programme {
        Programme {
            variables: vec![Variable { gain: 1.0, max: 1 }; 2],
            rows: vec![Row { terms: vec![(0, 2), (1, 2)], max: 3 }],
        }
    }

    #[test]
    fn the_bound_allows_fractions_and_the_solution_does_not() {
        let solver = TimedSolver::new(Duration::from_secs(600));
        let solution = solver.solve(&small(), None).unwrap();
        assert_eq!((solution.values.iter().sum::<u32>(), solution.is_optimal), (1, true));
        assert!((solver.bound(&small()).unwrap() - 1.5).abs() < 1e-6);
    }

    #[test]
    fn a_panic_within_a_call_is_no_solution() {
        let mut broken = small();
        broken.rows[0].terms.push((7, 1));
        assert!(TimedSolver::new(Duration::from_secs(600)).solve(&broken, None).is_none());
        assert_eq!((contained(|| Some(is_contained())), is_contained()), (Some(true), false));
    }
}
