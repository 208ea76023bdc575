//! Applies the commands for what shows the whole cluster.

pub(super) mod usage;
