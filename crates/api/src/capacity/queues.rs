//! JSON types for queues.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use slotkeeper_state::ids::Name;
use slotkeeper_state::ids::{QueueName, Revision, StrategyName};
use utoipa::ToSchema;

use super::resources::{Ceiling, Used};
use crate::objects::unique_map;
use crate::tolerant::{self, Fallback};
use crate::workload::job_options::{Memory, TimeLimit};

/// Whether a queue takes new grants.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum QueueState {
    /// The queue takes new grants.
    #[default]
    Running,
    /// The queue takes no new grants, and keeps the existing ones.
    Stopped,
}

impl Fallback for QueueState {
    /// Existing grants stay, and no new ones are expected.
    const FALLBACK: Self = Self::Stopped;
}

/// Puts a queue: creates it, or replaces its configuration as a whole.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(example = json!({"maximum": {"slots": 100, "cpu_cores": 64}, "state": "running"}))]
#[schema(as = PutQueue)]
#[non_exhaustive]
pub struct QueueSpec {
    /// A hard limit on the queue's usage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub maximum: Option<Ceiling>,
    /// `running`, or `stopped`: the subtree keeps its slots, but gets no new ones.
    pub state: QueueState,
    /// The parent queue; missing is the root.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub parent: Option<QueueName>,
    /// Its share among its siblings, 1 to 1,000,000; missing is 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub weight: Option<u32>,
    /// The queue gets this much before any sibling that has reached its own guarantee.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub guaranteed: Option<Ceiling>,
    /// How much it may use above its guarantee; missing is no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub borrowing_limit: Option<Ceiling>,
    /// How much of its unused guarantee other queues may use; missing is no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lending_limit: Option<Ceiling>,
    /// The order of a leaf queue's jobs of equal priority, `fifo` or `fair`; missing is `fifo`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ordering: Option<QueueOrdering>,
    /// How many jobs in the subtree may hold slots at once. Further jobs wait.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub running_jobs_max: Option<u64>,
    /// How many slots the subtree may wait for. Further demand is rejected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pending_max: Option<u64>,
    /// The highest priority that a job in its subtree may be given.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub priority_max: Option<i32>,
    /// The strategy for jobs in its subtree that name none; missing is the parent's, or that of the settings.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub strategy: Option<StrategyName>,
    /// The time limit of a batch, `run` or `shell` that names none; missing is the parent's.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, example = "1h")]
    pub time_default: Option<TimeLimit>,
    /// The longest time limit that a batch, `run` or `shell` in its subtree may name.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, example = "2d")]
    pub time_max: Option<TimeLimit>,
    /// The memory for each core of work that names cores and no memory; missing is the parent's.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, example = "2GiB")]
    pub memory_per_core_default: Option<Memory>,
    /// The most that the jobs of one owner hold in its subtree at a time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner_maximum: Option<Ceiling>,
    /// Whether its subtree refuses services and Flink, which no time limit ends.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub tasks_only: bool,
}

