//! Raft snapshots: when they are taken, where they are kept, and how they are sent.

pub(crate) mod catalog;
pub(crate) mod disk;
pub(crate) mod policy;
pub(crate) mod receiver;
pub(crate) mod sender;
