//! The state machine's transition function: applies log records and dispatches their commands.
//!
//! - It is total and deterministic.
//! - Applying a `RoundAfter` is exactly `begin_round`, `apply_step` for each step, and `end_round`.
//! - A rejected command emits no event and has no effect of its own. The idempotency table may store the
//!   rejection, and the round still advances revision, time and chain hash.
//! - A round from a stale session advances only revision and chain hash.
//!
//! `dispatch` calls the file of each resource, in the folder of its subject. `shape` validates commands,
//! `placing` validates placements, and `slots` takes and frees slots.

mod access;
mod capacity;
mod cluster;
mod dispatch;
mod expiry;
mod framework;
mod monitoring;
mod placing;
pub(crate) mod shape;
mod slots;
pub(crate) mod workload;

use std::collections::BTreeSet;
use std::sync::Arc;

pub use self::cluster::settings::check_half_life;
pub use self::shape::{check_demand, check_devices};
pub use self::workload::batch_controls::check_options;
pub use self::workload::batches::check_spec;
pub use self::workload::inputs::check_files;
pub use self::workload::job_details::check_job_name;
pub use self::workload::pipelines::{check_conditions, check_stages};
use crate::codec::{FeatureLevel, at_level};
use crate::event::Event;
use crate::hash::ValueHasher;
use crate::idempotency::{Keeping, KeyDigest, Remembered};
use crate::ids::{JobId, LogicalTime, Revision, SessionNumber};
use crate::outcome::{Applied, ChainHash, Outcome, Rejection, Reply};
use crate::state::State;
use crate::{Command, Record, Round, Step, limits};

/// A round between `State::begin_round` and `State::end_round`.
#[derive(Debug)]
pub struct RoundInProgress {
    revision: Revision,
    /// False for a stale round, whose commands are all rejected.
    is_current: bool,
    keeping: Keeping,
    hasher: ValueHasher,
    outcomes: Vec<Outcome>,
    events: Vec<Event>,
}

impl RoundInProgress {
    /// The revision that the state has after this round.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The events of this round so far.
    pub fn events(&self) -> &[Event] {
        &self.events
    }
}

/// The context of one command: the state and the event buffer.
struct Transaction<'a> {
    state: &'a mut State,
    revision: Revision,
    events: &'a mut Vec<Event>,
    /// The batches that `settle_batches` updates after the command.
    changed_batches: BTreeSet<JobId>,
    /// The jobs whose allocations have got or lost a notice.
    changed_notices: BTreeSet<JobId>,
    /// The requirements whose updates may have failed or ended.
    changed_rollouts: BTreeSet<(JobId, crate::RequirementName)>,
}

impl State {
    /// Applies one log record. Increments the revision, and extends the chain hash with the record, its
    /// outcomes and its events.
    pub fn apply(&mut self, record: &Record) -> Applied {
        match record {
            Record::Begin(start) => self.begin_session(start, FeatureLevel::ONE),
            Record::Found(level, start) => self.begin_session(start, *level),
            Record::Round(round) => self.apply_round(round, true, Keeping::Retention),
            Record::RoundAfter(after, round) => {
                self.apply_round(round, *after == self.revision, Keeping::RetentionAtAnyRate)
            }
        }
    }

    /// Applies a round. `is_in_sequence` says that the leader decided it on exactly this revision.
    fn apply_round(&mut self, decided: &Round, is_in_sequence: bool, keeping: Keeping) -> Applied {
        let mut round = self.open_round(decided.session, decided.at, is_in_sequence, keeping);

        let digests: Vec<_> = decided.steps.iter().map(digest_of).collect();
        self.idempotency.fetch(digests.iter().flatten().copied());

        round.outcomes.reserve(digests.len());
        for (step, digest) in decided.steps.iter().zip(digests) {
            self.apply_and_hash(&mut round, step, digest);
        }
        self.end_round(round)
    }

    /// Begins a round. If the session is current, advances the clock and evicts expired idempotency keys.
    pub fn begin_round(&mut self, session: SessionNumber, at: LogicalTime) -> RoundInProgress {
        self.open_round(session, at, true, Keeping::RetentionAtAnyRate)
    }

