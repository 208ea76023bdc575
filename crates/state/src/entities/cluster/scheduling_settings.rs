//! The replicated settings of the scheduler: preemption, reservations and the parameters of strategies.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::codec::level_3;
use crate::entities::ids::Name;

/// Whether the scheduler takes slots back.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Preemption {
    /// The scheduler does not preempt.
    #[default]
    Off,
    /// It only reports what it would take.
    Observe,
    /// The scheduler preempts.
    On,
}

/// The borrowers from which a queue takes its guarantee back.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reclaim {
    /// Jobs whose priority is not above the asker's.
    #[default]
    LowerPriority,
    /// All jobs.
    Any,
}

/// The settings in force.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchedulingSettings {
    /// Default off.
    pub preemption: Preemption,
    /// How long a victim keeps its slot. Default 15 s; at most 24 h.
    pub preemption_grace_ms: u64,
    /// Victims at a time, and in one second. Default 100; at least 1.
    pub preemption_slots_max: u32,
    /// How long blocked demand waits before it reserves against its own priority. Default 5 s; at most 24 h.
    pub reservation_delay_ms: u64,
    /// How long demand reserves while services are in its way. Default 1 min; 1 s to 24 h.
    pub reservation_timeout_ms: u64,
    /// Texts for strategies to read. At most 64, of 256 bytes each.
    pub strategy_parameters: BTreeMap<Name, String>,
    /// Whether its priority protects a borrower; by default it does.
    #[serde(with = "level_3")]
    pub reclaim: Reclaim,
}

impl Default for SchedulingSettings {
    fn default() -> Self {
        Self {
            preemption: Preemption::Off,
            preemption_grace_ms: 15_000,
            preemption_slots_max: 100,
            reservation_delay_ms: 5_000,
            reservation_timeout_ms: 60_000,
            strategy_parameters: BTreeMap::new(),
            reclaim: Reclaim::LowerPriority,
        }
    }
}

/// A change; `None` leaves a setting as it is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the fields are those of `SchedulingSettings`")]
pub struct SchedulingPatch {
    pub preemption: Option<Preemption>,
    pub preemption_grace_ms: Option<u64>,
    pub preemption_slots_max: Option<u32>,
    pub reservation_delay_ms: Option<u64>,
    pub reservation_timeout_ms: Option<u64>,
    pub strategy_parameters: Option<BTreeMap<Name, String>>,
    #[serde(with = "level_3")]
    pub reclaim: Option<Reclaim>,
}

const DAY_MS: u64 = 86_400_000;

impl SchedulingSettings {
    pub(crate) fn patched(self, patch: SchedulingPatch) -> Self {
        Self {
            preemption: patch.preemption.unwrap_or(self.preemption),
            preemption_grace_ms: patch.preemption_grace_ms.unwrap_or(self.preemption_grace_ms),
            preemption_slots_max: patch.preemption_slots_max.unwrap_or(self.preemption_slots_max),
            reservation_delay_ms: patch.reservation_delay_ms.unwrap_or(self.reservation_delay_ms),
            reservation_timeout_ms: patch.reservation_timeout_ms.unwrap_or(self.reservation_timeout_ms),
            strategy_parameters: patch.strategy_parameters.unwrap_or(self.strategy_parameters),
            reclaim: patch.reclaim.unwrap_or(self.reclaim),
        }
    }

    /// For each setting: whether `other` differs in it, and its name in the API.
    pub(crate) fn differences(&self, other: &Self) -> [(bool, &'static str); 7] {
        [
            (self.reclaim != other.reclaim, "reclaim"),
            (self.preemption != other.preemption, "preemption"),
            (self.preemption_grace_ms != other.preemption_grace_ms, "preemption_grace"),
            (self.preemption_slots_max != other.preemption_slots_max, "preemption_slots_max"),
            (self.reservation_delay_ms != other.reservation_delay_ms, "reservation_delay"),
            (self.reservation_timeout_ms != other.reservation_timeout_ms, "reservation_timeout"),
            (self.strategy_parameters != other.strategy_parameters, "strategy_parameters"),
        ]
    }

    /// For each setting with a range: whether it is within it, its name in the API, and the range in words.
    pub fn ranges(&self) -> [(bool, &'static str, &'static str); 5] {
        let parameters = &self.strategy_parameters;
        [
            (self.preemption_grace_ms <= DAY_MS, "preemption_grace", "at most 24h"),
            (self.preemption_slots_max >= 1, "preemption_slots_max", "at least 1"),
            (self.reservation_delay_ms <= DAY_MS, "reservation_delay", "at most 24h"),
            ((1_000..=DAY_MS).contains(&self.reservation_timeout_ms), "reservation_timeout", "1s to 24h"),
            (
                parameters.len() <= 64 && parameters.values().all(|value| value.len() <= 256),
                "strategy_parameters",
                "at most 64 texts of 256 bytes",
            ),
        ]
    }
}
