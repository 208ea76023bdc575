//! Internal to Slotkeeper: the simulator.
//!
//! Any release may change this crate. Programs use the crate `slotkeeper`.

pub mod sim;
