//! Tests of the consensus module: openraft's storage suite, and clusters of real nodes in one process.
//!
//! `cluster.rs` is the shared fixture: nodes on loopback with real data directories.

mod bootstrap;
mod churn;
mod cluster;
#[path = "../support/commit.rs"]
mod commit;
#[path = "../support/directories.rs"]
mod directories;
mod disks;
mod dns;
mod failover;
mod membership;
mod older_directory;
mod partitions;
mod proposals;
mod refusals;
mod releases;
#[path = "../support/repeat.rs"]
mod repeat;
mod replacement;
mod single;
mod snapshots;
mod succession;
mod suite;
mod switch;
