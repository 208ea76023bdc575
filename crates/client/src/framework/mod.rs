//! Client calls for slots, requirements and elections, which a framework uses directly.

pub(crate) mod allocations;
pub(crate) mod elections;
pub(crate) mod plan;
pub(crate) mod requirements;
