//! Log cache: the whole live log in memory, which serves every read.
//!
//! The cache runs ahead of the disk: an appended entry is readable at once and durable later. It also
//! validates requests, so that an invalid one never reaches the disk.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::{LogBounds, LogEntry, StorageError};

/// What an entry takes beside its payload.
const ENTRY_BYTES: usize = std::mem::size_of::<LogEntry>() + std::mem::size_of::<usize>();

/// The live log, as far as it is known to this process.
#[derive(Debug, Default)]
pub(crate) struct LogCache {
    purged: Option<(u64, u64, Bytes)>,
    entries: VecDeque<LogEntry>,
    /// Cumulative bytes at the end of each entry, including purged ones, to size any range in O(1).
    ends: VecDeque<usize>,
    /// Cumulative bytes at the end of the last purged entry.
    purged_bytes: usize,
    vote: Option<Bytes>,
    committed: Option<Bytes>,
}

/// What was read at open, to start from.
pub(crate) struct CacheStart {
    pub(crate) purged: Option<(u64, u64, Bytes)>,
    pub(crate) entries: VecDeque<LogEntry>,
    pub(crate) vote: Option<Bytes>,
    pub(crate) committed: Option<Bytes>,
}

impl LogCache {
    pub(crate) fn new(start: CacheStart) -> LogCache {
        let CacheStart { purged, entries, vote, committed } = start;
        let ends = ends_of(&entries, 0).collect();
        LogCache { purged, entries, ends, purged_bytes: 0, vote, committed }
    }

    pub(crate) fn bounds(&self) -> LogBounds {
        let last = self.entries.back().map(|entry| (entry.index, entry.term));
        let purged = self.purged.as_ref().map(|(index, term, _)| (*index, *term));
        LogBounds { purged: self.purged.clone(), last: last.or(purged) }
    }

    pub(crate) fn vote(&self) -> Option<Bytes> {
        self.vote.clone()
    }

    pub(crate) fn committed(&self) -> Option<Bytes> {
        self.committed.clone()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes_before(self.entries.len()) - self.purged_bytes
    }

    /// Bytes of the entries after `after` up to `through` that are there.
    pub(crate) fn bytes_between(&self, after: u64, through: u64) -> usize {
        let bytes_through = |index: u64| self.bytes_before(self.place(index.saturating_add(1)));
        bytes_through(through).saturating_sub(bytes_through(after))
    }

    fn bytes_before(&self, place: usize) -> usize {
        let last = place.checked_sub(1).and_then(|last| self.ends.get(last));
        last.copied().unwrap_or(self.purged_bytes)
    }

