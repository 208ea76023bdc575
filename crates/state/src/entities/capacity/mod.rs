//! The entities for workers, pools and queues.

pub(crate) mod cordons;
pub mod devices;
pub(crate) mod kept_for;
pub(crate) mod machine_health;
pub(crate) mod machine_kinds;
pub mod moves;
pub mod pool;
pub mod queue;
pub(crate) mod queue_limits;
pub mod resource_kind;
pub mod resources;
pub(crate) mod taken_slots;
pub mod task_manager;
pub mod worker_status;
