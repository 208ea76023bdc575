//! Internal to Slotkeeper: a server's configuration, wiring and background checks.
//!
//! Any release may change this crate. Programs use the crate `slotkeeper`.

pub mod server;

use slotkeeper_agent::agent;
use slotkeeper_base::{clock, erased, files, logging, tls};
use slotkeeper_client::{api, client};
use slotkeeper_http::{http, store};
use slotkeeper_model::{autoscaler, domain, scheduler, solver};
use slotkeeper_provider::provider;
use slotkeeper_raft::{background, consensus, leader, replica, storage, telemetry};
