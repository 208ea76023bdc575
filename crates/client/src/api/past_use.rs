//! The record of use: what queues and owners have held and waited for.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::units::Timestamp;

/// Use over some whole UTC days, the last of which is today.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct PastUse {
    /// The start of the first day.
    #[schema(value_type = String, format = DateTime)]
    pub(crate) since: Timestamp,
    /// Slots that are still held count up to this time.
    #[schema(value_type = String, format = DateTime)]
    pub(crate) until: Timestamp,
    /// `queue`, `owner` or `day`.
    pub(crate) by: String,
    /// False if the cluster has dropped rows of these days.
    pub(crate) is_complete: bool,
    /// In the order of their keys.
    pub(crate) rows: Vec<PastUseRow>,
}

/// The use of one queue, owner or day.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct PastUseRow {
    /// A leaf queue, an owner, or a date. It is empty for the jobs without an owner.
    pub(crate) key: String,
    /// The slots that were held.
    pub(crate) slot_hours: f64,
    /// The cores that were held.
    pub(crate) core_hours: f64,
    /// The GPUs that were held.
    pub(crate) gpu_hours: f64,
    /// The slots whose wait is known.
    pub(crate) waits: u64,
    /// Their mean wait.
    pub(crate) wait_mean_s: Option<f64>,
    /// Their longest wait.
    pub(crate) wait_max_s: Option<f64>,
    /// The processor time that ended tasks of batches have used, as a share of their cores; null without any.
    pub(crate) cpu_used_share: Option<f64>,
}
