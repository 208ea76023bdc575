//! The commands that show the whole cluster.

pub(super) mod dashboard;
pub(super) mod events;
pub(super) mod status;
pub(super) mod top;
pub(super) mod usage;
