//! Client calls for workers, pools and queues.

pub(crate) mod defrag;
pub(crate) mod lease;
pub(crate) mod pools;
pub(crate) mod queues;
pub(crate) mod task_managers;
