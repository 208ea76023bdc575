//! JSON types for pools and their workers.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
pub use slotkeeper_state::pool::WORKER_ID_VALUE;
use utoipa::ToSchema;

use super::devices::Device;
use super::resources::Profile;
use crate::ids::{Name, PoolName, Revision, TaskManagerId};
use crate::objects::unique_map;
use crate::tolerant;
use crate::units::{DurationText, Timestamp};

/// What each worker of a pool offers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct WorkerTemplate {
    /// Default slots; missing is 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 1024)]
    pub slots: Option<u32>,
    /// All resources of the worker; missing is slots without resources.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub total_profile: Option<Profile>,
    /// Its labels. The value `{worker_id}` stands for the id of each worker.
    #[serde(deserialize_with = "unique_map")]
    #[schema(value_type = BTreeMap<String, String>)]
    pub labels: BTreeMap<Name, String>,
    /// Its devices, at most 64 of 8 kinds.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<Device>,
}

/// When a pool with a given number of workers changes its size. The load is the slots that are held or waited
/// for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ThresholdStep {
    /// One more worker starts at this load or above.
    pub start_at: u32,
    /// An idle worker stops below this load.
    pub stop_below: u32,
}

/// A scaling policy that replaces starting on demand; `slotkeeper autoscale plan` computes one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Thresholds {
    /// By number of workers, from 0. Beyond the last step the pool scales on demand.
    #[schema(max_items = 1024)]
    pub steps: Vec<ThresholdStep>,
    /// Demand that has waited this long starts workers whatever the load is; missing is 5min.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub wait_max: Option<DurationText>,
}

/// Reads the thresholds of an answer, and ignores unknown members.
fn tolerant_thresholds<'de, D: serde::Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Thresholds>, D::Error> {
    #[derive(Deserialize)]
    struct Step(#[serde(with = "StepReader")] ThresholdStep);
    #[derive(Deserialize)]
    #[serde(remote = "ThresholdStep")]
    struct StepReader {
        start_at: u32,
        stop_below: u32,
    }
    #[derive(Deserialize)]
    struct Reader {
        steps: Vec<Step>,
        wait_max: Option<DurationText>,
    }

    let read = Option::<Reader>::deserialize(deserializer)?;
    Ok(read.map(|read| Thresholds {
        steps: read.steps.into_iter().map(|step| step.0).collect(),
        wait_max: read.wait_max,
    }))
}

/// Creates a pool, or replaces its configuration as a whole.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"provider": "local", "template": {"slots": 4}, "max": 10}))]
#[non_exhaustive]
pub struct PoolSpec {
    /// A provider of the servers' configuration file.
    #[schema(value_type = String)]
    pub provider: Name,
    /// What each worker offers.
    #[serde(default)]
    pub template: WorkerTemplate,
    /// Only these queues, at most 64, and those below them use its workers; missing is all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub queues: Vec<crate::ids::QueueName>,
    /// Workers that run without demand.
    #[serde(default)]
    #[schema(maximum = 20_000)]
    pub min: u32,
    /// Maximum number of workers.
    #[schema(maximum = 20_000)]
    pub max: u32,
    /// Idle workers that are kept ready.
    #[serde(default)]
    #[schema(maximum = 20_000)]
    pub spare: u32,
    /// How long a worker is idle before it stops; missing is 1min.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub idle_timeout: Option<DurationText>,
    /// How long a worker may take to register; missing is 5min.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub start_timeout: Option<DurationText>,
    /// The price of one worker for an hour, in any one currency, to six decimals.
    #[serde(default)]
    #[schema(minimum = 0, maximum = 1_000_000)]
    pub cost_per_hour: f64,
    /// Missing starts workers on demand.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub thresholds: Option<Thresholds>,
}

impl PoolSpec {
    pub fn of(pool: Pool) -> Self {
        let Pool { provider, template, min, max, spare, cost_per_hour, thresholds, .. } = pool;
        Self {
            provider,
            template: WorkerTemplate {
                slots: Some(template.slots),
                total_profile: template.total_profile,
                labels: template.labels,
                devices: template.devices,
            },
            queues: pool.queues,
            min,
            max,
            spare,
            idle_timeout: Some(pool.idle_timeout),
            start_timeout: Some(pool.start_timeout),
            cost_per_hour,
            thresholds,
        }
    }

