//! Internal to Slotkeeper: the API server and the store.
//!
//! Any release may change this crate. Programs use the crate `slotkeeper`.

pub mod http;
pub mod store;

use slotkeeper_base::{clock, erased, files, logging, tls};
use slotkeeper_client::api;
use slotkeeper_model::{codec, domain};
use slotkeeper_raft::{consensus, leader, replica, telemetry};
