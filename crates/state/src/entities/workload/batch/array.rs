//! The indexes of a batch's tasks, where they are not 0, 1, 2 and so on.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::BatchJob;

/// Ascending indexes, as runs with a constant step.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskArray(Vec<Run>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Run {
    first: u32,
    step: u32,
    count: u32,
    /// The number of indexes in all earlier runs.
    position: u32,
}

impl Run {
    fn last(self) -> u32 {
        self.first + (self.count - 1) * self.step
    }
}

impl TaskArray {
    /// Equal sets give equal arrays.
    pub fn new(indexes: &BTreeSet<u32>) -> Self {
        let mut runs: Vec<Run> = Vec::new();
        for (position, index) in (0..).zip(indexes.iter().copied()) {
            match runs.last_mut() {
                Some(run) if run.count == 1 || index - run.last() == run.step => {
                    run.step = index - run.last();
                    run.count += 1;
                }
                _ => runs.push(Run { first: index, step: 1, count: 1, position }),
            }
        }
        Self(runs)
    }

    #[expect(clippy::len_without_is_empty, reason = "an array has at least one task")]
    pub fn len(&self) -> u32 {
        self.0.last().map_or(0, |run| run.position + run.count)
    }

    pub(crate) fn run_count(&self) -> usize {
        self.0.len()
    }

    pub fn last(&self) -> Option<u32> {
        self.0.last().map(|run| run.last())
    }

    /// The first index, the last index and the step of each run.
    pub fn runs(&self) -> impl Iterator<Item = (u32, u32, u32)> {
        self.0.iter().map(|run| (run.first, run.last(), run.step))
    }

    fn count_below(&self, bound: u32) -> u32 {
        let earlier = &self.0[..self.0.partition_point(|run| run.first < bound)];
        earlier.last().map_or(0, |run| run.position + (bound - run.first).div_ceil(run.step).min(run.count))
    }

    fn get(&self, position: u32) -> Option<u32> {
        let run = self.0[..self.0.partition_point(|run| run.position <= position)].last()?;
        let offset = position - run.position;
        (offset < run.count).then(|| run.first + offset * run.step)
    }
}

impl BatchJob {
    /// The number of tasks with an index below `bound`.
    pub(crate) fn count_below(&self, bound: u32) -> u32 {
        let array = self.controls.options.array.as_ref();
        array.map_or(bound.min(self.spec.tasks), |array| array.count_below(bound))
    }

    /// The number of tasks from `first` to `last`.
    pub(crate) fn count_between(&self, first: u32, last: u32) -> u32 {
        self.count_below(last + 1).saturating_sub(self.count_below(first))
    }

    fn task_at(&self, position: u32) -> Option<u32> {
        match &self.controls.options.array {
            Some(array) => array.get(position),
            None => (position < self.spec.tasks).then_some(position),
        }
    }

    /// The indexes from `first` on.
    pub fn tasks_from(&self, first: u32) -> impl Iterator<Item = u32> {
        (self.count_below(first)..self.spec.tasks).map_while(|position| self.task_at(position))
    }

    pub(super) fn task_before(&self, bound: u32) -> Option<u32> {
        self.task_at(self.count_below(bound).checked_sub(1)?)
    }

    pub fn has_task(&self, index: u32) -> bool {
        self.tasks_from(index).next() == Some(index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_small_set_is_counted_and_listed_as_it_is() {
        for bits in 0_u32..1 << 11 {
            let set: BTreeSet<u32> = (0..11).filter(|index| bits >> index & 1 == 1).collect();
            let array = TaskArray::new(&set);
            assert!((0..).map_while(|position| array.get(position)).eq(set.iter().copied()), "{set:?}");
            for bound in 0..13 {
                assert_eq!(
                    array.count_below(bound),
                    super::super::count(set.range(..bound).count()),
                    "{set:?}"
                );
            }
        }
    }
}
