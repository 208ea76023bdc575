//! The commands that run a job's processes and fetch their results, and the options that they share.

pub(super) mod batch;
pub(super) mod cp;
pub(super) mod input_dir;
pub(super) mod input_files;
mod job_lease;
pub(super) mod job_options;
pub(super) mod jobs;
pub(super) mod launch_options;
pub(super) mod launchers;
pub(super) mod logs;
pub(super) mod new_job;
pub(super) mod pulls;
pub(super) mod run;
pub(super) mod schedules;
mod secrets;
mod stdin;
pub(super) mod streams;
pub(super) mod wait;
pub(super) mod warnings;
