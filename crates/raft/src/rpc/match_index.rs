//! Match index: the highest entry that each follower has acknowledged to this leader.
//!
//! It distinguishes a follower that lost an acknowledged entry from one that merely lags. openraft confuses
//! the two and never sends to such a follower again. The table is in memory only; a new leader learns each
//! position from the follower's log.

use std::collections::BTreeMap;
use std::sync::Mutex;

use serde::{Deserialize, Serialize};
use slotkeeper_base::sync::locked;

use super::messages::AppendReply;
use super::wire::LogId;

/// The last entry that a follower has acknowledged to the leader of a term.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Acknowledgement {
    pub(crate) term: u64,
    pub(crate) log_id: LogId,
}

/// The last acknowledgement of each follower.
#[derive(Debug, Default)]
pub(crate) struct MatchIndexes(Mutex<BTreeMap<u64, Acknowledgement>>);

impl MatchIndexes {
    /// What `follower` has acknowledged in the last term in which it acknowledged anything.
    pub(crate) fn by(&self, follower: u64) -> Option<Acknowledgement> {
        locked(&self.0).get(&follower).copied()
    }

    /// Records an acknowledgement of `follower`, unless a later one is known.
    pub(crate) fn note(&self, follower: u64, acknowledgement: Acknowledgement) {
        let mut known = locked(&self.0);
        let last = known.entry(follower).or_insert(acknowledgement);
        let place = |acknowledgement: &Acknowledgement| (acknowledgement.term, acknowledgement.log_id.index);
        if place(&acknowledgement) > place(last) {
            *last = acknowledgement;
        }
    }

    /// Records a response to the leader of `term`. Returns false if the follower lacks an entry that it
    /// acknowledged in that term.
    pub(crate) fn agrees_with(&self, follower: u64, term: u64, answer: &AppendReply) -> bool {
        match answer {
            AppendReply::Matched(Some(log_id)) => {
                self.note(follower, Acknowledgement { term, log_id: *log_id })
            }
            AppendReply::Conflict(missing) => {
                let last = self.by(follower).filter(|last| last.term == term);
                return last.is_none_or(|last| missing.index > last.log_id.index);
            }
            AppendReply::Matched(None) | AppendReply::HigherVote(_) => {}
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FOLLOWER: u64 = 2;

    fn log_id(term: u64, index: u64) -> LogId {
        LogId { term, index }
    }

    #[test]
    fn who_lacks_what_it_acknowledged_in_the_term_is_noticed() {
        let acknowledged = MatchIndexes::default();
        let conflict = |term, index| {
            acknowledged.agrees_with(FOLLOWER, term, &AppendReply::Conflict(log_id(term, index)))
        };
        assert!(conflict(5, 9), "it has acknowledged nothing");
        assert!(acknowledged.agrees_with(FOLLOWER, 5, &AppendReply::Matched(Some(log_id(4, 9)))));
        assert!(conflict(5, 10), "it is behind");
        assert!(!conflict(5, 9));
        assert!(!conflict(5, 3));
        assert!(conflict(6, 9), "another term, in which another leader may have cut its log");
        assert!(acknowledged.agrees_with(FOLLOWER + 1, 5, &AppendReply::Conflict(log_id(4, 9))));
    }

    #[test]
    fn the_last_entry_of_the_last_term_is_remembered() {
        let acknowledged = MatchIndexes::default();
        assert_eq!(acknowledged.by(FOLLOWER), None);
        for (term, index) in [(5, 9), (5, 7), (4, 12)] {
            acknowledged.note(FOLLOWER, Acknowledgement { term, log_id: log_id(term, index) });
        }
        assert_eq!(acknowledged.by(FOLLOWER), Some(Acknowledgement { term: 5, log_id: log_id(5, 9) }));
        acknowledged.note(FOLLOWER, Acknowledgement { term: 6, log_id: log_id(5, 8) });
        assert_eq!(acknowledged.by(FOLLOWER).map(|last| last.log_id.index), Some(8));
    }
}
