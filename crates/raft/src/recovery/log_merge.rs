//! Merges the surviving, possibly damaged logs of a cluster into one.
//!
//! By Log Matching (Raft, section 5.3), entries with equal index and term are identical, as are all before
//! them. So any directory that has an entry can fill another's gap.
//!
//! The result is a log that some member had, without gaps, starting at an intact snapshot or the first entry.
//! If no directory proves which entry preceded another, the log ends there and the result says so.

use std::collections::{BTreeSet, HashMap};

use slotkeeper_raft_log::{LogEntry, Salvage, SalvagedEntry, Snapshot, StorageError};

/// Term and index: of two logs the one that ends higher in this order is more up to date (Raft, section
/// 5.4.1).
pub(crate) type Place = (u64, u64);

/// The log entries and snapshots of one directory.
pub(crate) trait LogSource {
    /// The directory's name in messages.
    fn name(&self) -> String;
    fn remains(&self) -> &Salvage;
    /// Where its snapshots end, whole or not.
    fn snapshots(&self) -> Vec<Place>;
    /// The whole snapshot of this place, if there is one.
    fn snapshot(&self, place: Place) -> Result<Option<Snapshot>, StorageError>;
}

/// A log without a hole.
#[derive(Debug, Default)]
pub(crate) struct MergedLog {
    pub(crate) snapshot: Option<Snapshot>,
    /// What follows it, or the whole log.
    pub(crate) entries: Vec<LogEntry>,
    /// The last entry, or that of the snapshot.
    pub(crate) last: Place,
    /// The missing entry that ends this log early, if any.
    pub(crate) gap: Option<Gap>,
}

/// An entry that no directory has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Gap {
    pub(crate) missing_index: u64,
    /// How far a log went on.
    pub(crate) last_index: u64,
}

/// The most up-to-date log that can be rebuilt, with the gap that limits it.
///
/// # Errors
/// Errors of reading a snapshot; [`StorageError::Refused`] if the logs conflict.
pub(crate) fn join(left: &[impl LogSource]) -> Result<MergedLog, StorageError> {
    let entries = entries_of(left)?;
    let ends = left.iter().filter_map(|left| left.remains().last.map(|(index, term)| (term, index)));
    let end = ends.max();
    // If that end is unreachable, try earlier entries and snapshots. Later ones were truncated, so try them
    // last.
    let mut places: BTreeSet<Place> = entries.keys().copied().chain(end).collect();
    places.extend(left.iter().flat_map(LogSource::snapshots));
    let cut_off = end.map_or_else(BTreeSet::new, |(term, index)| places.split_off(&(term, index + 1)));
    let mut walk = Walk { left, entries, seen: BTreeSet::new() };
    let mut gap = None;
    for place in places.iter().rev().chain(cut_off.iter().rev()) {
        match walk.back_from(*place)? {
            Ok(joined) => return Ok(MergedLog { gap, ..joined }),
            Err(missing_index) => {
                gap.get_or_insert(Gap { missing_index, last_index: place.1 });
            }
        }
    }
    Ok(MergedLog { gap, ..MergedLog::default() })
}

fn entries_of(left: &[impl LogSource]) -> Result<HashMap<Place, SalvagedEntry>, StorageError> {
    let mut entries: HashMap<Place, SalvagedEntry> = HashMap::new();
    for found in left.iter().flat_map(|left| &left.remains().entries) {
        let (term, index) = (found.entry.term, found.entry.index);
        let known = entries.entry((term, index)).or_insert_with(|| found.clone());
        if known.entry != found.entry {
            return Err(different(left, (term, index)));
        }
        known.term_before = known.term_before.or(found.term_before);
        known.chain = known.chain.or(found.chain);
    }
    let chains: HashMap<[u8; 16], Place> =
        entries.iter().filter_map(|(place, entry)| Some((entry.chain?.0, *place))).collect();
    for ((_, index), entry) in entries.iter_mut().filter(|(_, entry)| entry.term_before.is_none()) {
        let before = entry.chain.and_then(|(_, before)| chains.get(&before));
        entry.term_before = before.filter(|before| before.1 + 1 == *index).map(|before| before.0);
    }
    Ok(entries)
}

