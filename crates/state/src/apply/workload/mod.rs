//! Applies the commands for jobs, and the work that agents launch for them.

pub(super) mod attempts;
pub(super) mod batch_controls;
pub(super) mod batches;
pub(super) mod disconnect;
pub(super) mod history;
pub(super) mod inputs;
pub(super) mod job_details;
pub(super) mod jobs;
pub(super) mod notices;
pub(super) mod notifications;
pub(super) mod pipelines;
pub(super) mod ranks;
pub(super) mod replicas;
mod retries;
pub(super) mod scheduled_runs;
pub(super) mod schedules;
pub(super) mod services;
mod stages;
pub(super) mod submission;
pub(super) mod time_limits;

pub use self::replicas::CRASH_LOOP_EXITS;
