//! The handlers for what shows the whole cluster.

pub(crate) mod alarms;
pub(crate) mod events;
pub(crate) mod health;
pub(super) mod limits;
pub(crate) mod metrics;
pub(crate) mod overview;
pub(crate) mod past_use;
pub(crate) mod ui;
pub(crate) mod waiting;