    pub(crate) fn entry_count(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn set_vote(&mut self, vote: Bytes) {
        self.vote = Some(vote);
    }

    pub(crate) fn set_committed(&mut self, committed: Bytes) {
        self.committed = Some(committed);
    }

    /// Entries of `from..until` that are there; at least one if any is, and no more once `limit_bytes` is
    /// reached.
    pub(crate) fn entries(
        &self,
        from: u64,
        until: u64,
        limit_bytes: Option<usize>,
    ) -> Result<Vec<LogEntry>, StorageError> {
        if from > until {
            return Err(StorageError::refused(format!("the range of entries {from}..{until} is reversed")));
        }
        let Some(first) = self.entries.front().map(|entry| entry.index) else { return Ok(Vec::new()) };
        let begin = self.place(from.max(first));
        let end = self.place(until.max(first)).max(begin);
        let mut taken_bytes = 0;
        let mut taken = Vec::new();
        for entry in self.entries.range(begin..end) {
            taken_bytes += entry.payload.len();
            if !taken.is_empty() && limit_bytes.is_some_and(|limit| taken_bytes > limit) {
                break;
            }
            taken.push(entry.clone());
        }
        Ok(taken)
    }

    /// The place of an index in the queue, at most its end.
    fn place(&self, index: u64) -> usize {
        let first = self.entries.front().map_or(0, |entry| entry.index);
        usize::try_from(index.saturating_sub(first)).unwrap_or(usize::MAX).min(self.entries.len())
    }

    /// Takes entries in that follow the last one and each other.
    pub(crate) fn append(&mut self, entries: &[LogEntry]) -> Result<(), StorageError> {
        let mut expected = self.bounds().last.map(|(index, _)| index + 1);
        for entry in entries {
            if expected.is_some_and(|expected| entry.index != expected) || entry.index == u64::MAX {
                let reason =
                    format!("entry {} does not follow the end of the log, {expected:?}", entry.index);
                return Err(StorageError::refused(reason));
            }
            expected = Some(entry.index + 1);
        }
        self.ends.extend(ends_of(entries, self.bytes_before(self.entries.len())));
        self.entries.extend(entries.iter().cloned());
        Ok(())
    }

    /// Drops entries after `kept`, or all of them.
    pub(crate) fn truncate_after(&mut self, kept: Option<u64>) -> Result<(), StorageError> {
        if let (Some(kept), Some((purged, _, _))) = (kept, &self.purged)
            && kept < *purged
        {
            let reason = format!("the log cannot be cut after {kept}: it is purged through {purged}");
            return Err(StorageError::refused(reason));
        }
        while self.entries.back().is_some_and(|last| kept.is_none_or(|kept| last.index > kept)) {
            self.entries.pop_back();
            self.ends.pop_back();
        }
        Ok(())
    }

    /// Drops entries up to `index`; gives false if the log is purged that far already.
    pub(crate) fn purge_through(
        &mut self,
        index: u64,
        term: u64,
        opaque: &Bytes,
    ) -> Result<bool, StorageError> {
        if self.purged.as_ref().is_some_and(|(purged, _, _)| *purged >= index) {
            return Ok(false);
        }
        let known = self.entries.get(self.place(index)).filter(|entry| entry.index == index);
        if let Some(known) = known
            && known.term != term
        {
            let reason = format!("entry {index} has term {}, it cannot be purged as term {term}", known.term);
            return Err(StorageError::refused(reason));
        }
        while self.entries.front().is_some_and(|entry| entry.index <= index) {
            self.entries.pop_front();
            self.purged_bytes = self.ends.pop_front().unwrap_or(self.purged_bytes);
        }
        self.purged = Some((index, term, opaque.clone()));
        Ok(true)
    }
}

/// The cumulative end offsets of `entries`, starting from `before`.
fn ends_of<'a>(
    entries: impl IntoIterator<Item = &'a LogEntry>,
    before: usize,
) -> impl Iterator<Item = usize> {
    entries.into_iter().scan(before, |end, entry| {
        *end += entry.payload.len() + ENTRY_BYTES;
        Some(*end)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(indexes: std::ops::RangeInclusive<u64>) -> Vec<LogEntry> {
        indexes.map(|index| LogEntry { index, term: 1, payload: Bytes::from(vec![0; 10]) }).collect()
    }

    fn mirror_of(indexes: std::ops::RangeInclusive<u64>) -> LogCache {
        let mut cache = LogCache::default();
        cache.append(&entries(indexes)).unwrap();
        cache
    }

    fn indexes(cache: &LogCache, from: u64, until: u64, limit_bytes: Option<usize>) -> Vec<u64> {
        cache.entries(from, until, limit_bytes).unwrap().iter().map(|entry| entry.index).collect()
    }

    #[test]
    fn a_range_gives_what_is_there_and_a_reversed_range_is_an_error() {
        let cache = mirror_of(5..=9);
        assert_eq!(indexes(&cache, 0, 7, None), [5, 6]);
        assert_eq!(indexes(&cache, 8, 100, None), [8, 9]);
        assert_eq!(indexes(&cache, 10, 100, None), [0; 0]);
        assert_eq!(indexes(&cache, 0, 3, None), [0; 0]);
        assert_eq!(indexes(&cache, 0, u64::MAX, None).len(), 5);
        assert!(cache.entries(7, 6, None).is_err());
    }

    #[test]
    fn a_byte_limit_cuts_but_never_to_nothing() {
        let cache = mirror_of(1..=5);
        assert_eq!(indexes(&cache, 1, 6, Some(25)), [1, 2]);
        assert_eq!(indexes(&cache, 1, 6, Some(30)), [1, 2, 3]);
        assert_eq!(indexes(&cache, 1, 6, Some(0)), [1]);
    }

    #[test]
    fn the_bytes_of_any_range_are_known_whatever_went_before_and_after_it() {
        let mut cache = mirror_of(1..=9);
        let each = cache.bytes() / 9;
        let count = |cache: &LogCache, after, through| cache.bytes_between(after, through) / each;
        assert_eq!([count(&cache, 0, 9), count(&cache, 3, 5), count(&cache, 5, 5)], [9, 2, 0]);
        cache.purge_through(4, 1, &Bytes::new()).unwrap();
        cache.truncate_after(Some(7)).unwrap();
        assert_eq!([count(&cache, 0, 9), count(&cache, 5, 9), count(&cache, 9, 5)], [3, 2, 0]);
        cache.append(&[LogEntry { index: 8, term: 1, payload: vec![0; 10 + each].into() }]).unwrap();
        assert_eq!([count(&cache, 6, 7), count(&cache, 7, 8), cache.bytes() / each], [1, 2, 5]);
        cache.purge_through(20, 1, &Bytes::new()).unwrap();
        assert_eq!([count(&cache, 0, 30), cache.bytes()], [0, 0]);
    }

    #[test]
    fn entries_must_follow_the_end() {
        let mut cache = mirror_of(1..=3);
        assert!(cache.append(&entries(5..=6)).is_err());
        assert!(cache.append(&entries(3..=3)).is_err());
        assert!(cache.append(&[entries(4..=4), entries(6..=6)].concat()).is_err());
        assert_eq!(cache.bounds().last, Some((3, 1)));
        cache.append(&entries(4..=5)).unwrap();
        assert_eq!(cache.bounds().last, Some((5, 1)));
    }

    #[test]
    fn purging_beyond_the_end_empties_the_log_and_moves_it() {
        let mut cache = mirror_of(1..=3);
        assert!(cache.purge_through(10, 2, &Bytes::new()).unwrap());
        assert_eq!(cache.bounds().last, Some((10, 2)));
        assert_eq!(cache.bytes(), 0);
        assert!(!cache.purge_through(10, 2, &Bytes::new()).unwrap());
        cache.append(&entries(11..=12)).unwrap();
        assert!(cache.truncate_after(Some(9)).is_err());
        cache.truncate_after(Some(10)).unwrap();
        assert_eq!(cache.bounds().last, Some((10, 2)));
    }

    #[test]
    fn an_entry_is_not_purged_under_another_term() {
        let mut cache = mirror_of(1..=3);
        assert!(cache.purge_through(2, 9, &Bytes::new()).is_err());
        assert_eq!(cache.bounds().purged, None);
    }
}
