//! JSON types for slots, requirements and elections, which a framework uses directly.

pub mod allocations;
pub mod constraints;
pub mod elections;
pub mod plan;
pub mod reasons;
pub mod requirements;