/// The refusal of logs that hold different entries in one place.
fn different(left: &[impl LogSource], (term, index): Place) -> StorageError {
    let is_there = |found: &SalvagedEntry| (found.entry.term, found.entry.index) == (term, index);
    let holders = left.iter().filter(|left| left.remains().entries.iter().any(is_there));
    let reason = format!(
        "{} hold different entries {index} of term {term}: one of them has the log of another cluster, or has taken part as an older \
         copy of itself; leave that one out",
        holders.map(LogSource::name).collect::<Vec<_>>().join(" and ")
    );
    StorageError::Refused { reason }
}

struct Walk<'a, L> {
    left: &'a [L],
    entries: HashMap<Place, SalvagedEntry>,
    /// Positions already visited, from which no snapshot or first entry is reachable.
    seen: BTreeSet<Place>,
}

impl<L: LogSource> Walk<'_, L> {
    /// The log that ends here, or the index of the entry that is missing in it.
    fn back_from(&mut self, end: Place) -> Result<Result<MergedLog, u64>, StorageError> {
        let mut entries = Vec::new();
        let mut place = end;
        let snapshot = loop {
            if let Some(snapshot) = self.snapshot(place)? {
                break Some(snapshot);
            }
            let (term, index) = place;
            let Some(found) = self.entries.get(&place).filter(|_| !self.seen.contains(&place)) else {
                return Ok(Err(index));
            };
            self.seen.insert(place);
            entries.push(found.entry.clone());
            let Some(before) = index.checked_sub(1) else { break None };
            let Some(term_before) = found.term_before.or(self.added_before(term, before)?) else {
                return Ok(Err(before));
            };
            place = (term_before, before);
        };
        entries.reverse();
        Ok(Ok(MergedLog { snapshot, entries, last: end, gap: None }))
    }

    /// Returns `term` if it has an entry at `index`. A leader only appends, so that entry precedes its next
    /// one.
    fn added_before(&self, term: u64, index: u64) -> Result<Option<u64>, StorageError> {
        let is_there = self.entries.contains_key(&(term, index)) || self.snapshot((term, index))?.is_some();
        Ok(is_there.then_some(term))
    }

    fn snapshot(&self, place: Place) -> Result<Option<Snapshot>, StorageError> {
        for left in self.left {
            if let Some(snapshot) = left.snapshot(place)? {
                return Ok(Some(snapshot));
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use slotkeeper_raft_log::SnapshotId;

    struct Directory(Salvage, Vec<Place>);

    impl LogSource for Directory {
        fn name(&self) -> String {
            format!("that with {} entries", self.0.entries.len())
        }

        fn remains(&self) -> &Salvage {
            &self.0
        }

        fn snapshots(&self) -> Vec<Place> {
            self.1.clone()
        }

        fn snapshot(&self, place: Place) -> Result<Option<Snapshot>, StorageError> {
            let id = SnapshotId { index: place.1, term: place.0 };
            let (meta, body) = (Bytes::new(), Bytes::new());
            Ok(self.1.contains(&place).then_some(Snapshot { id, meta, body, body_checksum: 0 }))
        }
    }

    /// A log of these terms from index 0 on, without the entries that are lost; all begin alike.
    fn directory(terms: &[u64], lost: &[u64]) -> Directory {
        let mut entries = Vec::new();
        let (mut term_before, mut chain_before) = (None, [0; 16]);
        for (index, term) in (0..).zip(terms) {
            let is_lost = lost.contains(&index);
            let entry = LogEntry { index, term: *term, payload: Bytes::new() };
            let mut chain = chain_before;
            chain[index as usize] = *term as u8;
            let chain = Some((chain, std::mem::replace(&mut chain_before, chain)));
            entries.extend((!is_lost).then_some(SalvagedEntry { entry, term_before, chain }));
            term_before = (!is_lost).then_some(*term);
        }
        let last = terms.last().map(|term| (terms.len() as u64 - 1, *term));
        Directory(Salvage { entries, last, ..Salvage::default() }, Vec::new())
    }

    fn without_chains(mut directory: Directory) -> Directory {
        directory.0.entries.iter_mut().for_each(|found| found.chain = None);
        directory
    }

    fn joined(left: &[Directory]) -> (Vec<Place>, Option<Gap>) {
        let joined = join(left).unwrap();
        let entries = joined.entries.iter().map(|entry| (entry.term, entry.index));
        (entries.collect(), joined.gap)
    }

    fn places(terms: &[u64]) -> Vec<Place> {
        terms.iter().copied().zip(0..).collect()
    }

    #[test]
    fn what_each_has_lost_is_filled_from_the_other() {
        let terms = [1, 1, 1, 2, 2, 4, 4];
        let left = [directory(&terms, &[1, 4]), directory(&terms[..6], &[2, 3, 5])];
        assert_eq!(joined(&left), (places(&terms), None));
    }

    #[test]
    fn logs_of_two_clusters_are_not_joined() {
        let mut other = directory(&[1, 1], &[]);
        other.0.entries[1].entry.payload = Bytes::from_static(b"other");
        let refused = join(&[directory(&[1, 1, 1], &[]), other]).unwrap_err().to_string();
        let said = "that with 3 entries and that with 2 entries hold different entries 1 of term 1";
        assert!(refused.contains(said), "{refused}");
    }

    #[test]
    fn the_more_up_to_date_log_wins_and_the_other_fills_only_what_both_have() {
        // Only the second log has entries of term 2.
        let left = [directory(&[1, 1, 3, 3], &[1]), directory(&[1, 1, 2, 2, 2], &[])];
        assert_eq!(joined(&left), (places(&[1, 1, 3, 3]), None));
        // Had they begun from other snapshots, nothing would show what came before the first entry of term 3.
        let left = left.map(without_chains);
        let gap = Gap { missing_index: 1, last_index: 3 };
        assert_eq!(joined(&left), (places(&[1, 1, 2, 2, 2]), Some(gap)));
    }

    #[test]
    fn what_came_before_is_never_guessed() {
        // Entry 2 of the first is lost, and the second one's is of a term that may not be the one.
        let left = [directory(&[1, 1, 2, 3], &[2]), directory(&[1, 1, 1], &[])];
        let gap = Gap { missing_index: 2, last_index: 3 };
        assert_eq!(joined(&left), (places(&[1, 1, 1]), Some(gap)));
    }

    #[test]
    fn an_entry_that_nobody_has_ends_the_log_and_is_told() {
        let terms = [1, 1, 1, 1, 1];
        let left = [directory(&terms, &[2]), directory(&terms[..4], &[2])];
        assert_eq!(joined(&left), (places(&terms[..2]), Some(Gap { missing_index: 2, last_index: 4 })));
    }

    #[test]
    fn a_lost_end_that_is_known_of_is_missing_unless_another_has_it() {
        let terms = [1, 1, 1];
        let left = [directory(&terms, &[2])];
        assert_eq!(joined(&left), (places(&terms[..2]), Some(Gap { missing_index: 2, last_index: 2 })));
        let left = [directory(&terms, &[2]), directory(&terms, &[0])];
        assert_eq!(joined(&left), (places(&terms), None));
    }

    #[test]
    fn a_log_begins_at_the_newest_snapshot_on_its_way() {
        let mut left = [directory(&[1, 1, 2, 2, 2], &[0, 1])];
        assert_eq!(joined(&left), (Vec::new(), Some(Gap { missing_index: 1, last_index: 4 })));
        left[0].1 = vec![(1, 1), (2, 3), (1, 4)];
        let joined = join(&left).unwrap();
        assert_eq!(joined.snapshot.unwrap().id, SnapshotId { index: 3, term: 2 });
        assert_eq!((joined.entries.len(), joined.last, joined.gap), (1, (2, 4), None));
    }

    #[test]
    fn where_the_entries_behind_a_snapshot_are_lost_the_snapshot_is_left() {
        let mut left = [directory(&[1, 1, 2, 2], &[0, 1, 2, 3]), directory(&[1, 1], &[])];
        left[0].1 = vec![(2, 2)];
        let joined = join(&left).unwrap();
        assert_eq!(joined.snapshot.unwrap().id, SnapshotId { index: 2, term: 2 });
        let gap = Gap { missing_index: 3, last_index: 3 };
        assert_eq!((joined.entries.len(), joined.last, joined.gap), (0, (2, 2), Some(gap)));
    }

    #[test]
    fn nothing_comes_of_nothing() {
        let joined = join(&[directory(&[], &[])]).unwrap();
        assert_eq!((joined.entries.len(), joined.last, joined.gap), (0, (0, 0), None));
    }
}
