//! Internal to Slotkeeper: the command line.
//!
//! Any release may change this crate. Programs use the crate `slotkeeper`.

pub mod cli;
