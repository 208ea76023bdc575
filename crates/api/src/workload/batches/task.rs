//! The JSON type for the task of an allocation.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::units::DurationText;

/// The part that an allocation has in a batch or a ranked request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Task {
    /// From 0. With a master, it is also the rank.
    pub index: u32,
    /// The number of all tasks.
    pub count: u32,
    /// From 1.
    pub attempt: u32,
    /// Whether it belongs to the job's batch.
    pub batch: bool,
    /// The host of rank 0, if the tasks run together.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub master_addr: Option<String>,
    /// The port for rank 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub master_port: Option<u16>,
    /// The upload that appears in its working directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files_id: Option<String>,
    /// Its time limit, counted from its grant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub max_duration: Option<DurationText>,
    /// Why it is going to be stopped. Only the lists for its TaskManager have it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notice: Option<crate::workload::stop::StopNotice>,
    /// The date of its scheduled run, in the schedule's time zone. Only the lists for its TaskManager have
    /// it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_at: Option<String>,
}

impl Task {
    pub fn variables(&self) -> [(&'static str, String); 3] {
        [
            ("SLOTKEEPER_TASK_INDEX", self.index),
            ("SLOTKEEPER_TASK_COUNT", self.count),
            ("SLOTKEEPER_ATTEMPT", self.attempt),
        ]
        .map(|(name, value)| (name, value.to_string()))
    }
}