/// One queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Queue {
    /// Its name.
    #[schema(value_type = String)]
    pub name: QueueName,
    /// The hard ceiling.
    #[serde(deserialize_with = "tolerant::ceiling")]
    pub maximum: Ceiling,
    /// Whether it takes new grants.
    #[serde(deserialize_with = "tolerant::value")]
    pub state: QueueState,
    /// What the jobs in its subtree hold.
    pub used: Used,
    /// Slots that requirements, batches and waiting requests lack, in it and in the queues below it.
    pub pending: u64,
    /// Its own jobs that are neither deleted nor expired, including those whose work has ended.
    pub jobs: u64,
    /// The jobs that have not ended, in it and in the queues below it. Servers of release 0.7 leave it out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub jobs_active: Option<u64>,
    /// The revision of the last change of its configuration.
    #[schema(value_type = u64)]
    pub changed_in_revision: Revision,
    /// The parent queue; null is the root.
    #[serde(default)]
    #[schema(value_type = Option<String>)]
    pub parent: Option<QueueName>,
    /// Its share among its siblings.
    #[serde(default = "default_weight")]
    pub weight: u32,
    /// Its guarantee.
    #[serde(default, deserialize_with = "tolerant::ceiling")]
    pub guaranteed: Ceiling,
    /// How much it may use above its guarantee.
    #[serde(default, deserialize_with = "tolerant::ceiling")]
    pub borrowing_limit: Ceiling,
    /// How much of its unused guarantee other queues may use.
    #[serde(default, deserialize_with = "tolerant::ceiling")]
    pub lending_limit: Ceiling,
    /// The order of its jobs within a priority.
    #[serde(default, deserialize_with = "tolerant::value")]
    pub ordering: QueueOrdering,
    /// Jobs in its subtree that may hold slots at once.
    #[serde(default)]
    pub running_jobs_max: Option<u64>,
    /// Slots that the jobs in its subtree may wait for.
    #[serde(default)]
    pub pending_max: Option<u64>,
    /// The highest priority that a job in its subtree may be given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority_max: Option<i32>,
    /// Its subtree's use over time, since the queue was created.
    #[serde(default)]
    pub resource_seconds: ResourceSeconds,
    /// The strategy for jobs in its subtree that name none; missing is the parent's, or that of the settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub strategy: Option<StrategyName>,
    /// The limits that are set on this queue itself.
    #[serde(flatten)]
    pub limits: QueueLimits,
    /// The limits that apply to its jobs, including those of the queues above it.
    #[serde(default, skip_serializing_if = "QueueLimits::is_empty")]
    pub effective_limits: QueueLimits,
}

impl Queue {
    /// The number of jobs to show.
    pub fn active_jobs(&self) -> u64 {
        self.jobs_active.unwrap_or(self.jobs)
    }

    /// Its whole configuration, which can be put back.
    pub fn spec(&self) -> QueueSpec {
        let QueueLimits { time_default, time_max, memory_per_core_default, owner_maximum, tasks_only } =
            self.limits.clone();
        QueueSpec {
            maximum: Some(self.maximum.clone()),
            state: self.state,
            parent: self.parent.clone(),
            weight: Some(self.weight),
            guaranteed: Some(self.guaranteed.clone()),
            borrowing_limit: Some(self.borrowing_limit.clone()),
            lending_limit: Some(self.lending_limit.clone()),
            ordering: Some(self.ordering),
            running_jobs_max: self.running_jobs_max,
            pending_max: self.pending_max,
            priority_max: self.priority_max,
            strategy: self.strategy.clone(),
            time_default,
            time_max,
            memory_per_core_default,
            owner_maximum: (!is_unlimited(&owner_maximum)).then_some(owner_maximum),
            tasks_only,
        }
    }
}

/// The limits on the time and memory of a queue's tasks, and on what one person holds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct QueueLimits {
    /// The time limit of a batch, `run` or `shell` that names none.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub time_default: Option<TimeLimit>,
    /// The longest time limit that such work may name.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub time_max: Option<TimeLimit>,
    /// The memory for each core of work that names cores and no memory.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub memory_per_core_default: Option<Memory>,
    /// The most that the jobs of one owner hold at a time.
    #[serde(skip_serializing_if = "is_unlimited", deserialize_with = "tolerant::ceiling")]
    pub owner_maximum: Ceiling,
    /// Whether it refuses services and Flink, which no time limit ends.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub tasks_only: bool,
}

fn is_unlimited(ceiling: &Ceiling) -> bool {
    *ceiling == Ceiling::default()
}

impl QueueLimits {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// A queue is gone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct QueueDeleted {
    /// The queue's name.
    #[schema(value_type = String)]
    pub name: QueueName,
    /// The revision of the change.
    #[schema(value_type = u64)]
    pub revision: Revision,
}

fn default_weight() -> u32 {
    1
}

/// The order of the jobs of one priority in a queue.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum QueueOrdering {
    /// The longest wait first.
    #[default]
    Fifo,
    /// The lowest dominant share first.
    Fair,
}

impl QueueOrdering {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Fifo => "fifo",
            Self::Fair => "fair",
        }
    }
}

impl Fallback for QueueOrdering {
    const FALLBACK: Self = Self::Fifo;
}

/// Resources multiplied by the seconds for which they were held, rounded down. The values only grow.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ResourceSeconds {
    /// Slot-seconds.
    pub slots: u64,
    /// Core-seconds.
    pub cpu_cores: u64,
    /// MiB-seconds of all four kinds of memory.
    pub memory_mib: u64,
    /// Unit-seconds of each extended resource.
    #[schema(value_type = BTreeMap<String, u64>)]
    pub extended_resources: BTreeMap<Name, u64>,
}

