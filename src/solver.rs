//! Solves the scheduler's integer programmes with `microlp`. Every call has a time limit, and a panic ends
//! only that call.

pub use slotkeeper_model::solver::{QUESTION_TIME, TimedSolver, is_contained};
