//! Internal to Slotkeeper: a server's configuration, wiring and background checks.
//!
//! Any release may change this crate. Programs use the crate `slotkeeper`.

pub mod server;
