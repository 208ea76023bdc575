//! Drills: the procedures of `docs/operations.md`, run against real servers.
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
mod invited;
mod lost_member;
mod lost_quorum;
mod moving;
mod older_copy;
mod output;
mod pools;
mod replacement;
mod replica_differs;
mod roles;
#[allow(dead_code)]
mod runbook;
mod secured;
mod shares;
mod store;
mod teams;
mod tls;
mod tokens;

#[path = "../../chaos/cluster.rs"]
#[allow(dead_code)]
mod cluster;
#[path = "../support/commit.rs"]
#[allow(dead_code)]
mod commit;
#[path = "../support/directories.rs"]
#[allow(dead_code)]
mod directories;
#[path = "../support/drill.rs"]
#[allow(dead_code)]
mod drill;
#[path = "../../chaos/history.rs"]
#[allow(dead_code)]
mod history;
#[path = "../../chaos/http.rs"]
#[allow(dead_code)]
mod http;
#[path = "../support/launch_site.rs"]
#[allow(dead_code)]
mod launch_site;
#[path = "../server/process.rs"]
#[allow(dead_code)]
mod process;
#[path = "../../chaos/processes.rs"]
#[allow(dead_code)]
mod processes;
#[path = "../support/repeat.rs"]
#[allow(dead_code)]
mod repeat;
#[path = "../../chaos/task_managers.rs"]
#[allow(dead_code)]
mod task_managers;
#[path = "../support/tutorial.rs"]
#[allow(dead_code)]
mod tutorial;
#[path = "../../chaos/verdict.rs"]
#[allow(dead_code)]
mod verdict;
#[path = "../../chaos/workload.rs"]
#[allow(dead_code)]
mod workload;
#[path = "../providers/yarn_double.rs"]
#[allow(dead_code)]
mod yarn_double;
