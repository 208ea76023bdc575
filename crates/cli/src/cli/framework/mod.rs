//! The commands for a framework that starts its own processes: slots, requirements and elections.

pub(super) mod alloc;
pub(super) mod allocation_queries;
pub(super) mod elections;
pub(super) mod release;
pub(super) mod requirements;
