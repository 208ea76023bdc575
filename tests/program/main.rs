//! Tests of the `slotkeeper` program, run as real processes on loopback, and of the checkers that judge them.

mod bad_input;
mod cli;
mod durability;
mod failover;
mod linearizability;
mod public_api;
mod server;
mod source_reference;

#[path = "../../chaos/linear/mod.rs"]
#[allow(dead_code)]
mod linear;

use slotkeeper_testkit::{
    cluster, directories, drill, history, http, launch_site, level_2, level_3, pools, processes, repeat,
    scripted_server, support, task_managers, tokens, tutorial, workload,
};
