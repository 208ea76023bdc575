//! The commands that replay a trace, without a cluster.

pub(super) mod autoscale;
pub(super) mod sim;
