//! What the leader knows of each server's copy. A new term starts with no knowledge.
//!
//! A copy has every acknowledged object once it has been compared with the others, except for its hints:
//! the keys of later writes that were acknowledged without it.

use std::collections::BTreeMap;
use std::sync::MutexGuard;
use std::time::Duration;

use tokio::time::Instant;

use super::messages::{Answer, CopyError, StoreReply};
use super::quorum::View;
use super::{ReplicatedStore, locked};

/// A copy that misses more writes is compared again.
const HINTS_MAX: usize = 10_000;

#[derive(Default)]
pub(super) struct Tracker {
    term: u64,
    pub(super) copies: BTreeMap<u64, TrackedCopy>,
    last_hint: u64,
    /// The objects without an intact copy on the servers that answer, each with the time of its last read.
    pub(super) damaged_keys: BTreeMap<String, Instant>,
    /// How many comparisons have copied something.
    pub(super) repairs: u64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Comparison {
    #[default]
    Needed,
    Running,
    Done,
}

#[derive(Default)]
pub(super) struct TrackedCopy {
    pub(super) comparison: Comparison,
    /// Each has a number, so that the repair does not drop a hint that was given again meanwhile.
    pub(super) hints: BTreeMap<String, u64>,
    pub(super) is_lost: bool,
    /// Its room, by its answer to the last poll.
    status: Option<Result<u64, CopyError>>,
    /// The last repair has failed, and the next is due at this time.
    failure: Option<(CopyError, Instant)>,
    retry_pause: Duration,
    uncompared_since: Option<Instant>,
    pub(super) copied_bytes: u64,
}

/// The leader's knowledge of all copies.
#[derive(Debug, Clone, Default)]
pub struct StoreReport {
    pub copies: Vec<CopyReport>,
    /// The objects without an intact copy on the servers that answer.
    pub damaged_keys: Vec<String>,
    /// Grows when a repair may have brought removed objects back.
    pub repairs: u64,
}

/// The leader's knowledge of one copy.
#[derive(Debug, Clone)]
pub struct CopyReport {
    pub node_id: u64,
    pub is_complete: bool,
    pub is_unreachable: bool,
    /// The recent writes that it has not confirmed.
    pub pending_objects: u64,
    /// For how long it may have lacked older objects too.
    pub uncompared_for: Duration,
    /// What this leader's repairs have sent to it.
    pub copied_bytes: u64,
    pub room_bytes: Option<u64>,
    pub problem: Option<String>,
}

impl TrackedCopy {
    pub(super) fn is_complete(&self) -> bool {
        self.comparison == Comparison::Done && self.hints.is_empty()
    }

    pub(super) fn answers(&self) -> bool {
        matches!(self.status, Some(Ok(_)))
    }

    pub(super) fn takes_repairs(&self) -> bool {
        self.answers() && self.failure.as_ref().is_none_or(|(_, retry_at)| *retry_at <= Instant::now())
    }

    pub(super) fn problem(&self) -> Option<&CopyError> {
        let of_poll = self.status.as_ref().and_then(|status| status.as_ref().err());
        of_poll.or(self.failure.as_ref().map(|(error, _)| error))
    }

    fn needs_comparison(&mut self) {
        self.comparison = Comparison::Needed;
        self.uncompared_since.get_or_insert_with(Instant::now);
    }

    pub(super) fn note_failure(&mut self, error: CopyError) {
        self.needs_comparison();
        if matches!(error, CopyError::Unreachable(_)) {
            self.status = Some(Err(error));
        } else if self.takes_repairs() {
            self.retry_pause = (self.retry_pause * 2).clamp(Duration::from_secs(1), Duration::from_secs(30));
            self.failure = Some((error, Instant::now() + self.retry_pause));
        }
    }

