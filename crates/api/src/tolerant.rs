//! Tolerant readers for the members of answers, for `#[serde(deserialize_with)]`.
//!
//! A later server may send enum values and members that this build does not know. The types themselves stay
//! strict, because requests and query parameters use them too.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::de::value::{Error, StrDeserializer};
use serde::{Deserialize, Deserializer};

use crate::capacity::resources::{Ceiling, Profile};
use crate::framework::allocations::Preference;
use crate::framework::constraints::{Constraint, ConstraintMembers, LabelOperator};
use crate::ids::{Name, TaskManagerId};
use crate::units::{CpuCores, MemorySize};

/// An enum of answers.
pub(super) trait Fallback: DeserializeOwned {
    /// The value that an unknown one is read as: the one on which a caller does the least harm.
    const FALLBACK: Self;
}

fn known<T: DeserializeOwned>(text: &str) -> Option<T> {
    T::deserialize(StrDeserializer::<Error>::new(text)).ok()
}

/// Reads an enum; an unknown value is its fallback.
pub(super) fn value<'de, D: Deserializer<'de>, T: Fallback>(deserializer: D) -> Result<T, D::Error> {
    Ok(known(&String::deserialize(deserializer)?).unwrap_or(T::FALLBACK))
}

/// Like `value`, for an enum that may be null.
pub(super) fn optional_value<'de, D: Deserializer<'de>, T: Fallback>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    Ok(Option::<String>::deserialize(deserializer)?.map(|text| known(&text).unwrap_or(T::FALLBACK)))
}

/// Reads an enum that may be null; an unknown value is `None`.
pub(super) fn value_if_known<'de, D: Deserializer<'de>, T: DeserializeOwned>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    Ok(Option::<String>::deserialize(deserializer)?.and_then(|text| known(&text)))
}

// The compiler checks that the `remote` definitions have the fields of the types that they read.

#[derive(Deserialize)]
#[serde(remote = "Profile", default = "Profile::default")]
struct ProfileReader {
    cpu_cores: CpuCores,
    task_heap_memory: MemorySize,
    task_off_heap_memory: MemorySize,
    managed_memory: MemorySize,
    network_memory: MemorySize,
    extended_resources: BTreeMap<Name, u64>,
}

#[derive(Deserialize)]
#[serde(remote = "Ceiling", default = "Ceiling::default")]
struct CeilingReader {
    slots: Option<u64>,
    cpu_cores: Option<CpuCores>,
    task_heap_memory: Option<MemorySize>,
    task_off_heap_memory: Option<MemorySize>,
    managed_memory: Option<MemorySize>,
    network_memory: Option<MemorySize>,
    extended_resources: BTreeMap<Name, u64>,
}

#[derive(Deserialize)]
#[serde(remote = "Preference", default = "Preference::default")]
struct PreferenceReader {
    task_managers: Vec<TaskManagerId>,
    labels: BTreeMap<Name, String>,
}

/// Reads a preference that is present, and ignores unknown members.
pub(super) fn preference<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Preference>, D::Error> {
    PreferenceReader::deserialize(deserializer).map(Some)
}

/// Reads a profile and ignores unknown members.
pub(super) fn profile<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Profile, D::Error> {
    ProfileReader::deserialize(deserializer)
}

/// Like `profile`, for a profile that may be null.
pub(super) fn optional_profile<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Profile>, D::Error> {
    #[derive(Deserialize)]
    struct Present(#[serde(deserialize_with = "profile")] Profile);

    Ok(Option::<Present>::deserialize(deserializer)?.map(|present| present.0))
}

/// Reads a ceiling and ignores unknown members.
pub(super) fn ceiling<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Ceiling, D::Error> {
    CeilingReader::deserialize(deserializer)
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ConstraintReader {
    label: Option<Name>,
    #[serde(deserialize_with = "value_if_known")]
    op: Option<LabelOperator>,
    values: Option<Vec<String>>,
    spread_by: Option<Name>,
    max_per: Option<u32>,
    task_manager: Option<TaskManagerId>,
}

/// Reads constraints and leaves out those of an unknown form or with an unknown operator.
pub(super) fn constraints<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Constraint>, D::Error> {
    let understood = |ConstraintReader { label, op, values, spread_by, max_per, task_manager }| {
        Constraint::try_from(ConstraintMembers { label, op, values, spread_by, max_per, task_manager }).ok()
    };
    Ok(Vec::<ConstraintReader>::deserialize(deserializer)?.into_iter().filter_map(understood).collect())
}
