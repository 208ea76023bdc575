//! Internal to Slotkeeper: the API server and the store.
//!
//! Any release may change this crate. Programs use the crate `slotkeeper`.

pub mod http;
pub mod store;
