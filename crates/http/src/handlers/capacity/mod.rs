//! The handlers for workers, pools and queues.

pub(crate) mod assignments;
pub(crate) mod defrag;
pub(crate) mod heartbeats;
pub(crate) mod pools;
pub(crate) mod queues;
pub mod task_managers;
