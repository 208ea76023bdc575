//! Internal to Slotkeeper: storage, consensus and the leader.
//!
//! Any release may change this crate. Programs use the crate `slotkeeper`.

pub mod background;
pub mod consensus;
pub mod leader;
pub mod replica;
pub mod storage;
pub mod telemetry;
