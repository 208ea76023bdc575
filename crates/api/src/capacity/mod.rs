//! JSON types for workers, pools and queues.

pub mod assignments;
pub mod defrag;
pub mod devices;
pub mod pools;
pub mod queues;
pub mod resources;
pub(crate) mod stuck_slots;
pub mod task_managers;
