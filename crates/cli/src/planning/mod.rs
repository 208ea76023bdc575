//! The commands that replay a trace, without a cluster.

pub(crate) mod autoscale;
pub(crate) mod sim;
