//! Memory of idle servers, in total and per slot. The log cache is reported separately.

use std::error::Error;

use crate::slotkeeper::Slotkeeper;

type Failed = Box<dyn Error>;

/// Memory of each server, in bytes.
pub struct Memory {
    resident: Vec<u64>,
    /// The part of the log that is held in memory.
    log: Vec<u64>,
}

impl Memory {
    /// Reads the current memory of the servers.
    pub async fn of(cluster: &Slotkeeper) -> Result<Self, Failed> {
        let (resident, mut log) = (cluster.memory(), Vec::new());
        for number in 0..resident.len() {
            log.push(cluster.metric_at(number, "slotkeeper_log_mirror_bytes").await?);
        }
        Ok(Self { resident, log })
    }

    /// Prints each server's growth per slot, split into the log cache and the rest.
    pub fn print_growth(before: &Self, after: &Self, slots: u32) {
        let per_slot = |bytes: u64| bytes as f64 / f64::from(slots);
        for number in 0..before.resident.len().min(after.resident.len()) {
            let (empty, full) = (before.resident[number], after.resident[number]);
            let grown = full.saturating_sub(empty);
            let log = after.log[number].saturating_sub(before.log[number]);
            let rest = grown.saturating_sub(log);
            println!(
                "server {number}: {} MiB empty, {} MiB filled: {:.0} bytes a slot, of which {:.0} the log in memory, {:.0} state \
                 (TaskManagers included), sled's cache and what the allocator holds",
                empty >> 20,
                full >> 20,
                per_slot(grown),
                per_slot(log),
                per_slot(rest),
            );
        }
    }
}
