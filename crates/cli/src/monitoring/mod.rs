//! The commands that show the whole cluster.

pub(crate) mod dashboard;
pub(crate) mod events;
pub(crate) mod status;
pub(crate) mod top;
pub(crate) mod usage;
