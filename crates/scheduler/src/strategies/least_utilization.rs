//! Least-loaded placement (Flink's mode `SLOTS`), which spreads the load.
//!
//! Each slot goes greedily to the TaskManager with the smallest dominant share in use, extended resources
//! included.

use crate::strategy::{BatchHint, Candidate, Order, Strategy, View};

/// Spreads slots over the least loaded TaskManagers.
#[derive(Debug, Clone, Copy, Default)]
pub struct LeastUtilization;

impl Strategy for LeastUtilization {
    fn name(&self) -> &'static str {
        "least_utilization"
    }

    fn choose<'v>(&self, view: &View<'v>) -> Option<Candidate<'v>> {
        view.candidates(Order::LeastLoaded).next()
    }

    fn score(&self, _view: &View<'_>, candidate: Candidate<'_>) -> Option<i64> {
        Some(candidate.load().0.into())
    }

    fn batch_hint(&self) -> BatchHint {
        // With one slot more it comes after all that were as loaded.
        BatchHint::RoundRobin
    }
}
