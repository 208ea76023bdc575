//! Robustness tests with invalid HTTP requests, peer messages, stored bytes, command lines and files.
//!
//! Every input must cause a refusal or a closed connection, with no panic and no state change. Each run
//! generates its inputs from a seed, which a failure prints. `SLOTKEEPER_BAD_INPUTS` multiplies their number.
//! `seeds.rs` maintains the stored fuzz seeds.

#[path = "../../services/raft/cluster.rs"]
#[allow(dead_code)]
mod consensus_cluster;
#[path = "../../logic/state/elections.rs"]
#[allow(dead_code)]
mod elections;
#[path = "../../logic/state/generator.rs"]
#[allow(dead_code)]
mod generator;
#[path = "../../logic/state/generator_operations.rs"]
mod generator_operations;
#[path = "../../logic/state/generator_work.rs"]
mod generator_work;
#[path = "../../logic/state/model.rs"]
mod model;

mod command_line;
mod lies;
mod mutation;
mod peers;
mod requests;
mod seeds;
mod snapshots;
mod stored;
