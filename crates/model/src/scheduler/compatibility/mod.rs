//! Types of the first release that have a successor.

#![allow(deprecated)]

pub(super) mod planner;
pub(super) mod requirements;

use super::BatchHint;

/// The first release's form of [`BatchHint`].
#[deprecated(note = "use `BatchHint`")]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Habit {
    /// [`BatchHint::PerSlot`].
    IsAsked,
    /// [`BatchHint::Fill`].
    Stays,
    /// [`BatchHint::RoundRobin`].
    GoesRound,
}

impl From<Habit> for BatchHint {
    fn from(habit: Habit) -> Self {
        match habit {
            Habit::IsAsked => Self::PerSlot,
            Habit::Stays => Self::Fill,
            Habit::GoesRound => Self::RoundRobin,
        }
    }
}
