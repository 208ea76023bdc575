//! Fault injection that needs root or extra programs: failing system calls, power cuts, full disks, wrong
//! clocks, resource limits and cut networks.
//!
//! Plain `cargo test` neither builds nor runs these tests. `tests/run-privileged` installs the programs and
//! runs them. A test fails if the machine cannot inject its fault.

#[path = "../storage/child.rs"]
mod child;
#[path = "../../chaos/cluster.rs"]
#[allow(dead_code)]
mod cluster;
#[path = "../support/commit.rs"]
mod commit;
#[path = "../../chaos/control_group.rs"]
mod control_group;
#[path = "../support/directories.rs"]
#[allow(dead_code)]
mod directories;
#[path = "../support/drill.rs"]
#[allow(dead_code)]
mod drill;
#[path = "../../chaos/faketime.rs"]
mod faketime;
#[path = "../../chaos/history.rs"]
mod history;
#[path = "../../chaos/http.rs"]
#[allow(dead_code)]
mod http;
#[path = "../support/launch_site.rs"]
#[allow(dead_code)]
mod launch_site;
#[path = "../storage/opener.rs"]
mod opener;
#[path = "../../chaos/processes.rs"]
mod processes;
#[path = "../durability/program.rs"]
#[allow(dead_code)]
mod program;
#[path = "../support/repeat.rs"]
mod repeat;
#[path = "../drills/runbook.rs"]
#[allow(dead_code)]
mod runbook;
#[path = "../storage/script.rs"]
#[allow(dead_code)]
mod script;
#[path = "../storage/store.rs"]
#[allow(dead_code)]
mod store;
#[path = "../../chaos/strace.rs"]
mod strace;
#[path = "../../chaos/task_managers.rs"]
mod task_managers;
#[path = "../../chaos/verdict.rs"]
mod verdict;
#[path = "../../chaos/workload.rs"]
mod workload;

mod acknowledgements;
mod clocks;
mod crash_points;
mod disk_errors;
mod full_disk;
mod full_work_dir;
mod gpus;
mod half_open;
mod isolation;
mod killed_at_start;
mod limits;
mod loop_device;
mod lying_write;
mod other_users;
mod power_cut;
mod private_network;
mod proof;
mod read_only_disk;
mod refused_threads;
mod slow_disk;
mod small_disk;
mod snapshot_install;
mod store_full_disk;
mod store_power_cut;
mod trace;
