//! Internal to Slotkeeper: the state machine, its encoding, the scheduler and the autoscaler.
//!
//! Any release may change this crate. Programs use the crate `slotkeeper`.

pub mod autoscaler;
pub mod codec;
mod collections;
pub mod domain;
pub mod scheduler;
pub mod solver;
