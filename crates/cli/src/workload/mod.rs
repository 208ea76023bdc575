//! The commands that run a job's processes and fetch their results, and the options that they share.

pub(crate) mod batch;
pub(crate) mod cp;
pub(crate) mod input_dir;
pub(crate) mod input_files;
mod job_lease;
pub(crate) mod job_options;
pub(crate) mod jobs;
pub(crate) mod launch_options;
pub(crate) mod launchers;
pub(crate) mod logs;
pub(crate) mod new_job;
pub(crate) mod pulls;
pub(crate) mod run;
pub(crate) mod runs;
pub(crate) mod schedules;
mod secrets;
pub(crate) mod services;
mod stdin;
pub(crate) mod streams;
pub(crate) mod wait;
pub(crate) mod warnings;
pub(crate) mod waves;
