//! Memory of idle servers, in total and per slot. The log cache and stored answers are reported separately.

use std::error::Error;

use serde_json::{Value, json};

use crate::slotkeeper::Slotkeeper;

type Failed = Box<dyn Error>;

/// What the servers take.
pub struct Memory {
    resident: Vec<u64>,
    /// The part of the log that is held in memory.
    log: Vec<u64>,
    keys: u64,
}

impl Memory {
    /// What they take now.
    pub async fn of(cluster: &Slotkeeper) -> Result<Self, Failed> {
        let (resident, mut log, mut keys) = (cluster.memory(), Vec::new(), 0);
        for number in 0..resident.len() {
            log.push(cluster.metric_at(number, "slotkeeper_log_mirror_bytes").await?);
            keys = keys.max(cluster.metric_at(number, "slotkeeper_idempotency_keys").await?);
        }
        Ok(Self { resident, log, keys })
    }

    /// Prints what filling took, split into what can be told apart from outside.
    pub fn told(before: &Self, after: &Self, slots: u32, with_keys: bool) -> Value {
        let per_slot = |bytes: u64| bytes as f64 / f64::from(slots);
        let mut servers = Vec::new();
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
            servers.push(json!({
                "empty_bytes": empty, "filled_bytes": full, "log_bytes": log, "bytes_a_slot": per_slot(grown),
                "bytes_a_slot_without_log": per_slot(rest),
            }));
        }
        let keys = after.keys.saturating_sub(before.keys);
        println!(
            "{keys} answers were remembered by filling; the state alone: `cargo bench --bench scheduler -- --memory`"
        );
        json!({ "servers": servers, "keys": keys, "filled_with_keys": with_keys })
    }
}
