//! The scheduling pass of a round: its budget, the wait queue and the blocklist.

pub(crate) mod blocklist;
pub(crate) mod budget;
pub(crate) mod pass;
pub(crate) mod wait_queue;
