//! The program as a supervisor sees it: exit statuses, signals, and a whole development cluster.
//!
//! Real processes on loopback with data in temporary folders; each test ends what it started.

mod attempts;
mod batches;
mod consistency;
mod conveniences;
mod dev;
mod dev_failover;
mod empty_filters;
mod endings;
mod figures;
mod freezing;
mod hosts;
mod launchers;
mod machines;
mod many_jobs;
mod open_doors;
mod ordinary_input;
mod outage_dates;
mod output;
mod own_strategy;
mod packing;
mod pipelines;
mod pools;
mod restore;
mod runs;
mod saving;
mod schedules;
mod setup;
mod sharing;
mod store;
mod stored_directories;
mod streams;
mod submitting;
mod survival;
mod survival_of_restarts;
mod sweeps;
pub mod tutorial;
pub mod waiting;
mod waiting_runs;
