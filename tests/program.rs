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
#[path = "support/level_2.rs"]
mod level_2;
#[path = "support/level_3.rs"]
#[allow(dead_code)]
mod level_3;
#[path = "../chaos/linear/mod.rs"]
#[allow(dead_code)]
mod linear;
#[path = "support/pools.rs"]
mod pools;
#[path = "../chaos/processes.rs"]
#[allow(dead_code)]
mod processes;
#[path = "support/repeat.rs"]
#[allow(dead_code)]
mod repeat;
#[path = "../src/client/tests/scripted_server.rs"]
mod scripted_server;
#[path = "support/domain.rs"]
mod support;
#[path = "../chaos/task_managers.rs"]
#[allow(dead_code)]
mod task_managers;
#[path = "support/tokens.rs"]
#[allow(dead_code)]
mod tokens;
#[path = "support/tutorial.rs"]
mod tutorial;
#[path = "../chaos/verdict.rs"]
#[allow(dead_code)]
mod verdict;
#[path = "../chaos/workload.rs"]
#[allow(dead_code)]
mod workload;
