//! Contents of a simulated disk: stored data, writes, and what it has acknowledged.

use std::collections::BTreeMap;

use bytes::Bytes;
use slotkeeper_raft_log::{LogBounds, LogEntry, Snapshot};
use slotkeeper_state::codec;

/// Matches the real store.
const KEPT_SNAPSHOTS: usize = 2;

/// Durable, acknowledged writes, which a node must never lose. Excludes early acknowledgements by planted
/// bugs, which other checks must detect.
#[derive(Debug, Clone, Default)]
pub struct Promises {
    pub vote: Option<Bytes>,
    /// The last log index. A truncation lowers it.
    pub last: u64,
    pub snapshot: u64,
}

impl Promises {
    /// The term of the vote.
    pub fn term(&self) -> u64 {
        let vote = self.vote.as_ref().map(|vote| codec::decode::<(u64, Option<u64>, bool)>(vote, vote.len()));
        vote.map_or(0, |vote| vote.expect("a vote is a term, a node, and whether it is committed").0)
    }

    pub fn keep(&mut self, write: &Write) {
        match write {
            Write::Append(entries) => {
                self.last = entries.last().map_or(self.last, |entry| entry.index);
            }
            Write::Vote(vote) => self.vote = Some(vote.clone()),
            Write::Truncate(_) | Write::Purge(..) => {}
        }
    }
}

#[derive(Debug, Clone, Default)]
pub struct Image {
    pub entries: BTreeMap<u64, LogEntry>,
    pub purged: Option<(u64, u64, Bytes)>,
    pub vote: Option<Bytes>,
    pub committed: Option<Bytes>,
    /// Oldest first.
    pub snapshots: Vec<Snapshot>,
}

#[derive(Debug, Clone)]
pub enum Write {
    Append(Vec<LogEntry>),
    Vote(Bytes),
    Truncate(Option<u64>),
    Purge(u64, u64, Bytes),
}

impl Image {
    pub fn write(&mut self, write: &Write) {
        match write {
            Write::Append(entries) => {
                self.entries.extend(entries.iter().map(|entry| (entry.index, entry.clone())));
            }
            Write::Vote(vote) => self.vote = Some(vote.clone()),
            Write::Truncate(kept) => {
                self.entries.split_off(&kept.map_or(0, |kept| kept + 1));
            }
            Write::Purge(index, term, opaque) => {
                if self.purged.as_ref().is_none_or(|(before, _, _)| before < index) {
                    self.purged = Some((*index, *term, opaque.clone()));
                    self.entries = self.entries.split_off(&(index + 1));
                }
            }
        }
    }

    pub fn bounds(&self) -> LogBounds {
        let last = self.entries.last_key_value().map(|(index, entry)| (*index, entry.term));
        let last = last.or(self.purged.as_ref().map(|(index, term, _)| (*index, *term)));
        LogBounds { purged: self.purged.clone(), last }
    }

    pub fn check(&self) {
        let mut next = self.purged.as_ref().map(|(index, _, _)| index + 1);
        for index in self.entries.keys() {
            assert!(next.is_none_or(|next| next == *index), "the log has a hole before {index}");
            next = Some(index + 1);
        }
    }
}

impl Image {
    pub fn save_snapshot(&mut self, snapshot: Snapshot) {
        self.snapshots.push(snapshot);
        self.snapshots.sort_by_key(|snapshot| snapshot.id);
        self.snapshots.drain(..self.snapshots.len().saturating_sub(KEPT_SNAPSHOTS));
    }

    /// What is purged must be in a snapshot.
    pub fn check_snapshot(&self) {
        let purged = self.purged.as_ref().map_or(0, |(index, _, _)| *index);
        let snapshot = self.snapshots.iter().map(|snapshot| snapshot.id.index).max().unwrap_or(0);
        assert!(purged <= snapshot, "C3: purged through {purged} and the newest snapshot ends at {snapshot}");
    }
}
