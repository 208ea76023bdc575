//! JSON types for the replicated settings: current values, defaults and ranges.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize};
use slotkeeper_state::ids::{Name, Revision, StrategyName};
use utoipa::ToSchema;

use crate::units::{DurationText, MemorySize};

/// The values of all settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SettingValues {
    /// The placement strategy for requests that name none.
    #[schema(value_type = String)]
    pub strategy: StrategyName,
    /// How often TaskManagers are told to report.
    #[schema(value_type = String)]
    pub heartbeat_interval: DurationText,
    /// How long a silent TaskManager keeps its slots.
    #[schema(value_type = String)]
    pub heartbeat_timeout: DurationText,
    /// What a new leader adds to the first full timeout of every lease.
    #[schema(value_type = String)]
    pub lease_grace: DurationText,
    /// The most TaskManagers that are declared lost in one second.
    pub expiries_per_second_max: u32,
    /// If more than this share of all TaskManagers is due at once, none is declared lost. Percent.
    pub mass_loss_share_percent: u32,
    /// How long a grant may stay unconfirmed; null is forever.
    #[schema(value_type = Option<String>)]
    pub confirm_timeout: Option<DurationText>,
    /// How long lost TaskManagers and finished jobs stay listed.
    #[schema(value_type = String)]
    pub tombstone_retention: DurationText,
    /// How long the answer to an idempotency key is kept.
    #[schema(value_type = String)]
    pub idempotency_retention: DurationText,
    /// The most stored responses. While that many are within the retention, writes with a new key are
    /// refused.
    pub idempotency_keys_max: u64,
    /// Whether the scheduler takes slots back for a guarantee or a higher priority.
    #[serde(default, deserialize_with = "crate::tolerant::value")]
    pub preemption: PreemptionMode,
    /// How long a victim keeps its slot.
    #[serde(default)]
    #[schema(value_type = String)]
    pub preemption_grace: DurationText,
    /// Victims at a time, and in one second.
    #[serde(default)]
    pub preemption_slots_max: u32,
    /// The borrowers from which a queue takes its guarantee back.
    #[serde(default, deserialize_with = "crate::tolerant::value")]
    pub reclaim: ReclaimMode,
    /// How long blocked demand waits before it reserves against its own priority.
    #[serde(default)]
    #[schema(value_type = String)]
    pub reservation_delay: DurationText,
    /// How long demand reserves while services are in its way.
    #[serde(default)]
    #[schema(value_type = String)]
    pub reservation_timeout: DurationText,
    /// Texts for strategies to read; a change replaces all.
    #[serde(default)]
    #[schema(value_type = BTreeMap<String, String>)]
    pub strategy_parameters: BTreeMap<Name, String>,
    /// How long launched work outlives its TaskManager's lease, unless it has `on_disconnect`.
    #[serde(default)]
    #[schema(value_type = String)]
    pub keep_for: DurationText,
    /// After this time, past use counts half in the order of queues and owners; `0s` is off.
    #[serde(default)]
    #[schema(value_type = String)]
    pub usage_half_life: DurationText,
    /// How long an ended batch can be looked up.
    #[serde(default)]
    #[schema(value_type = String)]
    pub job_retention: DurationText,
    /// The bytes that ended batches may take in a server. Beyond it, the oldest move to the store.
    #[serde(default)]
    #[schema(value_type = u64)]
    pub history_memory: MemorySize,
}

/// All settings, with their defaults and ranges.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Settings {
    /// The current values.
    #[serde(flatten)]
    pub values: SettingValues,
    /// The revision of the last change of any setting; 0 if nothing was ever changed.
    #[schema(value_type = u64)]
    pub changed_in_revision: Revision,
    /// The revision of the last change of each setting, by setting; 0 if it was never changed.
    #[serde(default)]
    #[schema(value_type = BTreeMap<String, u64>)]
    pub changed_in_revisions: BTreeMap<String, Revision>,
    /// The default values.
    pub defaults: SettingValues,
    /// What is allowed, in words, by setting.
    pub ranges: BTreeMap<String, String>,
}

