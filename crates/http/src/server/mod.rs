//! The HTTP listener and its connections: limits, timeouts and graceful shutdown.

pub(crate) mod activity_stream;
pub(crate) mod close_signal;
pub(crate) mod connection;
pub(crate) mod connection_limits;
pub(crate) mod listener;
pub(crate) mod socket;
pub(crate) mod startup;
pub(crate) mod write_tracking;
