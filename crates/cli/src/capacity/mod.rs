//! The commands that say which machines there are, and who may use them.

pub(crate) mod defrag;
pub(crate) mod devices;
pub(crate) mod pools;
pub(crate) mod queues;
pub(crate) mod workers;
pub(crate) mod yarn;
