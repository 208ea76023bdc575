//! Snapshot and log compaction policy.
//!
//! - A snapshot needs a minimum number of new entries.
//! - It also waits until replaying those entries would cost as much as the last snapshot, which amortizes it.
//! - It is taken regardless of cost before the log, which is held in memory, grows too large.
//! - Members stagger their snapshots, so that they do not all slow down at once.
//! - The log reaches back to the second-newest snapshot, so a node still starts if the newest is corrupt.
//! - While memory allows, it reaches back further for a member that is receiving an older snapshot.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::async_runtime::{Instant as _, WatchReceiver};
use tokio::time::sleep;

use crate::replica::Replica;
use crate::rpc::log_retention::LogRetention;
use crate::types::Raft;
use slotkeeper_raft_log::LogStorage;

/// Polling interval while the log grows.
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// Extra pause while the log is idle, to avoid useless wake-ups.
const IDLE_PAUSE: Duration = Duration::from_millis(100);
/// Polls before a snapshot request is repeated.
const LOOKS_MAX: u32 = 100;
/// Log bytes after the newest snapshot that force another one, whatever its cost. Memory may hold as much
/// again between the two snapshots, and sled keeps a second copy of most entries.
const LOG_BYTES_MAX: u64 = 24 << 20;
/// Log bytes allowed per held slot, if the total exceeds `LOG_BYTES_MAX`. A snapshot's cost grows with the
/// slots, so with a fixed limit a large fleet would write snapshots continuously.
const LOG_BYTES_PER_SLOT: u64 = 64;
/// Bytes of entries in memory beyond which a member that was sent a snapshot has to take a newer one.
const KEPT_BYTES_MAX: u64 = 256 << 20;
/// A member that has answered nothing for so long is down.
const KEPT_WHILE_SILENT: Duration = Duration::from_secs(30);
/// Fixed cost of replaying one entry, in equivalent snapshot bytes.
const ENTRY_COST_BYTES: u64 = 1 << 10;

/// What decides when a snapshot is taken.
pub(crate) struct SnapshotPolicy {
    pub(crate) raft: Raft,
    pub(crate) store: Arc<dyn LogStorage>,
    /// Bytes of the newest snapshot.
    pub(crate) newest_bytes: Arc<AtomicU64>,
    /// Minimum entries between snapshots, unless the byte limit is reached.
    pub(crate) entries_min: u64,
}

/// The size of the log after the newest snapshot.
#[derive(Debug, Clone, Copy)]
struct Behind {
    entries: u64,
    bytes: u64,
}

impl SnapshotPolicy {
    /// Triggers snapshots and purges until openraft stops. Retains the log for the members in
    /// `log_retention`.
    pub(crate) async fn run(self, replica: Replica, log_retention: LogRetention) {
        let mut known = self.newest();
        loop {
            self.pause().await;
            let (newest, slots_held) = (self.newest(), replica.slots_held() as u64);
            if newest != known {
                if let Some(before) = known
                    && self
                        .raft
                        .trigger()
                        .purge_log(self.purgeable(before, &log_retention, slots_held))
                        .await
                        .is_err()
                {
                    return;
                }
                known = newest;
            }
            let newest_bytes = self.newest_bytes.load(Ordering::Relaxed);
            let behind = Behind::between(newest, self.last_applied(), self.store.as_ref());
            let behind = behind.as_counted_by(*self.raft.node_id());
            if !behind.calls_for_another(newest_bytes, self.entries_min, slots_held) {
                continue;
            }
            if self.raft.trigger().snapshot().await.is_err() {
                return;
            }
            for _ in 0..LOOKS_MAX {
                if self.newest() != newest {
                    break;
                }
                sleep(LOOK_EVERY).await;
            }
        }
    }

    /// Waits for the next look.
    async fn pause(&self) {
        let before = self.last_applied();
        sleep(LOOK_EVERY).await;
        if self.last_applied() == before {
            sleep(IDLE_PAUSE).await;
        }
    }

    fn last_applied(&self) -> Option<u64> {
        self.raft.metrics().borrow_watched().last_applied.map(|id| id.index)
    }

    /// The index of the newest snapshot.
    fn newest(&self) -> Option<u64> {
        self.raft.metrics().borrow_watched().snapshot.map(|id| id.index)
    }

    /// The highest purgeable index, at most `wanted`, the index of the previous snapshot.
    fn purgeable(&self, wanted: u64, log_retention: &LogRetention, slots_held: u64) -> u64 {
        let in_memory = u64::try_from(self.store.statistics().mirror_bytes).unwrap_or(u64::MAX);
        let metrics = self.raft.metrics().borrow_watched().clone();
        let is_silent = |node_id: &u64| {
            let heard = metrics.heartbeat.as_ref().and_then(|heard| *heard.get(node_id)?);
            heard.is_some_and(|heard| heard.into_inner().elapsed() > KEPT_WHILE_SILENT)
        };
        let followers = metrics.replication.iter().flatten().filter(|(node_id, _)| !is_silent(node_id));
        let matched = followers.map(|(node_id, last)| (*node_id, last.as_ref().map(|last| last.index)));
        let purgeable = log_retention.purgeable(wanted, &matched.collect());
        if in_memory > kept_bytes_max(slots_held) { wanted } else { purgeable }
    }
}

