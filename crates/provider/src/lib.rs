//! Internal to Slotkeeper: the providers that start and stop workers.
//!
//! Any release may change this crate. Programs use the crate `slotkeeper`.

pub mod provider;
