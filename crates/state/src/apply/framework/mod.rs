//! Applies the commands for slots, requirements and elections, which a framework uses directly.

pub(super) mod allocations;
pub(super) mod elections;
pub(super) mod requirements;
pub(super) mod revocations;