fn log_bytes_max(slots_held: u64) -> u64 {
    LOG_BYTES_MAX.max(slots_held.saturating_mul(LOG_BYTES_PER_SLOT))
}

/// Limit of the retained log: two snapshot intervals, plus a fixed allowance for lagging members.
fn kept_bytes_max(slots_held: u64) -> u64 {
    KEPT_BYTES_MAX + 2 * (log_bytes_max(slots_held) - LOG_BYTES_MAX)
}

impl Behind {
    /// What `store` holds behind the `newest` snapshot, up to the `last` entry that was applied.
    fn between(newest: Option<u64>, last: Option<u64>, store: &dyn LogStorage) -> Self {
        let (newest, last) = (newest.unwrap_or_default(), last.unwrap_or_default());
        let bytes = u64::try_from(store.bytes_between(newest, last)).unwrap_or(u64::MAX);
        Self { entries: last.saturating_sub(newest), bytes }
    }

    /// Discounts the size by up to a fifth, by node id, so that members do not all take a snapshot at once.
    fn as_counted_by(self, node_id: u64) -> Self {
        let counted = |amount: u64| amount - amount / 20 * (node_id % 5);
        Self { entries: counted(self.entries), bytes: counted(self.bytes) }
    }

    fn calls_for_another(self, newest_bytes: u64, entries_min: u64, slots_held: u64) -> bool {
        let cost = self.bytes.saturating_add(self.entries.saturating_mul(ENTRY_COST_BYTES));
        self.bytes > log_bytes_max(slots_held) || (self.entries >= entries_min && cost >= newest_bytes)
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use slotkeeper_raft_log::{DataDir, DataDirOptions, Identity, LogEntry, LogOptions, LogStore};

    const MIB: u64 = 1 << 20;

    fn calls(entries: u64, bytes: u64, newest_bytes: u64) -> bool {
        Behind { entries, bytes }.calls_for_another(newest_bytes, 5_000, 1_000)
    }

    #[test]
    fn a_small_state_is_written_after_a_number_of_entries() {
        assert!(!calls(4_999, MIB, 0));
        assert!(calls(5_000, MIB, 0));
        assert!(calls(5_000, MIB, 2 * MIB));
    }

    #[test]
    fn a_large_state_waits_until_the_entries_cost_as_much() {
        assert!(!calls(5_000, 20 * MIB, 200 * MIB));
        assert!(calls(190_000, 20 * MIB, 200 * MIB), "many small entries cost too");
    }

    #[test]
    fn members_with_neighbouring_ids_take_theirs_one_after_the_other() {
        let first_call = |node_id: u64| {
            let behind = |entries| Behind { entries, bytes: 0 }.as_counted_by(node_id);
            (0..).find(|entries| behind(*entries).calls_for_another(0, 5_000, 0)).unwrap()
        };
        let calls = [5, 1, 2, 3, 4].map(first_call);
        assert_eq!(calls[0], 5_000);
        assert!(calls.windows(2).all(|pair| pair[1] > pair[0] + 250), "{calls:?}");
    }

    #[test]
    fn small_entries_behind_a_snapshot_are_counted_as_small_whatever_came_before_it() {
        let home = tempfile::tempdir().unwrap();
        let directory = DataDir::open(home.path(), DataDirOptions::new(Uuid::new_v4)).unwrap();
        let (cluster_id, incarnation) = (Uuid::new_v4(), directory.incarnation());
        directory
            .save_identity(&Identity { cluster_id, node_id: 1, incarnation, details: Vec::new() })
            .unwrap();
        let store = LogStore::open(&directory, LogOptions::default()).unwrap();
        let entry = |index, bytes| LogEntry { index, term: 1, payload: vec![0; bytes].into() };
        let large = (1..=50).map(|index| entry(index, 48 << 10));
        let small = (51..=150).map(|index| entry(index, 100));
        store.append(large.chain(small).collect(), Box::new(drop));
        let behind = |newest| Behind::between(newest, Some(150), &store);
        assert_eq!((behind(None).entries, behind(Some(50)).entries), (150, 100));
        assert!(behind(None).bytes > 2 * MIB);
        assert!(behind(Some(50)).bytes < 100 << 10, "{:?}", behind(Some(50)));
    }

    #[test]
    fn entries_that_take_much_memory_do_not_wait() {
        assert!(calls(10, 25 * MIB, 200 * MIB));
        assert!(!calls(10, 24 * MIB, 0));
    }

    #[test]
    fn entries_may_take_more_memory_where_many_slots_are_held() {
        let calls = |bytes| Behind { entries: 10, bytes }.calls_for_another(200 * MIB, 5_000, MIB);
        assert!(!calls(64 * MIB));
        assert!(calls(65 * MIB));
        let for_who_catches_up = |slots_held| kept_bytes_max(slots_held) - 2 * log_bytes_max(slots_held);
        assert_eq!([0, MIB, 10 * MIB].map(for_who_catches_up), [208 * MIB; 3]);
    }
}
