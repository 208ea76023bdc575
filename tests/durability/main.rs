//! Durability of real `slotkeeper server` processes: what they promise about disks, seen from outside.
//!
//! Restarts, lost data directories and unusable configurations. Where a cluster is under load, the checker of `chaos/` must find
//! no violation. Faults that need root or `strace` are in `tests/privileged`.

#[path = "../../chaos/cluster.rs"]
#[allow(dead_code)]
mod cluster;
#[path = "../support/commit.rs"]
mod commit;
#[path = "../support/drill.rs"]
#[allow(dead_code)]
mod drill;
#[path = "../../chaos/history.rs"]
mod history;
#[path = "../../chaos/http.rs"]
#[allow(dead_code)]
mod http;
#[path = "../../chaos/processes.rs"]
mod processes;
#[path = "../support/repeat.rs"]
mod repeat;
#[path = "../../chaos/task_managers.rs"]
mod task_managers;
#[path = "../../chaos/verdict.rs"]
mod verdict;
#[path = "../../chaos/workload.rs"]
mod workload;

mod configuration;
mod lost_disk;
mod program;
mod restart;
mod start;
