//! Checks after an overload: elections, lost TaskManagers and memory.
//!
//! Elections and losses are summed over all clusters. Memory is that of the largest server.

use std::error::Error;

use crate::slotkeeper::Slotkeeper;

type Failed = Box<dyn Error>;

const MEMORY_BYTES_MAX: u64 = 512 << 20;
/// Beyond this many keys, the memory limit grows by a fixed allowance for each key.
const KEYS_BY_DEFAULT: u64 = 1_000_000;
pub(crate) const MEMORY_OF_A_KEY_BYTES_MAX: u64 = 512;
/// A second memory limit, which is tighter with few keys: this base, and an allowance for each key.
const MEMORY_BASE_BYTES_MAX: u64 = 320 << 20;
const MEMORY_OF_A_KEY_AND_SNAPSHOT_BYTES_MAX: u64 = 768;
pub(crate) const KEYS: &str = "slotkeeper_idempotency_keys";
const ELECTIONS_MAX: u64 = 1;

/// Findings from all clusters so far.
#[derive(Default)]
pub struct Aftermath {
    elections: u64,
    lost: u64,
    exceeds_memory: bool,
}

impl Aftermath {
    /// Prints and notes the state of a cluster after its load. `term_before` is its term at the start.
    pub async fn look_at(&mut self, cluster: &mut Slotkeeper, term_before: u64) -> Result<(), Failed> {
        let elections = cluster.term().await?.saturating_sub(term_before);
        let lost = cluster.metric("slotkeeper_task_managers_expired_total").await?;
        let keys = cluster.metric(KEYS).await? / 3;
        let (memory, peak) = (cluster.memory().into_iter().max().unwrap_or_default(), cluster.memory_peak());
        println!(
            "elections: {elections}; TaskManagers lost: {lost}; memory of the largest server now: {} MiB with {keys} remembered keys, \
             at its peak: {} MiB",
            memory >> 20,
            peak >> 20,
        );
        self.elections += elections;
        self.lost += lost;
        let memory_max = MEMORY_BYTES_MAX + keys.saturating_sub(KEYS_BY_DEFAULT) * MEMORY_OF_A_KEY_BYTES_MAX;
        let explained = MEMORY_BASE_BYTES_MAX + keys * MEMORY_OF_A_KEY_AND_SNAPSHOT_BYTES_MAX;
        self.exceeds_memory |= memory > memory_max.min(explained);
        Ok(())
    }

    /// Describes each check that failed.
    pub fn failures(&self) -> Vec<String> {
        let checks = [
            (self.elections > ELECTIONS_MAX, "more than one election"),
            (self.lost > 0, "a TaskManager was declared lost"),
            (self.exceeds_memory, "a server keeps more memory than its idempotency keys explain"),
        ];
        checks.into_iter().filter(|(has_failed, _)| *has_failed).map(|(_, text)| text.to_owned()).collect()
    }
}
