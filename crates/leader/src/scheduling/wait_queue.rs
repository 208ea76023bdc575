//! The callers of the requests that the scheduler holds: reply channels, idempotency keys and deadlines.
//!
//! Requests with the same idempotency key share one entry.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Instant;

use slotkeeper_scheduler::Ticket;
use slotkeeper_state::{IdempotencyKey, RequestKey};

use crate::intent::SubmitError;
use crate::round::submission::ReplyChannel;

/// One waiting request.
#[derive(Debug)]
pub(crate) struct Waiting {
    pub(crate) key: Option<RequestKey>,

    pub(crate) askers: Vec<ReplyChannel>,
    /// When it is decided with what there is; `None` if it does not wait.
    pub(crate) deadline: Option<Instant>,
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
    entries: BTreeMap<Ticket, Box<Waiting>>,
    /// Without those that do not wait at all, as most: they are decided when they are tried for the first
    /// time.
    by_deadline: BTreeSet<(Instant, Ticket)>,
    by_key: HashMap<IdempotencyKey, Ticket>,
}

impl WaitQueue {
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Attaches the caller to the request that already waits under `key`.
    pub(crate) fn attach(&mut self, key: &RequestKey, reply_to: ReplyChannel) -> Attached {
        let Some(waiting) = self.by_key.get(&key.key).and_then(|ticket| self.entries.get_mut(ticket)) else {
            return Attached::NotWaiting(reply_to);
        };
        if waiting.key.as_ref() != Some(key) {
            return Attached::KeyReused(reply_to);
        }
        waiting.askers.retain(|waits| !waits.has_gone());
        waiting.askers.push(reply_to);
        Attached::Joined
    }

    /// Lets `waiting` wait under `ticket`.
    pub(crate) fn insert(&mut self, ticket: Ticket, waiting: Waiting) {
        if let Some(deadline) = waiting.deadline {
            self.by_deadline.insert((deadline, ticket));
        }
        if let Some(key) = &waiting.key {
            self.by_key.insert(key.key.clone(), ticket);
        }
        self.entries.insert(ticket, Box::new(waiting));
    }

    /// Takes the request of `ticket` out of the list.
    pub(crate) fn remove(&mut self, ticket: Ticket) -> Option<Waiting> {
        let waiting = self.entries.remove(&ticket)?;
        if let Some(deadline) = waiting.deadline {
            self.by_deadline.remove(&(deadline, ticket));
        }
        if let Some(key) = &waiting.key {
            self.by_key.remove(&key.key);
        }
        Some(*waiting)
    }

    /// The request of `ticket`.
    pub(crate) fn get_mut(&mut self, ticket: Ticket) -> Option<&mut Waiting> {
        self.entries.get_mut(&ticket).map(Box::as_mut)
    }

    /// The requests with a deadline whose callers have all gone.
    pub(crate) fn abandoned(&self) -> Vec<Ticket> {
        let is_abandoned = |ticket: &Ticket| self.entries[ticket].askers.iter().all(ReplyChannel::has_gone);
        self.by_deadline.iter().map(|(_, ticket)| *ticket).filter(is_abandoned).collect()
    }

    /// When the next wait is over.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.by_deadline.first().map(|(deadline, _)| *deadline)
    }

    /// A request whose wait is over at `now`; each is returned once.
    pub(crate) fn pop_due(&mut self, now: Instant) -> Option<Ticket> {
        self.next_deadline().filter(|deadline| *deadline <= now)?;
        self.by_deadline.pop_first().map(|(_, ticket)| ticket)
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
