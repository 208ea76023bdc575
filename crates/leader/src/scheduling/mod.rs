//! The leader's side of scheduling: the pass of a round, the callers that wait, and the blocklist.

pub(crate) mod blocklist;
pub(crate) mod pass;
mod solving;
pub(crate) mod throttle;
pub(crate) mod wait_queue;
