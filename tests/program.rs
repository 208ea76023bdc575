//! Tests of the `slotkeeper` program, run as real processes on loopback, and of the checkers that judge them.

mod bad_input;
mod cli;
mod durability;
mod failover;
mod linearizability;
mod server;

#[path = "../chaos/cluster.rs"]
#[allow(dead_code)]
mod cluster;
#[path = "support/commit.rs"]
#[allow(dead_code)]
mod commit;
#[path = "support/directories.rs"]
#[allow(dead_code)]
mod directories;
#[path = "support/drill.rs"]
#[allow(dead_code)]
mod drill;
#[path = "../chaos/history.rs"]
#[allow(dead_code)]
mod history;
#[path = "../chaos/http.rs"]
#[allow(dead_code)]
mod http;
#[path = "support/launch_site.rs"]
#[allow(dead_code)]
mod launch_site;
#[path = "../chaos/linear/mod.rs"]
#[allow(dead_code)]
mod linear;
#[path = "../chaos/processes.rs"]
#[allow(dead_code)]
mod processes;
#[path = "support/repeat.rs"]
#[allow(dead_code)]
mod repeat;
#[path = "../chaos/task_managers.rs"]
#[allow(dead_code)]
mod task_managers;
#[path = "support/tutorial.rs"]
mod tutorial;
#[path = "../chaos/verdict.rs"]
#[allow(dead_code)]
mod verdict;
#[path = "../chaos/workload.rs"]
#[allow(dead_code)]
mod workload;

use slotkeeper_testkit::{level_2, level_3, pools, scripted_server, support, tokens};
