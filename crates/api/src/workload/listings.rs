//! JSON types for the machines that run a queue's commands, and for the list of batches.

mod fields;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub use self::fields::{BatchField, BatchFields, SelectedBatch};
use super::batch_controls::BatchDependency;
use super::batches::{BatchProgress, BatchTask};
use crate::framework::constraints::Constraint;
use crate::ids::{JobId, Name, QueueName};
use crate::units::{DurationText, Timestamp};

/// The most jobs that one request for a list of batches names.
pub const JOB_IDS_MAX: usize = 100;

/// A TaskManager or a pool with a launcher that runs any command.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct Machine {
    /// The id of the TaskManager, or the name of the pool.
    pub name: String,
    /// `pool`, or the state of the TaskManager.
    pub state: String,
    /// 1, or the most workers of the pool.
    pub count: u32,
    /// Its whole cores.
    pub cpus: u32,
    /// Those that no slot has.
    pub cpus_free: u32,
    /// The memory for processes.
    pub memory_bytes: u64,
    /// What of it no slot has.
    #[serde(default)]
    pub memory_free_bytes: u64,
    /// Its GPUs.
    pub gpus: u32,
    /// Those of which no slot has a part.
    pub gpus_free: u32,
    /// Those of the caller's queues that may use it.
    #[schema(value_type = Vec<String>)]
    pub queues: Vec<QueueName>,
    /// The labels by which a job can choose it.
    #[serde(default)]
    #[schema(value_type = BTreeMap<String, String>)]
    pub labels: BTreeMap<Name, String>,
}

impl Machine {
    pub fn is_pool(&self) -> bool {
        self.state == "pool"
    }

    pub fn is_active(&self) -> bool {
        self.state == "active"
    }

    pub fn satisfies(&self, constraint: &Constraint) -> bool {
        crate::convert::constraint(constraint.clone()).admits_labels(&self.labels)
    }
}

/// The machines of the caller's queues.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Machines {
    /// The caller's queues that take jobs.
    #[schema(value_type = Vec<String>)]
    pub queues: Vec<QueueName>,
    /// By name, and the pools last.
    pub items: Vec<Machine>,
}

/// A job with its batch. It has every member but `slurm`, unless the request has `fields`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct ListedBatch {
    /// The job.
    #[schema(value_type = String)]
    pub job_id: JobId,
    /// Its name.
    pub name: Option<String>,
    /// Its owner.
    pub owner: Option<String>,
    /// Its queue.
    #[schema(value_type = String)]
    pub queue: QueueName,
    /// Its priority.
    #[serde(default)]
    pub priority: i32,
    /// The status and the counts of the batch.
    pub progress: BatchProgress,
    /// The most tasks that run at a time.
    #[serde(default)]
    pub parallel: u32,
    /// Whether all tasks start and stop together.
    #[serde(default)]
    pub gang: bool,
    /// The indexes of the tasks, unless they count from 0.
    pub array: Option<String>,
    /// The jobs that it waits for, or has waited for.
    #[serde(default)]
    pub dependencies: Vec<BatchDependency>,
    /// The arguments of its launch.
    #[serde(default)]
    pub args: Vec<String>,
    /// The cores of each task, in thousandths.
    #[serde(default)]
    pub cpu_millis: u64,
    /// The memory of each task.
    #[serde(default)]
    pub memory_bytes: u64,
    /// The time limit of each attempt.
    #[schema(value_type = Option<String>)]
    pub max_duration: Option<DurationText>,
    /// When it was submitted.
    #[serde(default)]
    #[schema(value_type = String, format = DateTime)]
    pub submitted_at: Timestamp,
    /// When its status became final.
    #[schema(value_type = Option<String>, format = DateTime)]
    pub ended_at: Option<Timestamp>,
    /// Its tasks. Empty while all wait, and if it has more than 100.
    #[serde(default)]
    pub tasks: Vec<BatchTask>,
    /// Present if one of Slurm's commands has submitted it, and `fields` names this member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slurm: Option<SlurmSubmission>,
}

/// The part of a Slurm job's `args` that every line of `squeue` needs.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct SlurmSubmission {
    /// The submitter's Unix user.
    pub user: String,
    /// Whether it was submitted as an array, even of one task.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_array: bool,
}

impl SlurmSubmission {
    /// `None` for the arguments of any other job.
    pub fn from_args(args: &[String]) -> Option<Self> {
        serde_json::from_str(super::launch::slurm_description(args)?).ok()
    }
}
