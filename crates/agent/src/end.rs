//! How an agent ends.

use slotkeeper_api::Problem;

/// How an agent ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AgentEnd {
    /// It was asked to leave, and its slots are clean.
    Left,
    /// The cluster will never take its registration; its slots are clean.
    Refused(Box<Problem>),
    /// It was to end, but work could not be stopped within the deadline.
    WorkRemains {
        /// How many slots are not clean.
        slots: usize,
    },
    /// Its tasks were ended from outside.
    Abandoned,
}

/// What a leaving agent does with its launched work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LaunchedWork {
    Stop,
    /// The work goes on, and the next agent adopts it.
    Keep,
}
