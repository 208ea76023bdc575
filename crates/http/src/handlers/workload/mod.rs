//! The handlers for jobs, and the work that agents launch for them.

pub mod batch_controls;
pub(crate) mod batch_inputs;
pub mod batches;
pub(super) mod bulk_reads;
pub mod images;
pub(crate) mod inputs;
pub(super) mod job_waits;
pub mod jobs;
pub(crate) mod launchers;
pub(crate) mod listings;
pub(super) mod notifications;
pub(crate) mod output;
mod pipeline_secrets;
pub(super) mod pipelines;
pub(super) mod processes;
pub(crate) mod questions;
pub(super) mod schedule_changes;
mod schedule_versions;
pub(crate) mod schedules;
pub(super) mod secrets;
pub(crate) mod services;
pub mod streams;
pub(super) mod submission;
pub(super) mod task_inputs;
pub(crate) mod usage;
