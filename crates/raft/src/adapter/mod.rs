//! openraft's storage traits, implemented over `raft-log` and `replica`.

pub(crate) mod entry_codec;
pub(crate) mod log_store;
pub(crate) mod state_machine;
