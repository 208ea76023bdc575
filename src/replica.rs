//! The local replica: this node's copy of the state, written by the log and read by all other modules.

pub use slotkeeper_raft::replica::{
    PreparedState, RECORD_FORMAT, Replica, ReplicaError, STATE_FORMAT, SnapshotView, check_release,
    command_bytes, measure_command, open, record_format, seal, state_format,
};
