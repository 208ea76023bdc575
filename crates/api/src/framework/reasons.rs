//! JSON type for refusal reasons, each with its count of TaskManagers.
//!
//! Reasons are strings, so that an older client can read a newer server's response.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// How many TaskManagers refuse for one reason. The counts of one answer add up to the TaskManagers looked
/// at.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"reason": "no_free_slot", "task_managers": 3}))]
pub struct RefusalReasonCount {
    /// The reason: `no_free_slot`, `not_enough_free`, `too_small`, `constraint`, `spread`, `not_accepting`,
    /// `lost`, `queue_maximum`, `queue_stopped`, `not_enough_in_all`, `recent_start_failures`, `unhealthy`,
    /// `no_launcher`, `exclusive`, `reserved`, `kept_for_queues`.
    pub reason: String,
    /// How many TaskManagers.
    pub task_managers: u32,
}
