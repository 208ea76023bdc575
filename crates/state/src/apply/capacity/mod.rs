//! Applies the commands for workers, pools and queues.

pub(super) mod health;
pub(super) mod machines;
pub(super) mod moves;
pub(super) mod pools;
pub(super) mod queues;
pub(super) mod registration;
pub(super) mod task_managers;
