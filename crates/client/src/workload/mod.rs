//! Client calls for jobs, and the work that agents launch for them.

pub(crate) mod batches;
pub mod bulk_reads;
pub mod dir;
#[doc(hidden)] // Internal.
pub mod health_checks;
pub(crate) mod images;
pub(crate) mod jobs;
pub(crate) mod launchers;
pub(crate) mod listings;
pub(crate) mod output;
pub(crate) mod schedules;
pub(crate) mod services;
pub mod stream;
pub(crate) mod usage;
pub mod watch;
