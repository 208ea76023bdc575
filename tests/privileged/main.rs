//! Fault injection that needs root or extra programs: failing system calls, power cuts, full disks, wrong
//! clocks, resource limits and cut networks.
//!
//! Plain `cargo test` neither builds nor runs these tests. `tests/run privileged` installs the programs and
//! runs them. A test fails if the machine cannot inject its fault.

#[path = "../services/raft_log/child.rs"]
mod child;
#[path = "../services/raft_log/opener.rs"]
mod opener;
#[path = "../services/raft_log/script.rs"]
#[allow(dead_code)]
mod script;
#[path = "../services/raft_log/store.rs"]
#[allow(dead_code)]
mod store;

mod acknowledgements;
mod clocks;
mod crash_points;
mod default_ports;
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
mod open_doors;
mod other_users;
mod owners;
mod power_cut;
mod private_network;
mod proof;
mod read_only_disk;
mod refused_threads;
mod restore;
mod secured_clock;
mod slow_disk;
mod small_disk;
mod snapshot_install;
mod store_full_disk;
mod store_power_cut;
mod trace;

use slotkeeper_testkit::{
    cluster, control_group, directories, drill, faketime, http, launch_site, program, repeat, runbook, strace,
};
