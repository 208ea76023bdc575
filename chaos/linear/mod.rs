//! Linearizability checker for histories of a real cluster. It shares no code with the product.
//!
//! A history passes only if each partition has an order of its operations that respects real time and in
//! which the model gives every observed response. A search that hits its limit fails, as does an incomplete
//! history. A timeout is an unknown outcome.
//!
//! `operation` and `file` define a history, and `check` runs `invariants` and then `search` against `model`
//! and `election`.

pub mod check;
pub mod election;
pub mod file;
pub mod invariants;
pub mod model;
pub mod operation;
pub mod recheck;
pub mod search;
