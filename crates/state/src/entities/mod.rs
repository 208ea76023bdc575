//! The entities of the replicated state, and their identifiers.

pub mod access;
pub mod capacity;
pub mod cluster;
pub mod framework;
pub mod ids;
pub(crate) mod interning;
pub(crate) mod monitoring;
pub mod workload;
