//! Additions to Raft elections: fast failover and leadership transfer.

pub(crate) mod fast_failover;
pub(crate) mod transfer;
