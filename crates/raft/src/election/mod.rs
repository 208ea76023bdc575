//! Additions to Raft elections: the election timer, fast failover and leadership transfer.

pub(crate) mod fast_failover;
pub(crate) mod timer;
pub(crate) mod transfer;
