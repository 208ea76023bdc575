//! The commands that say which machines there are, and who may use them.

pub(super) mod defrag;
pub(super) mod devices;
pub(super) mod pools;
pub(super) mod queues;
pub(super) mod task_managers;
pub(super) mod yarn;
