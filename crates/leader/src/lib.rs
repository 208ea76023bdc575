//! What only the leader does: batching, scheduling and failure detection.
//!
//! The code runs on every node and is idle until the node leads. The leader then commits a `Begin` record
//! to open a session and copies the resulting state. It decides submissions speculatively on that copy,
//! proposes each batch (a round) as one log entry, and answers the callers when the entry is applied locally.
//!
//! - An acknowledged answer is committed and applied.
//! - An error tells the caller whether the submission may have taken effect.
//! - No lease expires earlier than its holder was told.
//! - A deposed leader decides nothing and renews no lease.
//! - Every queue and table is bounded.
//!
//! `handle` is the entry point. `round` builds and commits batches, `scheduling` grants slots within one, and
//! `liveness` tracks leases. `elections` serves campaigns. `defrag` moves slots, and `usage` keeps what
//! agents measure. `read_index` serves linearizable reads, and `log` abstracts consensus.
//!
//! This crate may use `base`, `raft`, `scheduler`, `state` and `telemetry`. It is internal, so any release
//! may change it.

mod alarms;
mod consensus_log;
mod context;
mod defrag;
mod elections;
mod expected_starts;
mod fault;
mod handle;
mod intent;
mod internal_queue;
mod liveness;
mod log;
mod read_index;
mod round;
pub mod schedules;
mod scheduling;
mod session;
mod state_clock;
mod usage;
mod weak_handle;

pub use alarms::Alarm;
pub use consensus_log::{ConsensusLog, LogMinter};
pub use context::{LeaderDeps, LeaderOptions};
pub use elections::leases::Standing;
pub use fault::{ChainText, LeaderFault};
pub use handle::{HeartbeatError, Leader, LeaderTask};
pub use intent::{AllocationRequest, Intent, Submission, SubmitError, WAIT_MAX_MS};
pub use liveness::{Heartbeat, HeartbeatAnswer};
pub use log::{BarrierFailed, LeaderAddress, Leadership, Log, NodeIdentity, ProposalError};
pub use slotkeeper_scheduler::{DefragGoal, MOVES_MAX, Move, Rearrangement};
pub use usage::SlotUse;
