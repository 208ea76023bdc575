//! Internal to Slotkeeper: the client of the HTTP API.
//!
//! Any release may change this crate. Programs use the crate `slotkeeper`.

pub mod client;
