//! JSON types for the real use of slots: what agents report, and what a job's slots add up to.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::ids::{AllocationId, Epoch, JobId, RequirementName};
use crate::objects::object_only;
use crate::units::CpuCores;

/// What a TaskManager has measured.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"epoch": 7, "slots": []}))]
pub struct UsageReport {
    /// The epoch of the registration.
    #[schema(value_type = u64)]
    pub epoch: Epoch,
    /// Each replaces the last report on its allocation.
    #[schema(max_items = 1024)]
    pub slots: Vec<SlotUsage>,
}

/// The use of one slot since its work started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(remote = "Self", deny_unknown_fields)]
pub struct SlotUsage {
    /// The allocation.
    #[schema(value_type = uuid::Uuid)]
    pub allocation_id: AllocationId,
    /// How long the work has run.
    pub measured_ms: u64,
    /// The processor time of all its processes.
    pub cpu_ms: u64,
    /// The bytes in use now, without the file cache that the kernel can drop.
    pub memory_bytes: u64,
    /// The most bytes seen in use.
    pub memory_peak_bytes: u64,
}

object_only! { SlotUsage }

/// The answer to a report of usage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UsageTaken {
    /// The slots of the report that the TaskManager holds. The others were ignored.
    pub taken: u64,
}

/// What the measured slots of a job use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JobUsage {
    /// The job.
    #[schema(value_type = String)]
    pub job_id: JobId,
    /// By requirement and size; empty if no slot is measured.
    pub groups: Vec<UsageGroup>,
}

/// Slots of one requirement and one size. Amounts are per slot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UsageGroup {
    /// Null for slots that were requested directly.
    #[schema(value_type = Option<String>)]
    pub requirement: Option<RequirementName>,
    /// How many are measured.
    pub slots: u64,
    /// The longest time for which one is measured.
    pub measured_ms: u64,
    /// What each was granted; 0 is no limit.
    pub granted: SlotSize,
    /// The mean over the slots: of CPU since their start, and of memory now.
    pub mean: SlotSize,
    /// The highest CPU mean and the highest memory peak of a slot.
    pub highest: SlotSize,
    /// A better size; null if the size suits, or no slot is measured for a minute yet.
    pub hint: Option<SlotSize>,
}

/// CPU, and the sum of all kinds of memory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SlotSize {
    /// Cores.
    #[schema(value_type = f64)]
    pub cpu_cores: CpuCores,
    /// Bytes.
    pub memory_bytes: u64,
}