/// What to change; a missing setting stays as it is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(example = json!({"strategy": "least_utilization", "heartbeat_timeout": "10s"}))]
#[schema(as = PatchSettings)]
#[non_exhaustive]
pub struct SettingsChange {
    /// See [`SettingValues::strategy`].
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub strategy: Option<StrategyName>,
    /// See [`SettingValues::heartbeat_interval`].
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub heartbeat_interval: Option<DurationText>,
    /// See [`SettingValues::heartbeat_timeout`].
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub heartbeat_timeout: Option<DurationText>,
    /// See [`SettingValues::lease_grace`].
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub lease_grace: Option<DurationText>,
    /// See [`SettingValues::expiries_per_second_max`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expiries_per_second_max: Option<u32>,
    /// See [`SettingValues::mass_loss_share_percent`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mass_loss_share_percent: Option<u32>,
    /// See [`SettingValues::confirm_timeout`].
    #[serde(deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub confirm_timeout: Option<Option<DurationText>>,
    /// See [`SettingValues::tombstone_retention`].
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub tombstone_retention: Option<DurationText>,
    /// See [`SettingValues::idempotency_retention`].
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub idempotency_retention: Option<DurationText>,
    /// See [`SettingValues::idempotency_keys_max`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub idempotency_keys_max: Option<u64>,
    /// See [`SettingValues::preemption`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub preemption: Option<PreemptionMode>,
    /// See [`SettingValues::preemption_grace`].
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub preemption_grace: Option<DurationText>,
    /// See [`SettingValues::preemption_slots_max`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub preemption_slots_max: Option<u32>,
    /// See [`SettingValues::reclaim`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reclaim: Option<ReclaimMode>,
    /// See [`SettingValues::reservation_delay`].
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub reservation_delay: Option<DurationText>,
    /// See [`SettingValues::reservation_timeout`].
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub reservation_timeout: Option<DurationText>,
    /// See [`SettingValues::strategy_parameters`].
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<BTreeMap<String, String>>)]
    pub strategy_parameters: Option<BTreeMap<Name, String>>,
    /// See [`SettingValues::keep_for`].
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub keep_for: Option<DurationText>,
    /// After this time, past use counts half in the order of queues and owners; `0s` is off.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub usage_half_life: Option<DurationText>,
    /// How long an ended batch can be looked up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub job_retention: Option<DurationText>,
    /// What ended batches may take in a server. Beyond it, the oldest move to the store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub history_memory: Option<MemorySize>,
}

/// Tells a member that is null from one that is missing.
pub fn given<'de, D, T>(deserializer: D) -> Result<Option<Option<T>>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de>,
{
    Option::<T>::deserialize(deserializer).map(Some)
}

/// Whether the scheduler takes slots back.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum PreemptionMode {
    /// The scheduler never preempts.
    #[default]
    Off,
    /// It only reports what it would take.
    Observe,
    /// The scheduler preempts.
    On,
}

impl crate::tolerant::Fallback for PreemptionMode {
    const FALLBACK: Self = Self::On;
}

/// The borrowers from which a queue takes its guarantee back.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ReclaimMode {
    /// Jobs whose priority is not above that of the waiting job.
    #[default]
    LowerPriority,
    /// All jobs.
    Any,
}

impl crate::tolerant::Fallback for ReclaimMode {
    const FALLBACK: Self = Self::Any;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn null_switches_a_timeout_off_and_missing_leaves_it() {
        let patch: SettingsChange = serde_json::from_str(r#"{"confirm_timeout":null}"#).unwrap();
        assert_eq!(patch.confirm_timeout, Some(None));
        let patch: SettingsChange = serde_json::from_str("{}").unwrap();
        assert_eq!(patch, SettingsChange::default());
        let patch: SettingsChange = serde_json::from_str(r#"{"confirm_timeout":"30s"}"#).unwrap();
        assert_eq!(patch.confirm_timeout, Some(Some(DurationText { ms: 30_000 })));
    }
}
