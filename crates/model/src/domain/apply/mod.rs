//! The state machine's transition function: applies log records and dispatches their commands.
//!
//! - It is total and deterministic.
//! - Applying a `RoundAfter` is exactly `begin_round`, `apply_command` for each command, and `end_round`.
//! - A rejected command emits no event and has no effect of its own. The idempotency table may store the
//!   rejection, and the round still advances revision, time and chain hash.
//! - A round from a stale session advances only revision and chain hash.
//!
//! Each resource has its own file. `shape` validates commands, `placing` validates placements, and `slots`
//! takes and frees slots.

mod allocations;
mod attempts;
mod batch_controls;
mod batches;
mod credentials;
mod disconnect;
mod elections;
mod expiry;
mod extension;
mod health;
mod history;
mod inputs;
mod job_details;
mod jobs;
mod machines;
mod moves;
mod notices;
mod notifications;
mod people;
mod pipelines;
mod placing;
mod pools;
mod queues;
mod ranks;
mod registration;
mod requirements;
mod restore;
mod retries;
mod revocations;
mod scheduled_runs;
mod schedules;
mod sessions;
mod settings;
pub(super) mod shape;
mod slots;
mod sso;
mod submission;
mod task_managers;
mod time_limits;
mod tokens;
mod usage;

use std::collections::BTreeSet;
use std::sync::Arc;

pub use self::batch_controls::check_options;
pub use self::batches::check_spec;
pub use self::inputs::check_files;
pub use self::job_details::check_job_name;
pub use self::pipelines::check_stages;
pub use self::shape::{check_demand, check_devices};
pub use self::usage::check_half_life;
use super::allocation::{FailedWork, FailureCause};
use super::command::{Command, KeyedCommand, Record};
use super::event::Event;
use super::hash::ValueHasher;
use super::idempotency::{Keeping, KeyDigest, Remembered};
use super::ids::{JobId, LogicalTime, Revision, SessionNumber};
use super::outcome::{Applied, ChainHash, Outcome, Rejection, Reply};
use super::queue::QueueConfig;
use super::state::State;
use super::{LogRecord, Operation, Round, Step, limits};
use crate::codec::{FeatureLevel, at_level};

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
}

impl State {
    /// Applies one log record. Increments the revision, and extends the chain hash with the record, its
    /// outcomes and its events.
    pub fn apply(&mut self, record: &Record) -> Applied {
        self.apply_record(&record.clone().into())
    }