    fn open_round(
        &mut self,
        session: SessionNumber,
        at: LogicalTime,
        is_in_sequence: bool,
        keeping: Keeping,
    ) -> RoundInProgress {
        let is_current = is_in_sequence && self.cluster.is_some() && session == self.session;
        if is_current {
            self.advance_clock(at);
            self.idempotency.forget(self.now, &self.settings, keeping, FORGOTTEN_PER_ROUND_MAX);
        }

        let mut hasher = ValueHasher::default();
        hasher.write(&(self.chain, "round", session, at));
        RoundInProgress {
            revision: self.revision.next(),
            is_current,
            keeping,
            hasher,
            outcomes: Vec::new(),
            events: Vec::new(),
        }
    }

    /// Moves the clock towards `at`: never backwards, and by at most `TIME_STEP_MAX_MS`.
    fn advance_clock(&mut self, at: LogicalTime) {
        let before = self.now;
        self.now = before.max(at.min(before.after(limits::TIME_STEP_MAX_MS)));
        self.usage.decay(before, self.now);
    }

    /// Applies one command of a round, or replays the answer that is stored under its key.
    pub fn apply_step(&mut self, round: &mut RoundInProgress, step: &Step) -> Outcome {
        self.apply_and_hash(round, step, digest_of(step)).clone()
    }

    fn apply_and_hash<'a>(
        &mut self,
        round: &'a mut RoundInProgress,
        step: &Step,
        digest: Option<KeyDigest>,
    ) -> &'a Outcome {
        let outcome = self.replay_or_execute(round, step, digest);
        at_level(self.feature_level(), || round.hasher.write(&(step, &outcome)));
        round.outcomes.push_mut(outcome)
    }

    /// Ends a round: advances the revision and extends the chain hash.
    pub fn end_round(&mut self, round: RoundInProgress) -> Applied {
        let RoundInProgress { revision, mut hasher, outcomes, events, .. } = round;
        at_level(self.feature_level(), || hasher.write(&("end", revision, &events)));
        self.revision = revision;
        self.chain = ChainHash(hasher.finish());
        Applied { revision, outcomes, events, chain: self.chain }
    }

    /// Replays the stored outcome of a known idempotency key. Otherwise executes the step and stores its
    /// outcome.
    fn replay_or_execute(
        &mut self,
        round: &mut RoundInProgress,
        step: &Step,
        digest: Option<KeyDigest>,
    ) -> Outcome {
        let revision = round.revision;
        let new_outcome = |result| Outcome { result: Arc::new(result), revision, replayed: false };
        if !round.is_current {
            return new_outcome(Err(Rejection::StaleSession));
        }

        let Some((request, digest)) = step.key.as_ref().zip(digest) else {
            return new_outcome(self.execute(round, &step.command));
        };
        if let Some(outcome) = self.idempotency.replay_under(digest, request) {
            return outcome;
        }

        self.idempotency.forget(self.now, &self.settings, round.keeping, FORGOTTEN_PER_KEY_MAX);
        let is_full = self.idempotency.is_full(&self.settings);
        if is_full && !step.command.is_release() {
            return new_outcome(Err(Rejection::IdempotencyTableFull));
        }

        let outcome = new_outcome(self.execute(round, &step.command));
        // A stale decision is not stored, so that a retry under the same key is planned again.
        if !is_full && !matches!(&*outcome.result, Err(Rejection::StaleDecision(_))) {
            let result = outcome.result.clone();
            self.idempotency.remember_under(
                digest,
                Remembered {
                    request: request.clone(),
                    at: self.now,
                    revision,
                    result,
                    level: self.feature_level(),
                },
            );
        }
        outcome
    }

    fn execute(&mut self, round: &mut RoundInProgress, command: &Command) -> Result<Reply, Rejection> {
        let (revision, events) = (round.revision, &mut round.events);
        let mut transaction = Transaction {
            state: self,
            revision,
            events,
            changed_batches: BTreeSet::new(),
            changed_notices: BTreeSet::new(),
            changed_rollouts: BTreeSet::new(),
        };

        let result = transaction.unpack_named(command).and_then(|()| transaction.execute(command));

        transaction.settle_batches();
        transaction.settle_rollouts();
        transaction.settle_notices();
        result
    }
}

fn digest_of(step: &Step) -> Option<KeyDigest> {
    step.key.as_ref().map(|request| KeyDigest::from(&request.key))
}

/// The most expired keys that one round evicts. The rest wait for the next round, so that no round stalls.
const FORGOTTEN_PER_ROUND_MAX: usize = 1024;
/// The most expired keys that one new key evicts. With two, the table shrinks while it has expired keys.
const FORGOTTEN_PER_KEY_MAX: usize = 2;
