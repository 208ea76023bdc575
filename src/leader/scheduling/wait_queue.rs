//! Priority queue of allocation requests that wait for capacity.
//!
//! The order is priority, then arrival. Requests with the same idempotency key share one entry. The round
//! loop supplies the time and enforces the size limit.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Instant;

use crate::domain::{IdempotencyKey, RequestKey};
use crate::leader::intent::{AllocationRequest, SubmitError};
use crate::leader::round::submission::ReplyChannel;

/// The place of a waiting request: higher priority first, then earlier arrival.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    priority: std::cmp::Reverse<i32>,
    arrival: u64,
}

impl Place {
    pub(crate) fn new(priority: i32, arrival: u64) -> Self {
        Self { priority: std::cmp::Reverse(priority), arrival }
    }

    /// The priority that orders first.
    pub(crate) fn priority(self) -> i32 {
        self.priority.0
    }
}

/// One waiting request.
#[derive(Debug)]
pub(crate) struct Waiting {
    pub(crate) key: Option<RequestKey>,
    pub(crate) request: AllocationRequest,
    pub(crate) askers: Vec<ReplyChannel>,
    /// When it is decided with what there is.
    pub(crate) deadline: Instant,
    /// Whether it was never tried.
    pub(crate) is_new: bool,
}

/// What came of attaching to a waiting request with the same key.
#[derive(Debug)]
pub(crate) enum Attached {
    /// It waits with the other.
    Joined,
    /// The key waits with another request.
    KeyReused(ReplyChannel),
    /// Nothing waits under the key.
    NotWaiting(ReplyChannel),
}

/// All waiting requests.
#[derive(Debug, Default)]
pub(crate) struct WaitQueue {
    /// In boxes, because the map moves its entries whenever the first one is taken.
    entries: BTreeMap<Place, Box<Waiting>>,
    /// Without those that do not wait at all, as most: they are decided when they are tried for the first time.
    by_deadline: BTreeSet<(Instant, Place)>,
    by_key: HashMap<IdempotencyKey, Place>,
}

impl WaitQueue {
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Lets `asker` wait with the request that already waits under `key`.
    pub(crate) fn attach(&mut self, key: &RequestKey, reply_to: ReplyChannel) -> Attached {
        let Some(waiting) = self.by_key.get(&key.key).and_then(|place| self.entries.get_mut(place)) else {
            return Attached::NotWaiting(reply_to);
        };
        if waiting.key.as_ref() != Some(key) {
            return Attached::KeyReused(reply_to);
        }
        waiting.askers.retain(|waits| !waits.has_gone());
        waiting.askers.push(reply_to);
        Attached::Joined
    }

    /// Lets `waiting` wait at `place`.
    pub(crate) fn insert(&mut self, place: Place, waiting: Waiting) {
        if waiting.request.wait_ms > 0 {
            self.by_deadline.insert((waiting.deadline, place));
        }
        if let Some(key) = &waiting.key {
            self.by_key.insert(key.key.clone(), place);
        }
        self.entries.insert(place, Box::new(waiting));
    }

    /// Takes the request at `place` out of the list.
    pub(crate) fn remove(&mut self, place: Place) -> Option<Waiting> {
        let waiting = self.entries.remove(&place)?;
        self.by_deadline.remove(&(waiting.deadline, place));
        if let Some(key) = &waiting.key {
            self.by_key.remove(&key.key);
        }
        Some(*waiting)
    }

    /// The request at `place`.
    pub(crate) fn get_mut(&mut self, place: Place) -> Option<&mut Waiting> {
        self.entries.get_mut(&place).map(Box::as_mut)
    }

    /// The places of all, the first to be served first.
    pub(crate) fn places(&self) -> impl Iterator<Item = Place> + '_ {
        self.entries.keys().copied()
    }

    /// When the next wait is over.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.by_deadline.first().map(|(deadline, _)| *deadline)
    }

    /// The places of requests whose wait is over at `now`.
    pub(crate) fn due(&self, now: Instant) -> impl Iterator<Item = Place> + '_ {
        self.by_deadline.iter().take_while(move |(deadline, _)| *deadline <= now).map(|(_, place)| *place)
    }

    /// Ends every wait with `error`.
    pub(crate) fn refuse_all(&mut self, error: &SubmitError) {
        self.by_deadline.clear();
        self.by_key.clear();
        for waiting in std::mem::take(&mut self.entries).into_values() {
            for reply_to in waiting.askers {
                reply_to.answer(Err(error.clone()));
            }
        }
    }
}
