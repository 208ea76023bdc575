//! The commands that list jobs and machines.
//!
//! `selection` fetches the jobs, `jobs` makes the rows, `fields` their values, and `format` the lines.

pub(super) mod fields;
mod format;
pub(super) mod jobs;
pub(super) mod sacct;
pub(super) mod selection;
pub(super) mod sinfo;
pub(super) mod squeue;
pub(super) mod starts;
mod steps;
