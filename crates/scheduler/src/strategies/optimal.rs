//! The strategy `optimal`. `sharing/optimal.rs` plans its waiting demand together; this file places what has
//! no such plan.

use super::LeastFragmentation;
use crate::strategy::{Candidate, Strategy, View};

/// Places as `least_fragmentation` does, and lets the solver place waiting demand if more of it fits that
/// way.
#[derive(Debug, Clone, Copy, Default)]
pub struct Optimal;

const HEURISTIC: LeastFragmentation = LeastFragmentation;

impl Optimal {
    pub(crate) const NAME: &str = "optimal";
}

impl Strategy for Optimal {
    fn name(&self) -> &'static str {
        Self::NAME
    }

    fn choose<'v>(&self, view: &View<'v>) -> Option<Candidate<'v>> {
        HEURISTIC.choose(view)
    }

    fn score(&self, view: &View<'_>, candidate: Candidate<'_>) -> Option<i64> {
        HEURISTIC.score(view, candidate)
    }
}