/// Changes a queue. A missing member stays as it is, and null resets it to its default. An amount is replaced
/// as a whole.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(example = json!({"weight": 2}))]
#[non_exhaustive]
pub struct PatchQueue {
    /// Whether it takes new grants.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<QueueState>,
    /// See [`QueueSpec::maximum`].
    #[serde(deserialize_with = "crate::cluster::settings::given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Ceiling>)]
    pub maximum: Option<Option<Ceiling>>,
    /// See [`QueueSpec::parent`].
    #[serde(deserialize_with = "crate::cluster::settings::given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub parent: Option<Option<QueueName>>,
    /// See [`QueueSpec::weight`].
    #[serde(deserialize_with = "crate::cluster::settings::given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u32>)]
    pub weight: Option<Option<u32>>,
    /// See [`QueueSpec::guaranteed`].
    #[serde(deserialize_with = "crate::cluster::settings::given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Ceiling>)]
    pub guaranteed: Option<Option<Ceiling>>,
    /// See [`QueueSpec::borrowing_limit`].
    #[serde(deserialize_with = "crate::cluster::settings::given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Ceiling>)]
    pub borrowing_limit: Option<Option<Ceiling>>,
    /// See [`QueueSpec::lending_limit`].
    #[serde(deserialize_with = "crate::cluster::settings::given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Ceiling>)]
    pub lending_limit: Option<Option<Ceiling>>,
    /// See [`QueueSpec::ordering`].
    #[serde(deserialize_with = "crate::cluster::settings::given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<QueueOrdering>)]
    pub ordering: Option<Option<QueueOrdering>>,
    /// See [`QueueSpec::running_jobs_max`].
    #[serde(deserialize_with = "crate::cluster::settings::given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>)]
    pub running_jobs_max: Option<Option<u64>>,
    /// See [`QueueSpec::pending_max`].
    #[serde(deserialize_with = "crate::cluster::settings::given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>)]
    pub pending_max: Option<Option<u64>>,
    /// See [`QueueSpec::priority_max`].
    #[serde(deserialize_with = "crate::cluster::settings::given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<i32>)]
    pub priority_max: Option<Option<i32>>,
    /// See [`QueueSpec::strategy`].
    #[serde(deserialize_with = "crate::cluster::settings::given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub strategy: Option<Option<StrategyName>>,
    /// See [`QueueSpec::time_default`].
    #[serde(deserialize_with = "crate::cluster::settings::given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, example = "1h")]
    pub time_default: Option<Option<TimeLimit>>,
    /// See [`QueueSpec::time_max`].
    #[serde(deserialize_with = "crate::cluster::settings::given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, example = "2d")]
    pub time_max: Option<Option<TimeLimit>>,
    /// See [`QueueSpec::memory_per_core_default`].
    #[serde(deserialize_with = "crate::cluster::settings::given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, example = "2GiB")]
    pub memory_per_core_default: Option<Option<Memory>>,
    /// See [`QueueSpec::owner_maximum`].
    #[serde(deserialize_with = "crate::cluster::settings::given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Ceiling>)]
    pub owner_maximum: Option<Option<Ceiling>>,
    /// See [`QueueSpec::tasks_only`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tasks_only: Option<bool>,
}

/// Changes several queues, all or nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(example = json!({"put": {"research": {"weight": 2}, "training": {"parent": "research"}}}))]
#[non_exhaustive]
pub struct ChangeQueues {
    /// Queues to create or replace, by name. `queues` is another name of this member.
    #[serde(alias = "queues", deserialize_with = "unique_map")]
    #[schema(value_type = BTreeMap<String, QueueSpec>)]
    pub put: BTreeMap<QueueName, QueueSpec>,
    /// Queues to delete.
    #[schema(value_type = Vec<String>)]
    pub delete: Vec<QueueName>,
    /// Whether a maximum may fall below the use.
    pub force: bool,
    /// Whether to validate only.
    pub dry_run: bool,
}

/// The answer to a change of several queues.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct QueuesChanged {
    /// The revision of the change, or the one that a dry run looked at.
    #[schema(value_type = u64)]
    pub revision: Revision,
}
