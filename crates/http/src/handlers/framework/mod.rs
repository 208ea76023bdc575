//! The handlers for slots, requirements and elections, which a framework uses directly.

pub(crate) mod allocations;
pub(crate) mod election_records;
pub(crate) mod elections;
pub(crate) mod job_allocations;
pub(crate) mod plan;
pub(crate) mod requirements;