    /// Like [`Self::apply`], for a record of any level.
    pub fn apply_record(&mut self, record: &LogRecord) -> Applied {
        match record {
            LogRecord::Begin(start) => self.begin_session(start, FeatureLevel::ONE),
            LogRecord::Found(level, start) => self.begin_session(start, *level),
            LogRecord::Round(round) => self.apply_round(round, true, Keeping::Retention),
            LogRecord::RoundAfter(after, round) => {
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
        self.extension.usage.decay(before, self.now);
    }

    /// Applies one command of a round, or replays the answer that is stored under its key.
    pub fn apply_command(&mut self, round: &mut RoundInProgress, keyed: &KeyedCommand) -> Outcome {
        self.apply_step(round, &keyed.clone().into())
    }

    /// Like [`Self::apply_command`], for a command of any level.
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
            return new_outcome(self.execute(round, &step.operation));
        };
        if let Some(outcome) = self.idempotency.replay_under(digest, request) {
            return outcome;
        }

        self.idempotency.forget(self.now, &self.settings, round.keeping, FORGOTTEN_PER_KEY_MAX);
        let is_full = self.idempotency.is_full(&self.settings);
        if is_full && !step.operation.is_release() {
            return new_outcome(Err(Rejection::IdempotencyTableFull));
        }

        let outcome = new_outcome(self.execute(round, &step.operation));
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

    fn execute(&mut self, round: &mut RoundInProgress, operation: &Operation) -> Result<Reply, Rejection> {
        let (revision, events) = (round.revision, &mut round.events);
        let mut transaction = Transaction {
            state: self,
            revision,
            events,
            changed_batches: BTreeSet::new(),
            changed_notices: BTreeSet::new(),
        };

        let result = transaction.unpack_named(operation).and_then(|()| match operation {
            Operation::Released(command) => transaction.execute(command),
            Operation::Extended(command) => transaction.execute_extended(command),
        });

        transaction.settle_batches();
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

impl Transaction<'_> {
    fn execute(&mut self, command: &Command) -> Result<Reply, Rejection> {
        match command {
            Command::RegisterTaskManager { .. } => self.register_task_manager(command, None, None),
            Command::DeregisterTaskManager { id } => self.remove_task_manager(id),
            Command::ExpireTaskManager { id, epoch } => self.expire_task_manager(id, *epoch),
            Command::Cordon { id } => self.cordon(id),
            Command::Uncordon { id } => self.uncordon(id),
            Command::Drain { id, deadline_ms } => self.drain(id, *deadline_ms),
            Command::Confirm { id, epoch, started, failed } => {
                let ended = |(id, reason): &(_, Arc<str>)| (*id, FailureCause::StartFailed, reason.clone());
                self.report((id, *epoch), started, failed.iter().map(ended).collect(), &[])
            }
            Command::PutJob { id, queue, priority, job_master_id, lease_ms } => {
                let job_master_id = job_master_id.clone();
                let put = jobs::JobPut { queue, priority: *priority, job_master_id, lease_ms: *lease_ms };
                self.put_job(id, put)
            }
            Command::DeleteJob { id } => self.delete_job(id),
            Command::ExpireJob { id, epoch } => self.expire_job(id, *epoch),
            Command::Allocate(allocate) => self.allocate(allocate),
            Command::Release { job, allocations } => self.release(job, allocations),
            Command::PutRequirements(put) => self.declare_service(put, &[]),
            Command::Fulfil(fulfil) => self.fulfil(fulfil),
            Command::PutQueue { name, maximum, phase } => {
                let config =
                    QueueConfig { maximum: maximum.clone(), phase: *phase, ..QueueConfig::default() };
                self.put_queue(name, config, false)
            }
            Command::DeleteQueue { name } => self.delete_queue(name),
            Command::PatchSettings(patch) => self.patch_settings(patch),
            Command::ChangeSettings(patch) => self.change_settings(patch),
            Command::ExpireDue => self.expire_due(),
            Command::MintNodeId { peer_addr, incarnation } => self.mint_node_id(peer_addr, *incarnation),
            Command::LeaveTaskManager { id, epoch } => self.leave_task_manager(id, *epoch),
            Command::Report { id, epoch, started, failed, exited } => {
                let ended = |failed: &FailedWork| (failed.allocation, failed.cause, failed.detail.clone());
                self.report((id, *epoch), started, failed.iter().map(ended).collect(), exited)
            }
            Command::EndNotHeld { id, epoch, allocations } => self.end_not_held(id, *epoch, allocations),
            Command::Election(command) => self.election(command),
            Command::Pool(command) => self.pool_command(command),
            Command::Token(command) => self.token_command(command),
            Command::Batch(command) => self.batch_command(command, &Arc::default()),
            Command::Move(command) => self.move_slot(command),
            Command::WithdrawNotices(allocations) => self.withdraw_notices(allocations),
            Command::RaiseFeatureLevel { level, .. } => self.raise_feature_level(*level),
            Command::WriteJob { id, job_master_id, write } => {
                self.write_job(id, job_master_id.as_ref(), write)
            }
            Command::SetSuspect { id, epoch, is_suspect } => self.set_suspect(id, *epoch, *is_suspect),
            Command::NoteHeld { id, epoch, idle_at } => self.note_held(id, *epoch, *idle_at),
            Command::ReportStuck { id, epoch, slots } => self.report_stuck(id, *epoch, slots),
            Command::ChangeQueues(change) => self.change_queues(change),
            Command::PatchQueue { name, patch, force } => self.patch_queue(name, patch, *force),
            Command::Revoke { allocations, for_job, cause, grace_ms } => {
                self.revoke(allocations, for_job, *cause, *grace_ms)
            }
            Command::CancelRevocations { for_job } => Ok(self.cancel_revocations(for_job)),
        }
    }
}
