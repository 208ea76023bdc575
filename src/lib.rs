//! Slotkeeper: a highly available resource manager, replicated with Raft.
//!
//! TaskManagers offer slots, jobs hold them, and three or five replicas agree on the assignments through a
//! log. `docs/architecture.md` describes the modules, and `tests/architecture.rs` enforces their
//! dependencies.
//!
//! The supported API is [`api`], [`client`] and [`agent`], and for a program with its own placement or
//! providers [`scheduler::Strategy`], [`provider::Provider`], [`server::Extensions`] and [`cli::main_with`].
//! The hidden modules are internal. Their released items keep compiling, but they get no new ones for outside
//! use.

// For `chaos/fuzz` the top modules are private, so that the compiler skips most code that no target calls.
#![cfg_attr(fuzzing, allow(dead_code, unused_imports))]

#[cfg(not(fuzzing))]
pub mod agent;
pub mod api;
#[doc(hidden)]
pub mod autoscaler;
mod background;
#[cfg(not(fuzzing))]
pub mod cli;
#[cfg(not(fuzzing))]
pub mod client;
pub mod clock;
#[doc(hidden)]
pub mod codec;
mod collections;
#[doc(hidden)]
pub mod consensus;
mod dns;
pub mod domain;
mod erased;
mod files;
#[doc(hidden)]
pub mod http;
#[doc(hidden)]
pub mod leader;
#[cfg(not(fuzzing))]
pub mod provider;
#[doc(hidden)]
pub mod replica;
pub mod scheduler;
#[cfg(not(fuzzing))]
pub mod server;
#[cfg(not(fuzzing))]
#[doc(hidden)]
pub mod sim;
mod slurm;
#[doc(hidden)]
pub mod solver;
#[doc(hidden)]
pub mod storage;
mod store;
#[doc(hidden)]
pub mod telemetry;
mod terminal;
#[doc(hidden)]
pub mod testing;
pub mod tls;

#[cfg(fuzzing)]
mod agent;
#[cfg(fuzzing)]
mod cli;
#[cfg(fuzzing)]
mod client;
#[cfg(fuzzing)]
pub mod fuzzing;
#[cfg(fuzzing)]
mod provider;
#[cfg(fuzzing)]
mod server;
#[cfg(fuzzing)]
mod sim;
