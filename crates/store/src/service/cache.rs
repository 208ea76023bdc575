//! Keeps the values that were used last, within a total weight.

use std::collections::VecDeque;
use std::sync::Mutex;

use slotkeeper_base::sync::locked;

pub(super) struct Cache<V> {
    /// With their keys and weights, the newest first.
    entries: Mutex<VecDeque<(String, V, u64)>>,
    weight_max: u64,
    /// Each entry weighs at least this, so that a search stays short.
    weight_min: u64,
}

impl<V: Clone> Cache<V> {
    pub(super) fn new(weight_max: u64, entries_max: u64) -> Self {
        Self { entries: Mutex::default(), weight_max, weight_min: weight_max / entries_max }
    }

    pub(super) fn get(&self, key: &str) -> Option<V> {
        let mut entries = locked(&self.entries);
        let position = entries.iter().position(|entry| entry.0 == key)?;
        let entry = entries.remove(position)?;
        let value = entry.1.clone();
        entries.push_front(entry);
        Some(value)
    }

    /// Gives the key this weight. Returns the value that it has already, or else `value`.
    pub(super) fn insert(&self, key: String, value: V, weight: u64) -> V {
        let mut entries = locked(&self.entries);
        let position = entries.iter().position(|entry| entry.0 == key);
        let value = position.and_then(|position| entries.remove(position)).map_or(value, |known| known.1);
        entries.push_front((key, value.clone(), weight.max(self.weight_min)));
        let mut total: u64 = entries.iter().map(|entry| entry.2).sum();
        while total > self.weight_max && entries.len() > 1 {
            total -= entries.pop_back().map_or(0, |oldest| oldest.2);
        }
        value
    }

    pub(super) fn weight(&self) -> u64 {
        locked(&self.entries).iter().map(|entry| entry.2).sum()
    }

    pub(super) fn clear(&self) {
        locked(&self.entries).clear();
    }

    pub(super) fn remove(&self, key: &str) {
        locked(&self.entries).retain(|entry| entry.0 != key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_value_that_was_used_least_recently_goes() {
        let cache = Cache::new(10, 10);
        for (key, weight) in [("a", 4), ("b", 4)] {
            cache.insert(key.to_owned(), key, weight);
        }
        assert_eq!(cache.insert("a".to_owned(), "other", 4), "a");
        cache.insert("c".to_owned(), "c", 4);
        assert_eq!(["a", "b", "c"].map(|key| cache.get(key)), [Some("a"), None, Some("c")]);
        assert_eq!(cache.weight(), 8);
    }
}
