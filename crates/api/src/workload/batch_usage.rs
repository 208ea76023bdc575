//! JSON types for what the tasks of a batch had, and what they used.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::units::DurationText;

/// The size, the time limit and the folder of a task.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct TaskSize {
    /// Thousandths of a core; 0 is no limit.
    pub cpu_millis: u64,
    /// 0 is no limit.
    pub memory_bytes: u64,
    /// The time limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub max_duration: Option<DurationText>,
    /// The folder. An attempt names only a folder that a retry has given it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dir_id: Option<String>,
}

/// One measurement over the tasks of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Measurement {
    /// Of an even number of tasks, the higher of the two in the middle.
    pub median: u64,
    /// The highest.
    pub max: u64,
    /// The tasks that were measured.
    pub tasks: u64,
}

/// What the newest attempt of each task has used. Interrupted attempts and failed starts do not count.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct BatchUsage {
    /// The tasks with such an attempt.
    pub tasks: u64,
    /// The most that one of them had of each resource.
    pub granted: TaskSize,
    /// The processor time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_ms: Option<Measurement>,
    /// The processor time divided by the duration, in thousandths of a core.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_millis: Option<Measurement>,
    /// The peak memory, without cache that the kernel can drop.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_peak_bytes: Option<Measurement>,
    /// The time in the slot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub duration_ms: Option<Measurement>,
    /// The tasks that were killed for their memory. They need more than their peak.
    pub out_of_memory: u64,
    /// The tasks that reached their time limit. They need more than their duration.
    pub timed_out: u64,
}
