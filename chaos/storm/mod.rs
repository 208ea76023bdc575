//! Nemesis run ("storm"): real servers in network namespaces, recording clients, and seeded random faults.
//!
//! A run ends as a pass, a violation or invalid. It is invalid if a fault had no observed effect, or if a
//! requested kind of fault never ran. The only timing check is that a healthy cluster serves within a
//! generous bound.
//!
//! `run` drives the `clients` and the `faults`; `leaders`, `samples` and `service` observe the cluster. The
//! scenarios inject the faults of the public modules too.

mod changes;
mod clients;
pub mod detour;
pub mod disk;
mod elections;
mod fault_kind;
mod faults;
mod late;
mod leaders;
mod machines;
pub mod network;
mod options;
mod parts;
pub mod relay;
mod run;
mod samples;
mod service;
pub mod store;
mod unfit;

pub use options::{Options, run};
