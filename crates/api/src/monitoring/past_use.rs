//! The record of use: what queues and owners have held and waited for.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::units::Timestamp;

/// Use over some whole UTC days, the last of which is today.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct PastUse {
    /// The start of the first day.
    #[schema(value_type = String, format = DateTime)]
    pub since: Timestamp,
    /// Slots that are still held count up to this time.
    #[schema(value_type = String, format = DateTime)]
    pub until: Timestamp,
    /// `queue`, `owner` or `day`.
    pub by: String,
    /// False if the cluster has dropped rows of these days.
    pub is_complete: bool,
    /// In the order of their keys.
    pub rows: Vec<PastUseRow>,
}

/// The use of one queue, owner or day.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct PastUseRow {
    /// A leaf queue, an owner, or a date. It is empty for the jobs without an owner.
    pub key: String,
    /// The slots that were held.
    pub slot_hours: f64,
    /// The cores that were held.
    pub core_hours: f64,
    /// The GPUs that were held.
    pub gpu_hours: f64,
    /// The slots whose wait is known.
    pub waits: u64,
    /// Their mean wait.
    pub wait_mean_s: Option<f64>,
    /// Their longest wait.
    pub wait_max_s: Option<f64>,
    /// The processor time that ended tasks of batches have used, as a share of their cores; null without any.
    pub cpu_used_share: Option<f64>,
}
