//! Internal to Slotkeeper: the command line.
//!
//! Any release may change this crate. Programs use the crate `slotkeeper`.

pub mod cli;

use slotkeeper_agent::{agent, slurm};
use slotkeeper_base::{clock, erased, files, logging, terminal, tls};
use slotkeeper_client::{api, client};
use slotkeeper_model::scheduler;
use slotkeeper_raft::telemetry;
use slotkeeper_server::server;
use slotkeeper_sim::sim;
