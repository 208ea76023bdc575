//! The entities for jobs, and the work that agents launch for them.

pub(crate) mod attempt;
pub(crate) mod batch;
pub(super) mod batch_faults;
pub mod disconnect;
pub mod history;
pub mod job;
pub(crate) mod launchers;
pub mod notifications;
pub mod runs;
pub mod schedules;
pub(crate) mod service;
pub(crate) mod task;
pub mod work;
