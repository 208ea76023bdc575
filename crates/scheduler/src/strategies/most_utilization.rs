//! Bin-packing placement (Flink's mode `MIN_RESOURCES`), which keeps other TaskManagers empty.
//!
//! Each slot goes greedily to the TaskManager with the largest dominant share in use that still fits it.

use crate::strategy::{BatchHint, Candidate, Order, Strategy, View};

/// Packs slots onto the most loaded TaskManagers.
#[derive(Debug, Clone, Copy, Default)]
pub struct MostUtilization;

impl Strategy for MostUtilization {
    fn name(&self) -> &'static str {
        "most_utilization"
    }

    fn choose<'v>(&self, view: &View<'v>) -> Option<Candidate<'v>> {
        view.candidates(Order::MostLoaded).next()
    }

    fn score(&self, _view: &View<'_>, candidate: Candidate<'_>) -> Option<i64> {
        Some(-i64::from(candidate.load().0))
    }

    fn batch_hint(&self) -> BatchHint {
        // After one more slot, the chosen TaskManager is still the most loaded.
        BatchHint::Fill
    }
}
