//! At most one timer for each key.

use std::collections::{BTreeMap, BTreeSet};

use slotkeeper_state::LogicalTime;

#[derive(Debug, Clone)]
pub(super) struct Timers<K> {
    by_key: BTreeMap<K, LogicalTime>,
    by_time: BTreeSet<(LogicalTime, K)>,
}

impl<K> Default for Timers<K> {
    fn default() -> Self {
        Self { by_key: BTreeMap::new(), by_time: BTreeSet::new() }
    }
}

impl<K: Ord + Clone> Timers<K> {
    /// An earlier timer of `key` stays.
    pub(super) fn set(&mut self, key: K, at: LogicalTime) {
        let at = self.cancel(&key).map_or(at, |known| known.min(at));
        self.by_time.insert((at, key.clone()));
        self.by_key.insert(key, at);
    }

    pub(super) fn cancel(&mut self, key: &K) -> Option<LogicalTime> {
        let (key, at) = self.by_key.remove_entry(key)?;
        self.by_time.remove(&(at, key));
        Some(at)
    }

    pub(super) fn next(&self) -> Option<LogicalTime> {
        self.by_time.first().map(|(at, _)| *at)
    }

    pub(super) fn pop_due(&mut self, now: LogicalTime) -> Option<K> {
        let key = self.by_time.first().filter(|(at, _)| *at <= now)?.1.clone();
        self.cancel(&key);
        Some(key)
    }
}
