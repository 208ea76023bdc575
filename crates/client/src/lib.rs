//! Internal to Slotkeeper: the types of the HTTP API, their conversions, and the client.
//!
//! Any release may change this crate. Programs use the crate `slotkeeper`.

pub mod api;
pub mod client;
