//! The server process: configuration, wiring, background checks and shutdown.
//!
//! - The whole configuration is validated before the server opens its data directory.
//! - A server that can no longer trust its data stops, and its exit status says why (`exit`).
//!
//! `options`, `text_file`, `values`, `config` and `security` parse the configuration. `run` is the entry
//! point, and `node` connects all layers. `signals`, `panic_hook` and `open_files` set up the process.
//! `joining`, `replacing`, `recover` and `backup` add or restore members. `divergence_check`,
//! `invariant_checker`, `directory_watch` and `space_watch` are background checks. `extensions` has the
//! strategies and providers, and `autoscaling` calls the providers. `dev` runs a whole cluster in one
//! process.
//!
//! This crate may use `agent`, `api`, `base`, `client`, `http`, `leader`, `provider`, `raft`, `raft-log`,
//! `scheduler`, `state`, `store` and `telemetry`. It is internal, so any release may change it.

mod autoscaling;
pub mod backup;
pub mod config;
mod consensus_view;
mod deps;
pub mod dev;
mod dev_ports;
mod directory_watch;
mod divergence_check;
pub mod effective;
pub mod exit;
mod exposure;
mod extensions;
mod former_member;
mod invariant_checker;
mod invited;
mod joining;
pub mod node;
mod notifications;
pub mod open_files;
pub mod options;
mod own_ca;
pub mod panic_hook;
mod probes;
pub mod recover;
mod replacing;
mod run;
mod security;
pub mod signals;
mod space_watch;
mod store;
pub mod store_backup;
pub mod text_file;
pub mod values;
mod worker_results;

pub use config::{ClusterStart, ConfigError, Endpoint, ServerConfig};
pub use dev_ports::DevServer;
pub use exit::ServerError;
pub use extensions::Extensions;
pub use node::{Listeners, Node, NodeDeps};
pub use options::ServerOptions;
pub use run::{run, run_with};
pub use security::SecurityOptions;
pub use slotkeeper_http::local_proxy;

pub use invited::{InvitationOptions, given_invitation};
pub use store::StoreOptions;
