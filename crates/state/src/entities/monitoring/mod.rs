//! The entities for what shows the whole cluster.

pub(crate) mod usage;
