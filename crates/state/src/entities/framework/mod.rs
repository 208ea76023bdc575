//! The entities for slots, requirements and elections, which a framework uses directly.

pub mod allocation;
pub mod constraint;
pub mod election;
