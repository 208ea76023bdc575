//! The entities of the replicated state, and their identifiers.

pub mod allocation;
pub mod constraint;
pub(crate) mod cordons;
pub mod ids;
pub(crate) mod interning;
pub mod job;
pub mod queue;
pub mod resources;
pub mod settings;
pub(crate) mod taken_slots;
pub mod task_manager;