    /// A pool of workers with one slot, with all defaults.
    pub fn new(provider: Name, max: u32) -> Self {
        let template = WorkerTemplate::default();
        Self {
            provider,
            template,
            queues: Vec::new(),
            min: 0,
            max,
            spare: 0,
            idle_timeout: None,
            start_timeout: None,
            cost_per_hour: 0.0,
            thresholds: None,
        }
    }
}

/// A pool's template as it is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PoolTemplate {
    /// Default slots.
    pub slots: u32,
    /// All resources of a worker.
    #[serde(default, deserialize_with = "tolerant::optional_profile")]
    pub total_profile: Option<Profile>,
    /// Its labels.
    #[schema(value_type = BTreeMap<String, String>)]
    pub labels: BTreeMap<Name, String>,
    /// Its devices.
    #[serde(default, deserialize_with = "super::devices::tolerant", skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<Device>,
}

/// One pool.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Pool {
    /// Its name.
    #[schema(value_type = String)]
    pub name: PoolName,
    /// Its provider.
    #[schema(value_type = String)]
    pub provider: Name,
    /// What each worker offers.
    pub template: PoolTemplate,
    /// The queues that its workers are kept for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub queues: Vec<crate::ids::QueueName>,
    /// Workers that run without demand.
    pub min: u32,
    /// Maximum number of workers.
    pub max: u32,
    /// Idle workers that are kept ready.
    pub spare: u32,
    /// How long a worker is idle before it stops.
    #[schema(value_type = String)]
    pub idle_timeout: DurationText,
    /// How long a worker may take to register.
    #[schema(value_type = String)]
    pub start_timeout: DurationText,
    /// The price of one worker for an hour.
    pub cost_per_hour: f64,
    /// Its scaling policy; null starts workers on demand.
    #[serde(default, deserialize_with = "tolerant_thresholds")]
    pub thresholds: Option<Thresholds>,
    /// Its workers by state.
    pub workers: WorkerCounts,
    /// The last worker that failed or was blocked since the pool was put.
    pub last_failure: Option<PoolFailure>,
    /// After a failure: no worker starts before this time.
    #[schema(value_type = Option<String>, format = DateTime)]
    pub retry_at: Option<Timestamp>,
    /// Whether it is deleted, and goes with its last worker.
    pub deleting: bool,
    /// Whether it was restored from a backup, and starts and stops no worker until the pools are resumed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
}

/// The pools of a restored cluster are resumed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct PoolsResumed {
    /// The pools that were paused.
    #[schema(value_type = Vec<String>)]
    pub pools: Vec<PoolName>,
    /// The revision from which none is paused.
    #[schema(value_type = u64)]
    pub revision: Revision,
}

impl PoolsResumed {
    pub fn new(pools: Vec<PoolName>, revision: Revision) -> Self {
        Self { pools, revision }
    }
}

/// Workers by state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct WorkerCounts {
    /// Decided, and not confirmed by the provider.
    pub requested: u32,
    /// Confirmed, and not registered.
    pub starting: u32,
    /// Registered.
    pub running: u32,
    /// Draining or being ended.
    pub stopping: u32,
}

/// A failure in the provider's own words.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PoolFailure {
    /// The time of the failure.
    #[schema(value_type = String, format = DateTime)]
    pub at: Timestamp,
    /// The provider's message.
    pub cause: String,
}

/// A pool is deleted. It stays listed until its workers have drained and ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PoolDeleted {
    /// The pool.
    #[schema(value_type = String)]
    pub name: PoolName,
    /// The revision of the change.
    #[schema(value_type = u64)]
    pub revision: Revision,
}

/// One worker of a pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Worker {
    /// Its id, also at the provider.
    pub worker_id: String,
    /// Its pool.
    #[schema(value_type = String)]
    pub pool: PoolName,
    /// `requested`, `starting`, `running` or `stopping`.
    pub state: String,
    /// Its TaskManager, once that is registered.
    #[schema(value_type = Option<String>)]
    pub task_manager_id: Option<TaskManagerId>,
    /// Why it does not run yet, or why it stops.
    pub cause: Option<String>,
    /// When it was decided.
    #[schema(value_type = String, format = DateTime)]
    pub requested_at: Timestamp,
}

/// Announces the loss of a TaskManager, as for a spot instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"deadline": "2min"}))]
#[non_exhaustive]
pub struct Notice {
    /// The time until the loss. Its remaining allocations end then.
    #[schema(value_type = String)]
    pub deadline: DurationText,
}

impl Notice {
    /// A loss after `deadline`.
    pub fn new(deadline: DurationText) -> Self {
        Self { deadline }
    }
}
