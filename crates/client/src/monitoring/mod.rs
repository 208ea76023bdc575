//! Client calls for what shows the whole cluster.

pub(crate) mod events;
pub(crate) mod overview;
