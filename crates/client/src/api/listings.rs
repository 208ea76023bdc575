//! JSON types for the machines that run a queue's commands, and for the list of batches.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::batch_controls::BatchDependency;
use super::batches::{BatchProgress, BatchTask};
use super::ids::{JobId, QueueName};
use super::units::{DurationText, Timestamp};

/// The most jobs that one request for a list of batches names.
pub(crate) const JOB_IDS_MAX: usize = 100;

/// A TaskManager or a pool with a launcher that runs any command.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub(crate) struct Machine {
    /// The id of the TaskManager, or the name of the pool.
    pub(crate) name: String,
    /// `pool`, or the state of the TaskManager.
    pub(crate) state: String,
    /// 1, or the most workers of the pool.
    pub(crate) count: u32,
    /// Its whole cores.
    pub(crate) cpus: u32,
    /// Those that no slot has.
    pub(crate) cpus_free: u32,
    /// The memory for processes.
    pub(crate) memory_bytes: u64,
    /// Its GPUs.
    pub(crate) gpus: u32,
    /// Those of which no slot has a part.
    pub(crate) gpus_free: u32,
    /// Those of the caller's queues that may use it.
    #[schema(value_type = Vec<String>)]
    pub(crate) queues: Vec<QueueName>,
}

/// The machines of the caller's queues.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Machines {
    /// The caller's queues that take jobs.
    #[schema(value_type = Vec<String>)]
    pub(crate) queues: Vec<QueueName>,
    /// By name, and the pools last.
    pub(crate) items: Vec<Machine>,
}

/// A job with its batch.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub(crate) struct ListedBatch {
    /// The job.
    #[schema(value_type = String)]
    pub(crate) job_id: JobId,
    /// Its name.
    pub(crate) name: Option<String>,
    /// Its owner.
    pub(crate) owner: Option<String>,
    /// Its queue.
    #[schema(value_type = String)]
    pub(crate) queue: QueueName,
    /// Its priority.
    pub(crate) priority: i32,
    /// The status and the counts of the batch.
    pub(crate) progress: BatchProgress,
    /// The most tasks that run at a time.
    pub(crate) parallel: u32,
    /// Whether all tasks start and stop together.
    pub(crate) gang: bool,
    /// The indexes of the tasks, unless they count from 0.
    pub(crate) array: Option<String>,
    /// The jobs that it waits for, or has waited for.
    pub(crate) dependencies: Vec<BatchDependency>,
    /// The arguments of its launch.
    pub(crate) args: Vec<String>,
    /// The cores of each task, in thousandths.
    pub(crate) cpu_millis: u64,
    /// The memory of each task.
    pub(crate) memory_bytes: u64,
    /// The time limit of each attempt.
    #[schema(value_type = Option<String>)]
    pub(crate) max_duration: Option<DurationText>,
    /// When it was submitted.
    #[schema(value_type = String, format = DateTime)]
    pub(crate) submitted_at: Timestamp,
    /// When its status became final.
    #[schema(value_type = Option<String>, format = DateTime)]
    pub(crate) ended_at: Option<Timestamp>,
    /// Its tasks. Empty while all wait, and if it has more than 100.
    pub(crate) tasks: Vec<BatchTask>,
}
