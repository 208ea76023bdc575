//! What the leader knows of each server's copy. A new term starts with no knowledge.
//!
//! A copy has every acknowledged object once it has been compared with the others, except for its hints:
//! the keys of later writes that were acknowledged without it.

use std::collections::BTreeMap;
use std::sync::MutexGuard;
use std::time::Duration;

use slotkeeper_base::logging;
use slotkeeper_base::sync::locked;
use tokio::time::Instant;

use super::disk::Room;
use super::messages::{Answer, CopyError, StoreReply};
use super::quorum::View;
use super::{ReplicatedStore, StoreError};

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
    status: Option<Result<Room, CopyError>>,
    /// The last repair has failed, and the next is due at this time.
    failure: Option<(CopyError, Instant)>,
    retry_pause: Duration,
    uncompared_since: Option<Instant>,
    pub(super) copied_bytes: u64,
    /// Whether it is about to become the only copy, so that all its objects must be read first.
    pub(super) needs_verification: bool,
    pub(super) verified_at: Option<Instant>,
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
    /// Whether its folder is missing or an older copy, and has not been refilled yet.
    pub is_lost: bool,
    /// The recent writes that it has not confirmed.
    pub pending_objects: u64,
    /// For how long it may have lacked older objects too.
    pub uncompared_for: Duration,
    /// What this leader's repairs have sent to it.
    pub copied_bytes: u64,
    pub room: Option<Room>,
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

    fn is_unreachable(&self, node_id: u64) -> bool {
        matches!(self.copies.get(&node_id).and_then(TrackedCopy::problem), Some(CopyError::Unreachable(_)))
    }

    /// Whether the last poll has failed, so that a request would probably wait in vain.
    pub(super) fn is_failing(&self, node_id: u64) -> bool {
        self.copies.get(&node_id).is_some_and(|copy| matches!(copy.status, Some(Err(_))))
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
        let (is_lost, room, damaged_keys) = match reply {
            Ok(StoreReply { is_lost, answer: Answer::Status { room_bytes, damaged_keys } }) => {
                (is_lost, Room::Bytes(room_bytes), damaged_keys)
            }
            Ok(StoreReply { is_lost, answer: Answer::StatusWithoutInodes { damaged_keys } }) => {
                (is_lost, Room::NoInodes, damaged_keys)
            }
            failed => {
                // It misses removals meanwhile, and may return with an older copy.
                copy.needs_comparison();
                copy.status = failed.err().map(Err);
                return;
            }
        };

        if is_lost && !copy.is_lost {
            logging::warn!(
                node_id,
                "a server's folder `store` is missing or an older copy; the leader refills it"
            );
            copy.needs_comparison();
        }
        copy.is_lost = is_lost;
        copy.status = Some(Ok(room));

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

    /// Fails unless a majority had room for so many bytes at the last poll. A silent server may have.
    pub fn check_room(&self, bytes: u64) -> Result<(), StoreError> {
        let view = self.view();
        let tracker = self.tracker();
        let shortage_of = |node_id: u64| match tracker.copies.get(&node_id)?.status {
            Some(Ok(Room::NoInodes)) => Some(format!("node {node_id}: {}", CopyError::NoInodes)),
            Some(Ok(Room::Bytes(room))) if room < bytes => {
                Some(format!("node {node_id}: {}", CopyError::Full))
            }
            _ => None,
        };
        if view.is_majority(&|node_id| shortage_of(node_id).is_none()) {
            return Ok(());
        }

        let causes: Vec<String> = view.voters().into_iter().filter_map(shortage_of).collect();
        Err(StoreError::Full(format!(
            "no majority of the servers has room for {bytes} bytes; {}",
            causes.join("; ")
        )))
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
            is_lost: copy.is_lost,
            room: copy.status.clone().and_then(Result::ok),
            problem: copy.problem().map(ToString::to_string),
        });
        StoreReport {
            copies: copies.collect(),
            damaged_keys: tracker.damaged_keys.keys().cloned().collect(),
            repairs: tracker.repairs,
        }
    }
}
