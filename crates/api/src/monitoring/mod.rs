//! JSON types for what shows the whole cluster.

pub mod events;
pub mod overview;
pub mod past_use;
