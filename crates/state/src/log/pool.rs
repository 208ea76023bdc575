//! Commands and events of pools and their workers. Variants may only be appended.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::ids::{Generation, PoolName, TaskManagerId};
use crate::pool::{PoolConfig, WorkerPhase};

/// A change of a pool or a worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PoolCommand {
    /// Creates a pool or replaces its configuration, and ends its back-off.
    Put(PoolName, Arc<PoolConfig>),
    /// Drains a pool's workers, and removes the pool after the last.
    Delete(PoolName),
    /// Records the intent to start workers.
    Start {
        /// The pool.
        pool: PoolName,
        /// How many.
        count: u32,
        /// The newest worker that the decision has seen, so that one decision takes effect at most once.
        after: u64,
    },
    /// Stops a worker unless it has been used since the decision.
    StopIdle {
        /// The worker.
        id: TaskManagerId,
        /// The generation of its slots; `None` if it had not registered.
        generation: Option<Generation>,
    },
    /// What was found out about a worker. It does nothing if the worker has moved on.
    Report(TaskManagerId, WorkerReport),
    /// Announces the loss of any TaskManager: it drains, and a pool replaces it.
    Notice {
        /// The TaskManager.
        id: TaskManagerId,
        /// The time until the loss.
        deadline_ms: u64,
    },
    /// Removes a stopping worker that its provider cannot terminate. If it still exists, it is an orphan.
    Forget(TaskManagerId),
}

/// News of one worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkerReport {
    /// The provider has it. With a cause, it cannot run yet.
    Started(Option<Arc<str>>),
    /// It has failed.
    Failed(Arc<str>),
    /// It has not registered in time.
    TimedOut,
    /// The provider could not end it.
    StopFailed(Arc<str>),
    /// The provider has ended it.
    Stopped,
}

/// What has changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PoolEvent {
    /// A pool was created or replaced, or began to drain for its deletion.
    Put(PoolName),
    /// A pool is gone.
    Deleted(PoolName),
    /// A worker's phase or cause has changed.
    Worker {
        /// The worker.
        id: TaskManagerId,
        /// Its pool.
        pool: PoolName,
        /// Its phase; `None` if it is gone.
        phase: Option<WorkerPhase>,
        /// Its cause.
        cause: Option<Arc<str>>,
    },
}
