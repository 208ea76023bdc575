//! First-fit placement (Flink's mode `NONE`): fills one TaskManager before the next, so a request uses few.

use crate::strategy::{BatchHint, Candidate, Order, Strategy, View};

/// Fills the TaskManager of the last slot as far as it goes, then goes on with the most loaded one, which an
/// earlier request began.
#[derive(Debug, Clone, Copy, Default)]
pub struct AnyFit;

impl Strategy for AnyFit {
    fn name(&self) -> &'static str {
        "any_fit"
    }

    fn choose<'v>(&self, view: &View<'v>) -> Option<Candidate<'v>> {
        view.last().or_else(|| view.candidates(Order::MostLoaded).next())
    }

    fn batch_hint(&self) -> BatchHint {
        BatchHint::Fill
    }
}
