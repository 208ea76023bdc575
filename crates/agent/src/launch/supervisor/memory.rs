//! Finds the most memory that the processes of a cgroup have needed.
//!
//! A sample misses a short burst, and the kernel's peak includes the file cache. So each sample takes the
//! kernel's peak since the last one, and subtracts the cache of that interval.

use std::time::Duration;

use crate::launch::process::cgroup::reuse::Peak;
use crate::launch::process::cgroup::{Cgroup, MemoryUse};

/// Less cache than this is not worth a reading.
const NOISE_BYTES: u64 = 2 << 20;

/// A short task gets more frequent samples.
pub(super) fn sample_interval(ran_for: Duration) -> Duration {
    (ran_for / 20).clamp(Duration::from_millis(25), Duration::from_millis(250))
}

#[derive(Debug, Default)]
pub(super) struct MemoryPeak {
    pub(super) needed_bytes: u64,
    /// 0 if the kernel keeps no peak.
    pub(super) with_cache_bytes: u64,
    last_cache_bytes: u64,
}

impl MemoryPeak {
    pub(super) fn sample(&mut self, cgroup: &Cgroup, kernel: Option<&Peak>) {
        let peak = kernel.and_then(Peak::bytes);
        if let Some(bytes) = peak.filter(|bytes| *bytes <= NOISE_BYTES) {
            return self.add(MemoryUse { needed_bytes: bytes, cache_bytes: 0 }, peak);
        }

        let Some(now) = cgroup.memory_use() else { return };
        // Without a reset, only a peak that has grown belongs to this interval.
        let is_reset = kernel.is_some_and(|kernel| kernel.reset().is_ok());
        self.add(now, peak.filter(|bytes| is_reset || *bytes > self.with_cache_bytes));
    }

    fn add(&mut self, now: MemoryUse, peak_of_interval: Option<u64>) {
        let peak = peak_of_interval.unwrap_or(0);
        // After a file was deleted, it is not known how far the cache had grown.
        let has_dropped_cache = now.cache_bytes + NOISE_BYTES < self.last_cache_bytes;
        let burst = if has_dropped_cache { 0 } else { peak.saturating_sub(now.cache_bytes) };

        self.needed_bytes = self.needed_bytes.max(now.needed_bytes).max(burst);
        self.with_cache_bytes = self.with_cache_bytes.max(peak);
        self.last_cache_bytes = now.cache_bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each sample has the needed memory, the cache and the kernel's peak, in MiB.
    fn peak_of(samples: &[(u64, u64, u64)]) -> u64 {
        let mut found = MemoryPeak::default();
        for (needed, cache, peak) in samples {
            found.add(MemoryUse { needed_bytes: needed << 20, cache_bytes: cache << 20 }, Some(peak << 20));
        }
        found.needed_bytes >> 20
    }

    #[test]
    fn a_burst_between_samples_counts_and_cache_does_not() {
        assert_eq!(peak_of(&[(10, 0, 240), (10, 400, 410)]), 240);
        assert_eq!(peak_of(&[(10, 400, 410), (10, 400, 640)]), 240);
        assert_eq!(peak_of(&[(10, 200, 210), (10, 0, 410)]), 10);
    }
}
