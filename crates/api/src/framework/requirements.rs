//! JSON types for declared requirements: the slots that a job wants until it declares otherwise.

use serde::{Deserialize, Serialize};
use slotkeeper_state::ids::{JobId, JobMasterId, RequirementName, RequirementVersion, StrategyName};
use utoipa::ToSchema;

use super::allocations::Preference;
use super::constraints::{Constraint, ConstraintMembers};
use super::reasons::RefusalReasonCount;
use crate::capacity::resources::Profile;
use crate::objects::object_only;
use crate::tolerant;
use crate::units::DurationText;
use crate::workload::launch::{Launch, OnDisconnect};
use crate::workload::launch_options::with_launch_options;
use crate::workload::work_files::WorkFiles;

with_launch_options! {
/// One requirement of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(remote = "Self")]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"name": "workers", "profile": {"cpu_cores": 1}, "min": 2, "desired": 4}))]
#[schema(as = Requirement)]
#[non_exhaustive]
pub struct RequirementSpec {
    /// The requirement's name, unique in the declaration.
    #[schema(value_type = String)]
    pub name: RequirementName,
    /// What each slot must have; missing, null or all zeros is the default slot of the TaskManager.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub profile: Option<Profile>,
    /// The minimum number of slots, granted all at once or not at all; at most `desired`.
    #[serde(default)]
    #[schema(maximum = 10_000)]
    pub min: u32,
    /// The number of slots that the job wants.
    #[schema(maximum = 100_000)]
    pub desired: u32,
    /// Placement constraints, all of which must hold.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(deserialize_with = "super::constraints::list")]
    #[schema(value_type = Vec<super::constraints::ConstraintOrSelector>)]
    pub constraints: Vec<Constraint>,
    /// Placement preferences.
    #[serde(default)]
    pub prefer: Preference,
    /// The strategy; missing is that of the job's queue, or else of the settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub strategy: Option<StrategyName>,
    /// The process that the agent starts in each slot. Only TaskManagers with its launcher are candidates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub launch: Option<Launch>,
    use exclusive,
    /// The time after which each allocation is revoked. Work that ends before a reservation starts may use
    /// the reserved slots.
    use max_duration,
    use devices,
    use on_disconnect,
    /// How its slots move on a drain, a notice, a `defrag` or an edit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub migrate: Option<Migrate>,
    use image,
    use use_entrypoint,
    /// A folder of the store, which each process finds in its working directory.
    use dir_id,
}
}

impl RequirementSpec {
    pub fn new(name: RequirementName, desired: u32) -> Self {
        Self {
            name,
            desired,
            min: 0,
            profile: None,
            constraints: Vec::new(),
            prefer: Preference::default(),
            strategy: None,
            launch: None,
            image: None,
            use_entrypoint: false,
            dir_id: None,
            exclusive: false,
            migrate: None,
            max_duration: None,
            devices: Default::default(),
            on_disconnect: None,
        }
    }

    /// An answer shows the folder as a variable of the launch. This makes it the `dir_id` again.
    pub fn restore_dir_id(&mut self) {
        let Some(launch) = &mut self.launch else { return };
        let Ok(files) = launch.terms().files() else { return };
        let Some(dir) = files.dir.clone() else { return };
        if files == (WorkFiles { dir: Some(dir.clone()), ..WorkFiles::default() }) {
            launch.env.remove(slotkeeper_state::Launch::FILES);
            self.dir_id.get_or_insert_with(|| dir.id.to_string());
        }
    }
}

object_only! { RequirementSpec }

/// All requirements of a job, replaced together under an increasing version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"version": 1, "requirements": [{"name": "workers", "min": 2, "desired": 4}]}))]
#[schema(as = PutRequirements)]
#[non_exhaustive]
pub struct Declaration {
    /// Higher than the last declaration's. Repeating a version with the same requirements is accepted.
    #[schema(value_type = u64)]
    pub version: RequirementVersion,
    /// All requirements, at most 256. An empty list clears them.
    pub requirements: Vec<RequirementSpec>,
    /// The calling job master. The request is refused if the job has a different one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub job_master_id: Option<JobMasterId>,
    /// Allocations to release in the same write, before any surplus slots.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<uuid::Uuid>, max_items = 10_000)]
    pub release: Vec<crate::ids::AllocationId>,
}

impl Declaration {
    pub fn new(version: RequirementVersion, requirements: Vec<RequirementSpec>) -> Self {
        Self { version, requirements, job_master_id: None, release: Vec::new() }
    }
}

/// What a declaration would do to the slots that a job holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DeclarationEffect {
    /// For each requirement that would lose slots at once, their number. Slots that move do not count.
    #[schema(value_type = std::collections::BTreeMap<String, u32>)]
    pub ends: std::collections::BTreeMap<RequirementName, u32>,
}

