//! Drills: the procedures of `docs/operating/troubleshooting.md`, run against real servers.
//!
//! The commands are read from the document, so a broken step fails here. For drills under load, the checker
//! of `chaos/` verifies the whole history. They take minutes, so only `cargo test --test drills` and CI run
//! them.

mod attempts;
mod audit;
mod backup;
mod certificates;
mod damaged_disk;
mod damaged_majority;
mod flink_files;
mod flink_keys;
mod hidden_names;
mod invited;
mod lost_member;
mod lost_quorum;
mod moving;
mod older_copy;
mod output;
mod pools;
mod privacy;
mod readme;
mod replacement;
mod replica_differs;
mod roles;
mod secured;
mod shares;
mod store;
mod teams;
mod tls;
mod tokens;

#[path = "../services/providers/yarn_double.rs"]
#[allow(dead_code)]
mod yarn_double;

use slotkeeper_testkit::{cluster, directories, drill, http, launch_site, process, runbook, tutorial};