    pub(super) fn note_compared(&mut self) {
        self.comparison = Comparison::Done;
        self.is_lost = false;
        self.failure = None;
        self.retry_pause = Duration::ZERO;
        self.uncompared_since = None;
    }
}

impl Tracker {
    pub(super) fn follow(&mut self, view: &View) {
        if view.term > self.term {
            *self = Self { term: view.term, last_hint: self.last_hint, ..Self::default() };
        }

        let members = view.members();
        self.copies.retain(|node_id, _| members.contains(node_id));
        for node_id in members {
            let unknown = || TrackedCopy { uncompared_since: Some(Instant::now()), ..TrackedCopy::default() };
            self.copies.entry(node_id).or_insert_with(unknown);
        }
    }

    /// `None` for the late result of an earlier term.
    pub(super) fn copy(&mut self, view: &View, node_id: u64) -> Option<&mut TrackedCopy> {
        if view.term == self.term { self.copies.get_mut(&node_id) } else { None }
    }

    pub(super) fn nodes_where(&self, is_wanted: fn(&TrackedCopy) -> bool) -> Vec<u64> {
        self.copies.iter().filter(|(_, copy)| is_wanted(copy)).map(|(node_id, _)| *node_id).collect()
    }

    pub(super) fn is_unreachable(&self, node_id: u64) -> bool {
        matches!(self.copies.get(&node_id).and_then(TrackedCopy::problem), Some(CopyError::Unreachable(_)))
    }

    /// Gives all other copies a hint.
    pub(super) fn note_holders(&mut self, key: &str, has_it: &dyn Fn(u64) -> bool) {
        self.last_hint += 1;
        for (_, copy) in self.copies.iter_mut().filter(|(node_id, _)| !has_it(**node_id)) {
            if copy.hints.len() >= HINTS_MAX {
                copy.hints.clear();
                copy.needs_comparison();
            }
            copy.hints.insert(key.to_owned(), self.last_hint);
        }
    }

    pub(super) fn note_status(&mut self, view: &View, node_id: u64, reply: Result<StoreReply, CopyError>) {
        let Some(copy) = self.copy(view, node_id) else { return };
        let Ok(StoreReply { is_lost, answer: Answer::Status { room_bytes, damaged_keys } }) = reply else {
            // It misses removals meanwhile, and may return with an older copy.
            copy.needs_comparison();
            copy.status = reply.err().map(Err);
            return;
        };

        if is_lost && !copy.is_lost {
            copy.needs_comparison();
        }
        copy.is_lost = is_lost;
        copy.status = Some(Ok(room_bytes));

        for key in damaged_keys {
            if !self.damaged_keys.contains_key(&key) {
                self.note_holders(&key, &|other| other != node_id);
            }
        }
    }
}

impl ReplicatedStore {
    pub(super) fn tracker(&self) -> MutexGuard<'_, Tracker> {
        locked(&self.shared.tracker)
    }

    /// Whether a majority had room for so many bytes at the last poll. A silent server may have.
    pub fn has_room(&self, bytes: u64) -> bool {
        let view = self.view();
        let tracker = self.tracker();
        let is_full = |copy: &TrackedCopy| matches!(copy.status, Some(Ok(room_bytes)) if room_bytes < bytes);
        view.is_majority(&|node_id| !tracker.copies.get(&node_id).is_some_and(is_full))
    }

    pub fn report(&self) -> StoreReport {
        let view = self.view();
        let mut tracker = self.tracker();
        tracker.follow(&view);

        let copies = tracker.copies.iter().map(|(&node_id, copy)| CopyReport {
            node_id,
            is_complete: copy.is_complete(),
            is_unreachable: tracker.is_unreachable(node_id),
            pending_objects: copy.hints.len() as u64,
            uncompared_for: copy.uncompared_since.map_or(Duration::ZERO, |since| since.elapsed()),
            copied_bytes: copy.copied_bytes,
            room_bytes: copy.status.clone().and_then(Result::ok),
            problem: copy.problem().map(ToString::to_string),
        });
        StoreReport {
            copies: copies.collect(),
            damaged_keys: tracker.damaged_keys.keys().cloned().collect(),
            repairs: tracker.repairs,
        }
    }
}
