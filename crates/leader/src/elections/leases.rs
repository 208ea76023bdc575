//! The deadlines of the elections' leases in one leadership session.
//!
//! - A lease lasts its full length from the last renewal.
//! - A new session gives every lease its full length plus `lease_grace`.
//! - No lease is renewed while its expiry is in flight.
//! - Lock order: leases, then state.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use slotkeeper_base::sync::locked;
use slotkeeper_raft::replica::Replica;
use slotkeeper_state::election::{Candidacy, Election, ElectionName, Term};
use slotkeeper_state::{ElectionChange, Epoch, Event, Rejection, Revision, SessionNumber, State};
use tokio::sync::Notify;

use crate::liveness::leases::{Leases, Renewal};

/// An election as a candidate finds it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Standing {
    /// The term; 0 if the election does not exist.
    pub term: Term,
    /// What the holder was granted.
    pub holder: Option<Candidacy>,
    /// The revision of this answer.
    pub revision: Revision,
}

/// What a campaign has to do next.
#[derive(Debug)]
pub(super) enum Step {
    /// The candidate holds the election, and its lease is renewed.
    Renewed(Standing),
    /// The candidate would win or widen its lease, which takes a command.
    Propose,
    /// The expiry of the candidate's own lease is in flight.
    AwaitExpiry,
    /// Another process has the lease.
    Lost(Standing),
    /// A later session has begun, and a renewal here would not reach its deadlines.
    Superseded,
}

/// The leases of one session. The table's epoch is the term of the lease.
#[derive(Debug)]
pub(crate) struct ElectionLeases {
    replica: Replica,
    session: SessionNumber,
    table: Mutex<Leases<ElectionName>>,
    /// Notified when a lease has changed or an expiry has failed.
    pub(super) changed: Notify,
}

/// The elections whose lease `events` changed.
fn touched_by(events: &[Event]) -> BTreeSet<ElectionName> {
    let touched = |event: &Event| match event {
        Event::Election(event) => {
            let is_record =
                matches!(event.change, ElectionChange::RecordPut(_) | ElectionChange::RecordDeleted(_));
            (!is_record).then(|| event.name.clone())
        }
        _ => None,
    };
    events.iter().filter_map(touched).collect()
}

fn lease_term_and_length(election: &Election) -> Option<(Epoch, Duration)> {
    let lease = election.lease.as_ref()?;
    Some((Epoch(lease.term.0), Duration::from_millis(lease.granted.lease_ms)))
}

impl ElectionLeases {
    pub(crate) fn begin(replica: Replica, state: &State, now: Instant) -> Self {
        let grace = Duration::from_millis(state.settings().lease_grace_ms);
        let mut table = Leases::new();
        for (name, election) in state.elections().all() {
            if let Some((term, length)) = lease_term_and_length(election) {
                table.start(name, term, now + length + grace);
            }
        }
        Self { replica, session: state.session(), table: Mutex::new(table), changed: Notify::new() }
    }

    pub(super) fn table(&self) -> MutexGuard<'_, Leases<ElectionName>> {
        locked(&self.table)
    }

    /// Takes over what an applied round changed.
    pub(crate) fn follow(&self, events: &[Event], now: Instant) {
        let touched = touched_by(events);
        if touched.is_empty() {
            return;
        }

        // The locks are released before the waiting candidates wake.
        {
            let mut table = self.table();
            let state = self.replica.read();
            for name in &touched {
                match state.elections().all().get(name).and_then(|election| lease_term_and_length(election)) {
                    Some((term, length)) => table.start(name, term, now + length),
                    None => table.end(name),
                }
            }
        }
        self.changed.notify_waiters();
    }

    /// Judges a campaign for which a read barrier has passed.
    pub(super) fn step(
        &self,
        name: &ElectionName,
        candidacy: &Candidacy,
        now: Instant,
    ) -> Result<Step, Rejection> {
        let mut table = self.table();
        let state = self.replica.read();
        if state.session() != self.session {
            return Ok(Step::Superseded);
        }

        state.check_candidacy(name, candidacy)?;
        let Some(election) = state.elections().all().get(name) else { return Ok(Step::Propose) };
        let holder = election.holder().cloned();
        let standing = Standing { term: state.elections().term(name), holder, revision: state.revision() };

        Ok(match &standing.holder {
            Some(held) if held.covers(candidacy) => {
                let length = Duration::from_millis(held.lease_ms);
                match table.renew(name, Epoch(election.term.0), now, length) {
                    Renewal::Renewed => Step::Renewed(standing),
                    Renewal::Expiring => Step::AwaitExpiry,
                }
            }
            _ if election.is_open_to(candidacy) => Step::Propose,
            _ => Step::Lost(standing),
        })
    }
}
