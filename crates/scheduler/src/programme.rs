//! An integer programme as data, and the trait of the solver that `optimal` and `defrag` hand it to.
//!
//! Rows have integer coefficients, so a solution is checked exactly, whatever the solver's tolerances.

/// Maximise the sum of `gain` times value, over whole values from 0 to `max`, within all rows.
#[derive(Debug, Clone, Default)]
pub struct Programme {
    /// The unknowns. Rows and solutions name them by index.
    pub variables: Vec<Variable>,
    /// The constraints.
    pub rows: Vec<Row>,
}

/// One unknown.
#[derive(Debug, Clone, Copy)]
pub struct Variable {
    /// Its coefficient in the objective.
    pub gain: f64,
    /// Its largest value.
    pub max: u32,
}

/// The sum of `terms` is at most `max`.
#[derive(Debug, Clone)]
pub struct Row {
    /// Variables, each once, with their coefficients.
    pub terms: Vec<(usize, i128)>,
    /// The right side.
    pub max: i128,
}

/// A value for each variable.
#[derive(Debug, Clone)]
pub struct Solution {
    /// By variable.
    pub values: Vec<u32>,
    /// Whether the solver has proved that none is better.
    pub is_optimal: bool,
}

/// Solves programmes within a budget of its own. The scheduler checks every solution.
pub trait Solver {
    /// The best solution found; `None` if there is none, or the budget ran out first. `start` is a known
    /// solution.
    fn solve(&self, programme: &Programme, start: Option<&[u32]>) -> Option<Solution>;

    /// The optimum if values may be fractions, which no solution exceeds; `None` if it is not known.
    fn bound(&self, programme: &Programme) -> Option<f64>;
}

impl Programme {
    pub(crate) fn variable(&mut self, gain: f64, max: u32) -> usize {
        self.variables.push(Variable { gain, max });
        self.variables.len() - 1
    }

    /// Adds a row, unless no values could exceed it.
    pub(crate) fn at_most(&mut self, terms: impl IntoIterator<Item = (usize, i128)>, max: i128) {
        let terms: Vec<_> = terms.into_iter().filter(|(_, factor)| *factor != 0).collect();
        let largest =
            terms.iter().map(|(index, factor)| factor.max(&0) * i128::from(self.variables[*index].max));
        if largest.sum::<i128>() > max {
            self.rows.push(Row { terms, max });
        }
    }

    pub(crate) fn at_least(&mut self, terms: impl IntoIterator<Item = (usize, i128)>, min: i128) {
        self.at_most(terms.into_iter().map(|(index, factor)| (index, -factor)), -min);
    }

    pub(crate) fn exactly(&mut self, terms: Vec<(usize, i128)>, sum: i128) {
        self.at_least(terms.clone(), sum);
        self.at_most(terms, sum);
    }

    /// Whether `values` are a solution.
    pub fn holds(&self, values: &[u32]) -> bool {
        values.len() == self.variables.len()
            && self.variables.iter().zip(values).all(|(variable, value)| *value <= variable.max)
            && self.rows.iter().all(|row| row.holds(values))
    }

    /// The objective at `values`.
    pub fn gain(&self, values: &[u32]) -> f64 {
        self.variables.iter().zip(values).map(|(variable, value)| variable.gain * f64::from(*value)).sum()
    }

    /// This programme with the objective `gain` times the sum of `counted`.
    pub(crate) fn counting(&self, counted: impl IntoIterator<Item = usize>, gain: f64) -> Self {
        let mut other = self.clone();
        other.variables.iter_mut().for_each(|variable| variable.gain = 0.0);
        counted.into_iter().for_each(|index| other.variables[index].gain = gain);
        other
    }
}

impl Row {
    pub(crate) fn holds(&self, values: &[u32]) -> bool {
        self.terms.iter().map(|(index, factor)| factor * i128::from(values[*index])).sum::<i128>() <= self.max
    }
}
