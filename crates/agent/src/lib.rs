//! The TaskManager agent: registers, sends heartbeats, and runs granted work in its slots.
//!
//! - Work runs only while the lease and its `keep_for` last. The agent and the supervisor both enforce that.
//!   Launched work is then frozen, and thawed only under a new lease whose list still has it.
//! - Stale messages are rejected by epoch, generation and fencing token.
//! - Work in a slot has stopped completely before other work starts there or on its resources.
//!
//! `handle` starts the event loop in `actor`, which drives the state machine in `slots`. `contact`,
//! `heartbeats`, `beat` and `lease` deal with the cluster. `runner` calls the `hooks` or `launch`, and
//! `socket` serves the status in `view`. See `docs/operating/workers.md` and `docs/guides/frameworks.md`.
//!
//! This crate may use `api`, `base` and `client`. It is internal, so any release may change it.

mod actor;
mod assignments;
mod beat;
mod capacity;
mod checks;
mod command_hooks;
mod config;
mod contact;
mod end;
pub mod flink;
mod handle;
mod health;
mod heartbeats;
mod hooks;
mod launch;
mod lease;
mod message;
mod questions;
mod report;
mod runner;
mod slots;
mod socket;
mod tail;
mod usage;
mod view;
mod work;

pub use command_hooks::CommandHooks;
pub use config::{AgentConfig, Surroundings, new_session_id};
pub use end::AgentEnd;
pub use handle::{Agent, AgentBuilder, AgentHandle};
pub use health::HealthCheck;
pub use hooks::{HookFailure, Hooks, NoHooks};
#[cfg(fuzzing)]
pub use launch::fuzzing;
pub use launch::process::inherited::{
    disable_huge_pages, raise_open_files, raise_open_files_for, restore_defaults, restore_huge_pages,
};
pub use launch::{AMD_VISIBLE_GPUS, VISIBLE_GPUS, gpu_count};
pub use launch::{InvalidUserRange, UserRange, may_run_work_as, may_switch_users};
pub use launch::{LaunchConfig, LaunchSetupError, Launcher};
pub use launch::{
    Launchers, Supervision, Supervisor, has_had_agent, kill_launched_work, prepare_cgroups, spawn_supervisor,
};
pub use launch::{TERMINATION_MESSAGE_FILE, signal_named, until_answered, with_socket};
pub use view::{AgentState, AgentView, SlotState, SlotView};
pub use work::{StopReason, Work};
