//! Tests of the consensus module: openraft's storage suite, and clusters of real nodes in one process.
//!
//! `cluster.rs` is the shared fixture: nodes on loopback with real data directories.

mod bootstrap;
mod churn;
mod cluster;
mod disks;
mod dns;
mod failover;
mod membership;
mod older_directory;
mod partitions;
mod proposals;
mod refusals;
mod releases;
mod replacement;
mod single;
mod snapshots;
mod succession;
mod suite;
mod switch;
