//! The entities of the replicated state, and their identifiers.

pub mod allocation;
pub(super) mod attempt;
pub(super) mod batch;
mod batch_faults;
pub mod constraint;
pub(crate) mod cordons;
pub mod devices;
pub mod disconnect;
pub mod election;
pub mod ids;
pub(crate) mod interning;
pub mod job;
pub(super) mod kept_for;
pub mod moves;
pub mod pool;
pub mod queue;
pub mod resource_kind;
pub mod resources;
pub mod scheduling_settings;
pub mod settings;
pub(crate) mod taken_slots;
pub(super) mod task;
pub mod task_manager;
pub mod token;
pub mod work;
pub mod worker_status;
