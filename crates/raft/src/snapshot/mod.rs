//! Raft snapshots: when they are taken (`policy`), where they are kept (`catalog`, `disk`), and how they are
//! transferred (`sender`, `receiver`).

pub(crate) mod catalog;
pub(crate) mod disk;
pub(crate) mod policy;
pub(crate) mod receiver;
pub(crate) mod sender;
