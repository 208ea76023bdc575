//! After-effects of overload: elections, lost TaskManagers, memory and latency.
//!
//! Elections and losses are summed over all clusters; memory is that of the largest server. The memory target
//! includes an allowance for each stored idempotency key.

use std::error::Error;

use crate::bars::Verdict;
use crate::slotkeeper::Slotkeeper;

type Failed = Box<dyn Error>;

const MEMORY_BYTES_MAX: u64 = 512 << 20;
/// With more keys than servers remember by default, a server may take more by so much for each.
pub(crate) const KEYS_BY_DEFAULT: u64 = 1_000_000;
pub(crate) const MEMORY_OF_A_KEY_BYTES_MAX: u64 = 512;
/// What a server may take whatever the speed: this much, and so much for each key that it remembers, with the snapshot that
/// it writes.
const MEMORY_BASE_BYTES_MAX: u64 = 320 << 20;
const MEMORY_OF_A_KEY_AND_SNAPSHOT_BYTES_MAX: u64 = 768;
pub(crate) const KEYS: &str = "slotkeeper_idempotency_keys";
const ELECTIONS_MAX: u64 = 1;
/// How much longer than before it a light load may wait ten seconds after an overload.
const CALM_RATIO_MAX: f64 = 2.0;

/// What all clusters left behind so far.
#[derive(Default)]
pub struct Aftermath {
    is_judging_speed: bool,
    elections: u64,
    lost: u64,
    /// The largest part of what a server may take that one took.
    of_memory_max: f64,
    is_unexplained: bool,
    /// The most that one took at any moment.
    pub memory_peak_bytes: u64,
    calm_ratio: f64,
    /// The most that one with default settings took, and the keys that it came to.
    default_peak: Option<(u64, u64)>,
}

impl Aftermath {
    /// Nothing has happened yet.
    pub fn new(is_judging_speed: bool) -> Self {
        Self { is_judging_speed, ..Self::default() }
    }

    /// Takes in the p99 of a light load before an overload and ten seconds after it.
    pub fn note_calm(&mut self, before_ms: f64, after_ms: f64) {
        println!("{after_ms:.1} ms at a light load ten seconds after it, {before_ms:.1} ms before it");
        // Nothing is what a load that was not served at all has waited.
        let ratio = if after_ms > 0.0 { after_ms / before_ms } else { f64::INFINITY };
        self.calm_ratio = self.calm_ratio.max(ratio);
    }

    /// Looks at a cluster at its end; its term was `term_before` at its beginning.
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
        self.memory_peak_bytes = self.memory_peak_bytes.max(peak);
        self.elections += elections;
        self.lost += lost;
        let memory_max = MEMORY_BYTES_MAX + keys.saturating_sub(KEYS_BY_DEFAULT) * MEMORY_OF_A_KEY_BYTES_MAX;
        self.of_memory_max = self.of_memory_max.max(memory as f64 / memory_max as f64);
        self.is_unexplained |= memory > MEMORY_BASE_BYTES_MAX + keys * MEMORY_OF_A_KEY_AND_SNAPSHOT_BYTES_MAX;
        Ok(())
    }

    /// The same for a cluster with default settings, which has to keep the bar on memory at every moment and with nothing added for its keys.
    pub async fn look_at_default(
        &mut self,
        cluster: &mut Slotkeeper,
        term_before: u64,
    ) -> Result<(), Failed> {
        self.default_peak = Some((cluster.memory_peak(), cluster.metric(KEYS).await? / 3));
        self.look_at(cluster, term_before).await
    }

    fn peak_verdict(&self) -> Verdict {
        let Some((bytes, keys)) = self.default_peak else {
            return Verdict::aside("overload-peak", None, "no step with default settings");
        };
        let why = format!("only {keys} keys were taken");
        Verdict::if_so(keys >= KEYS_BY_DEFAULT, "overload-peak", (bytes >> 20) as f64, &why)
    }

    /// The bars that were not met, and how all stand.
    pub fn end(self) -> (Vec<String>, [Verdict; 5]) {
        let bars = [
            (self.elections > ELECTIONS_MAX, "more than one election"),
            (self.lost > 0, "a TaskManager was declared lost"),
            (
                self.is_judging_speed && self.calm_ratio > CALM_RATIO_MAX,
                "a light load waits longer than before, ten seconds after the overload",
            ),
            (
                self.of_memory_max > 1.0,
                "afterwards a server takes more than 512 MiB and 512 bytes for each key beyond a million",
            ),
            (
                self.default_peak.is_some_and(|(bytes, _)| bytes > MEMORY_BYTES_MAX),
                "a server with default settings took more than 512 MiB",
            ),
            (self.is_unexplained, "afterwards a server takes more than what it remembers explains"),
        ];
        let missed = bars.into_iter().filter(|(is_missed, _)| *is_missed).map(|(_, bar)| bar.to_owned());
        let verdicts = [
            Verdict::of("overload-memory", self.of_memory_max),
            self.peak_verdict(),
            Verdict::of("overload-elections", self.elections as f64),
            Verdict::of("overload-lost", self.lost as f64),
            Verdict::of("overload-calm", self.calm_ratio),
        ];
        (missed.collect(), verdicts)
    }
}
