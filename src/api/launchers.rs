//! What the fleet offers to a queue. A tenant may read it, so it names no machine.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::ids::Name;
pub(crate) use crate::domain::limits::LABELS_MAX;

pub(crate) const FLINK_VERSION_LABEL: &str = "flink.version";
/// `true` on an agent whose launched work can open only the GPUs of its slot, and otherwise `false`.
pub(crate) const GPUS_RESTRICTED_LABEL: &str = "gpu.restricted";

/// What some queues may use.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub(crate) struct LauncherOffers {
    /// The launchers, by name.
    pub(crate) items: Vec<LauncherOffer>,
    /// The pools that start workers for these queues. A pool's launchers are known once it has had a worker.
    pub(crate) pools: u32,
    /// The Flink versions of those TaskManagers and pools.
    pub(crate) flink_versions: Vec<String>,
}

/// One launcher.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct LauncherOffer {
    /// Its name.
    #[schema(value_type = String)]
    pub(crate) name: Name,
    /// The active TaskManagers that offer it.
    pub(crate) task_managers: u32,
    /// The pools whose last worker offered it.
    pub(crate) pools: u32,
}