/// A requirement with its granted and pending slots.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RequirementStatus {
    /// The requirement's name.
    #[schema(value_type = String)]
    pub name: RequirementName,
    /// What each slot must have; null is the default slot of the TaskManager.
    #[serde(default, deserialize_with = "tolerant::optional_profile")]
    pub profile: Option<Profile>,
    /// The minimum number of slots.
    pub min: u32,
    /// The number of slots that the job wants.
    pub desired: u32,
    /// Slots that it has.
    pub granted: u32,
    /// Slots that it lacks.
    pub pending: u32,
    /// Why slots are pending now. Empty if none is, and in the response to a declaration, which precedes
    /// placement.
    pub reasons: Vec<RefusalReasonCount>,
    /// Placement constraints, all of which must hold.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<ConstraintMembers>)]
    #[serde(deserialize_with = "tolerant::constraints")]
    pub constraints: Vec<Constraint>,
    /// Placement preferences; missing if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "tolerant::preference")]
    pub prefer: Option<Preference>,
    /// The strategy; missing is that of the job's queue, or else of the settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub strategy: Option<StrategyName>,
    /// The process that the agent starts in each slot. Only TaskManagers with its launcher are candidates.
    #[serde(
        default,
        deserialize_with = "crate::workload::launch::tolerant",
        skip_serializing_if = "Option::is_none"
    )]
    pub launch: Option<Launch>,
    /// Whether the TaskManagers may hold slots of this job only.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub exclusive: bool,
    /// The time after which each allocation is revoked. Work that ends before a reservation starts may use
    /// the reserved slots.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub max_duration: Option<DurationText>,
    /// The devices of each slot, by kind: below 1 a share of one device, otherwise 1 to 64 whole devices.
    #[serde(
        default,
        deserialize_with = "crate::unique_map",
        skip_serializing_if = "std::collections::BTreeMap::is_empty"
    )]
    #[schema(value_type = std::collections::BTreeMap<String, f64>, example = json!({"gpu": 0.46}))]
    pub devices: crate::capacity::devices::DeviceRequest,
    /// Whether the work outlives its TaskManager's lease.
    #[serde(default, deserialize_with = "OnDisconnect::tolerant", skip_serializing_if = "Option::is_none")]
    pub on_disconnect: Option<OnDisconnect>,
    /// How its slots move.
    #[serde(default, deserialize_with = "Migrate::tolerant", skip_serializing_if = "Option::is_none")]
    pub migrate: Option<Migrate>,
    /// The moves under way. Each adds a slot to `granted` or `pending` until its old slot has ended.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub moves: Vec<MoveStatus>,
    /// Why slots are missing, as the job's explanation names it. Only the leader gives it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// The cause in words.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
}

/// A job's requirements with their granted and pending slots.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Requirements {
    /// The job's id.
    #[schema(value_type = String)]
    pub job_id: JobId,
    /// The current version; 0 before the first declaration.
    #[schema(value_type = u64)]
    pub version: RequirementVersion,
    /// Its requirements, by name.
    pub requirements: Vec<RequirementStatus>,
}

/// How the slots of a requirement move: each replacement starts before its old slot ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(remote = "Self", default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Migrate {
    /// Moves at a time, from 1 to 1,000.
    pub max_parallel: u32,
    /// How long a replacement must run before the old slot ends; at most 24 h.
    #[schema(value_type = String)]
    pub ready_after: DurationText,
}

object_only! { Migrate }

impl Default for Migrate {
    fn default() -> Self {
        Self { max_parallel: 1, ready_after: DurationText { ms: 10_000 } }
    }
}

impl Migrate {
    pub fn new(max_parallel: u32, ready_after: DurationText) -> Self {
        Self { max_parallel, ready_after }
    }

    /// Reads the terms in an answer, and ignores unknown members.
    fn tolerant<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Option<Self>, D::Error> {
        #[derive(Deserialize)]
        struct Reader {
            max_parallel: u32,
            ready_after: DurationText,
        }
        let read = Option::<Reader>::deserialize(deserializer)?;
        Ok(read.map(|Reader { max_parallel, ready_after }| Self { max_parallel, ready_after }))
    }
}

/// One move under way.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct MoveStatus {
    /// The old slot.
    #[schema(value_type = uuid::Uuid)]
    pub allocation_id: crate::ids::AllocationId,
    /// Its replacement, once that is granted.
    #[schema(value_type = Option<uuid::Uuid>)]
    pub replacement_id: Option<crate::ids::AllocationId>,
    /// Whether a replacement has failed. No further move begins until another has run for `ready_after`.
    pub halted: bool,
}
