//! Leader-only work: batching, scheduling and failure detection.

pub use slotkeeper_raft::leader::{
    Alarm, AllocationRequest, BarrierFailed, ChainText, ConsensusLog, DefragGoal, Heartbeat, HeartbeatAnswer,
    HeartbeatError, Intent, Leader, LeaderAddress, LeaderDeps, LeaderFault, LeaderOptions, LeaderTask,
    Leadership, Log, LogMinter, MOVES_MAX, Move, NodeIdentity, ProposalError, Rearrangement, SlotUse,
    Standing, Submission, SubmitError, WAIT_MAX_MS,
};

// Names of an earlier release.
#[doc(hidden)]
pub use slotkeeper_raft::leader::LeaderSeams;
