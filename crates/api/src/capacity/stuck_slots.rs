//! JSON types for the slots whose work an agent could not stop.

use serde::{Deserialize, Serialize};
use slotkeeper_state::ids::{AllocationId, Epoch};
use utoipa::ToSchema;

use super::devices::DeviceShare;
use super::resources::Profile;
use crate::tolerant;

/// A slot whose work could not be stopped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StuckSlot {
    /// The allocation that the work belonged to.
    #[schema(value_type = uuid::Uuid)]
    pub allocation_id: AllocationId,
    /// The slot.
    pub slot_index: u32,
    /// The resources that the work occupies.
    #[serde(deserialize_with = "tolerant::profile")]
    pub profile: Profile,
    /// Why the stop failed; cut after 256 bytes.
    pub detail: String,
    /// The devices that the work occupies.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<DeviceShare>,
}

/// All stuck slots of a TaskManager.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"epoch": 7, "slots": []}))]
pub struct StuckSlots {
    /// The epoch of the registration.
    #[schema(value_type = u64)]
    pub epoch: Epoch,
    /// Replaces the last list; at most 1,024.
    pub slots: Vec<StuckSlot>,
}
