//! The HTTP server over real connections on loopback, with the real leader and the real state behind it. Only
//! the Raft log is replaced: `cluster.rs` applies to every replica at once what the leader proposes.

mod api;
mod assignments;
mod bad_input;
mod changes;
mod cluster;
mod conformance;
mod devices;
mod elections;
mod events;
mod express;
mod figures;
mod flink;
mod forwarding;
mod frameworks;
mod health;
mod heartbeat_connections;
mod hostile_names;
mod job_waits;
mod key_sequences;
mod limits;
mod looking;
mod metrics;
mod openapi;
mod paging;
mod panics;
mod problems;
mod resources;
mod routes;
mod servers;
mod settings_reference;
mod shared_connections;
mod stopping;
mod task_managers;
mod token_changes;
mod ui;
