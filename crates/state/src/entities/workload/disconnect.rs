//! Work that outlives the lease of its TaskManager, or the TaskManager's process.

use serde::{Deserialize, Serialize};

use crate::entities::framework::allocation::EndReason;
use crate::entities::ids::{AllocationId, Generation, LogicalTime, TaskManagerSession};

/// What happens to work while its TaskManager cannot reach the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OnDisconnect {
    /// How long the TaskManager keeps the work beyond its lease.
    pub keep_for_ms: u64,
    /// Whether the cluster may grant a replacement while the work may still run.
    pub replace: bool,
}

/// Why an allocation stays although the cluster would otherwise have ended it: its work may still run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lingering {
    /// Its TaskManager is lost, and has surely stopped the work by this time.
    pub unreachable_until: Option<LogicalTime>,
    /// The cluster has taken it off its TaskManager's list.
    pub stopping: Option<Stopping>,
}

/// An allocation ends once its TaskManager has stopped the work.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stopping {
    /// The reason with which it ends.
    pub reason: EndReason,
    /// The first list of the TaskManager without it.
    pub since: Generation,
}

/// A new process of a TaskManager takes over from earlier ones on the same machine.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resumption {
    /// The earlier processes.
    pub sessions: Vec<TaskManagerSession>,
    /// Their work that still runs, or whose end it will report. Their other work has stopped or never
    /// started.
    pub allocations: Vec<AllocationId>,
}
