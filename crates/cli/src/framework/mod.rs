//! The commands for a framework that starts its own processes: slots, requirements and elections.

pub(crate) mod alloc;
pub(crate) mod allocation_queries;
pub(crate) mod elections;
pub(crate) mod release;
pub(crate) mod requirements;
