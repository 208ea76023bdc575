//! Speculative state: the leader's copy, which runs ahead of the applied state, and the round being built on
//! it.
//!
//! - A decision is applied to the copy at once, so later requests and rounds see it.
//! - The sealed round has the same effect on every replica as it had on the copy.
//! - An empty round leaves the copy unchanged.
//! - Each change exists twice in memory, in the copy and in the replica, so the copy is refreshed
//!   periodically.
//!
//! Publishing the copy would save the second `apply`. But a clone for each round is too expensive at a
//! million slots, and one locked state would expose uncommitted writes.

use std::sync::Arc;

use bytes::Bytes;
use slotkeeper_state::{
    Applied, ChainHash, Command, Event, FeatureLevel, LogicalTime, Outcome, Record, Rejection, Revision,
    Round, RoundInProgress, SessionNumber, State, Step,
};

use super::submission::ReplyChannel;
use crate::liveness::Touched;
use slotkeeper_raft::RECORD_BYTES_MAX;
use slotkeeper_raft::replica;

/// The leader's copy of the state, with all decided commands applied, committed or not.
#[derive(Debug)]
pub(crate) struct Speculation {
    state: State,
    session: SessionNumber,
    /// The number of commands and events since the copy was taken.
    changes: u64,
}

/// Where an answer comes from.
#[derive(Debug)]
pub(crate) enum Source {
    /// The outcome of the command at this index of the round.
    Command(usize),
    /// A replayed answer, or a refusal by the leader. It waits for the round, because it may depend on
    /// uncommitted state.
    Known(Outcome),
}

/// A caller that waits for a round, and the source of its answer.
#[derive(Debug)]
pub(crate) struct Awaiting {
    pub(crate) source: Source,
    pub(crate) reply_to: ReplyChannel,
}

/// Bounds of a round.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RoundLimits {
    pub(crate) bytes: usize,
    pub(crate) commands: usize,
}

/// An upper bound on the size of a record without its commands.
const RECORD_HEAD_BYTES: usize = 1 << 10;

/// A round that is being decided.
#[derive(Debug)]
pub(crate) struct Draft {
    at: LogicalTime,
    limits: RoundLimits,
    /// `None` until the round has begun on the speculative state.
    progress: Option<RoundInProgress>,
    commands: Vec<Step>,
    bytes: usize,
    awaiting: Vec<Awaiting>,
}

/// A command and how many bytes it adds to a round.
#[derive(Debug)]
pub(crate) struct Measured {
    pub(crate) step: Step,
    bytes: usize,
    /// The feature level that the command needs.
    level: FeatureLevel,
}

impl Measured {
    pub(crate) fn new(step: Step) -> Self {
        let (bytes, level) = replica::measure_step(&step);
        Self { step, bytes, level }
    }
}

/// A round that is encoded and ready to propose.
#[derive(Debug)]
pub(crate) struct SealedRound {
    pub(crate) payload: Bytes,
    pub(crate) commands: usize,
    pub(crate) decided: Decided,
}

/// The expected result of applying a round, and its waiting callers.
#[derive(Debug)]
pub(crate) struct Decided {
    pub(crate) revision: Revision,
    pub(crate) chain: ChainHash,
    pub(crate) touched: Touched,
    pub(crate) awaiting: Vec<Awaiting>,
}

impl Draft {
    /// An empty round with the stamp `at`.
    pub(crate) fn new(at: LogicalTime, limits: RoundLimits) -> Self {
        Self { at, limits, progress: None, commands: Vec::new(), bytes: 0, awaiting: Vec::new() }
    }

    /// Whether `measured` fits into this round. A command above half the usual round size may be added last,
    /// because a nearly empty round may never come.
    pub(crate) fn has_room(&self, measured: &Measured) -> bool {
        if self.commands.is_empty() {
            return true;
        }

        let is_within_limit = self.bytes + measured.bytes <= self.limits.bytes;
        let may_go_last = measured.bytes > self.limits.bytes / 2 && self.bytes <= self.limits.bytes;
        self.takes_a_command()
            && (is_within_limit || (may_go_last && self.fits_with(std::slice::from_ref(measured))))
    }

    /// Whether the round stays within the log's maximum record size if `measured` is added.
    pub(crate) fn fits_with(&self, measured: &[Measured]) -> bool {
        let bytes: usize = measured.iter().map(|command| command.bytes).sum();
        self.bytes + bytes + RECORD_HEAD_BYTES <= RECORD_BYTES_MAX
    }

    /// Whether the round is below its limit on the number of commands.
    pub(crate) fn takes_a_command(&self) -> bool {
        self.commands.len() < self.limits.commands
    }

    /// Whether all of `measured` go into this round within its usual size.
    pub(crate) fn has_room_for_all(&self, measured: &[Measured]) -> bool {
        let bytes: usize = measured.iter().map(|command| command.bytes).sum();
        self.commands.len() + measured.len() <= self.limits.commands
            && self.bytes + bytes <= self.limits.bytes
    }

    /// The time of this round on the clock of `state`.
    pub(crate) fn time(&self, state: &State) -> LogicalTime {
        self.at.max(state.now())
    }

    /// Whether commands from the inbox have used their share of this round. The rest is for the scheduler's
    /// grants, such as those for declarations.
    pub(crate) fn is_command_share_used(&self) -> bool {
        self.commands.len() >= self.limits.commands.div_ceil(2) || self.bytes >= self.limits.bytes / 4
    }

    /// Makes the caller wait for this round, with an answer that is already known.
    pub(crate) fn attach_to_batch(&mut self, reply_to: ReplyChannel, outcome: Outcome) {
        if !reply_to.claim() {
            return;
        }
        self.awaiting.push(Awaiting { source: Source::Known(outcome), reply_to });
    }

    pub(crate) fn has_callers(&self) -> bool {
        !self.awaiting.is_empty()
    }

    /// The events of this round so far.
    pub(crate) fn events(&self) -> &[Event] {
        self.progress.as_ref().map_or(&[], RoundInProgress::events)
    }
}

impl Speculation {
    /// A copy for rounds of `session`.
    pub(crate) fn new(state: State, session: SessionNumber) -> Self {
        Self { state, session, changes: 0 }
    }

    /// Whether the copy has changed so much that it shares little memory with the applied state. A refresh is
    /// linear in the state's size, so a large state waits for changes worth a sixteenth of its entries. That
    /// keeps the cost per command constant and the duplicated memory small.
    pub(crate) fn is_stale(&self, changes_max: u64) -> bool {
        let entries = self.state.allocations().len() + self.state.idempotency().len();
        self.changes >= changes_max.max(u64::try_from(entries).unwrap_or(u64::MAX) / 16)
    }

    /// Swaps the copy with `applied`, a successor of the applied state, and returns whether it did. If the
    /// two differ, another leader's round was applied, and the next proposal will show that the session is
    /// over. The state left in `applied` is slow to drop.
    pub(crate) fn renew(&mut self, applied: &mut State) -> bool {
        let is_swapped = applied.take_place_of(&mut self.state);
        if is_swapped {
            self.changes = 0;
        }
        is_swapped
    }

    /// The speculative state.
    pub(crate) fn state(&self) -> &State {
        &self.state
    }

    /// Applies the command to the copy and adds it to the round. `callers` wait for its outcome. If the
    /// idempotency table is full, a release runs without its key, and any other command is refused. `apply`
    /// would do the same, but refusing here keeps an unbounded number of refusals out of the log.
    pub(crate) fn decide(
        &mut self,
        draft: &mut Draft,
        mut measured: Measured,
        callers: Vec<ReplyChannel>,
    ) -> Outcome {
        // A member that supports only the current level could not read the record.
        let needed = measured.level;
        let current = self.state.feature_level();
        let is_raise = matches!(measured.step.command, Command::RaiseFeatureLevel { .. });
        if needed > current && !is_raise {
            // A later leader may have raised the level and done this very command. So the refusal waits
            // for a round, even an empty one, which a deposed leader cannot commit.
            if !callers.is_empty() {
                draft.progress.get_or_insert_with(|| self.state.begin_round(self.session, draft.at));
            }
            return self.refuse(draft, callers, Rejection::UpgradeNotFinalized { needed, current });
        }

        if measured.step.key.is_some() && !self.may_take_a_key(draft) {
            if !measured.step.command.is_release() {
                return self.refuse(draft, callers, Rejection::IdempotencyTableFull);
            }
            measured.step.key = None;
        }

        let progress = draft.progress.get_or_insert_with(|| self.state.begin_round(self.session, draft.at));
        // Check the tenant's share of keys only now, because `begin_round` evicts expired keys.
        if let Some(tenant) = measured.step.key.as_ref().and_then(|key| self.state.tenant_without_room(key)) {
            if !measured.step.command.is_release() {
                return self.refuse(draft, callers, Rejection::KeyShareUsed(tenant));
            }
            measured.step.key = None;
        }

        let events_before = progress.events().len();
        let outcome = self.state.apply_step(progress, &measured.step);
        let events = progress.events().len() - events_before;
        self.changes += 1 + u64::try_from(events).expect("a length in memory fits 64 bits");

        let position = draft.commands.len();
        draft.commands.push(measured.step);
        draft.bytes += measured.bytes;
        let awaiting =
            callers.into_iter().map(|reply_to| Awaiting { source: Source::Command(position), reply_to });
        draft.awaiting.extend(awaiting);
        outcome
    }

    /// Whether the idempotency table may have room for a new key in this round.
    pub(crate) fn may_take_a_key(&self, draft: &Draft) -> bool {
        self.state.idempotency().may_take_a_key(draft.at.max(self.state.now()), self.state.settings())
    }

    /// A refusal that changes nothing and is not stored under the idempotency key.
    pub(crate) fn refusal(&self, rejection: Rejection) -> Outcome {
        Outcome { result: Arc::new(Err(rejection)), revision: self.state.revision(), replayed: false }
    }

    fn refuse(&self, draft: &mut Draft, callers: Vec<ReplyChannel>, rejection: Rejection) -> Outcome {
        let outcome = self.refusal(rejection);
        let awaiting = |reply_to| Awaiting { source: Source::Known(outcome.clone()), reply_to };
        draft.awaiting.extend(callers.into_iter().map(awaiting));
        outcome
    }

    /// Ends the round.
    ///
    /// # Errors
    /// Nothing was decided. The error holds the round's waiting callers.
    pub(crate) fn seal(&mut self, draft: Draft) -> Result<SealedRound, Vec<Awaiting>> {
        let Some(progress) = draft.progress else {
            return Err(draft.awaiting);
        };

        let after = self.state.revision();
        let Applied { revision, chain, events, .. } = self.state.end_round(progress);

        let commands = draft.commands.len();
        let round = Round { session: self.session, at: draft.at, steps: draft.commands };
        let payload = replica::seal_at(self.state.feature_level(), &Record::RoundAfter(after, round));
        let decided = Decided { revision, chain, touched: Touched::by(&events), awaiting: draft.awaiting };
        Ok(SealedRound { payload, commands, decided })
    }
}

#[cfg(test)]
mod tests {
    use slotkeeper_state::{
        AllocationId, ClusterId, Command, IdempotencyKey, JobId, Record, RequestKey, SessionStart,
    };
    use uuid::Uuid;

    use super::*;
    use slotkeeper_raft::replica::Replica;

    const LIMITS: RoundLimits = RoundLimits { bytes: 1 << 20, commands: 100 };

    fn key_of(job: &str) -> RequestKey {
        RequestKey { key: IdempotencyKey::new(job).unwrap(), fingerprint: [0; 16] }
    }

    fn round(speculation: &mut Speculation, job: &str) -> SealedRound {
        let mut draft = Draft::new(LogicalTime(1), LIMITS);
        let id = JobId::new(job).unwrap();
        let keyed = Step::new(Some(key_of(job)), Command::DeleteJob { id });
        let measured = Measured::new(keyed);
        speculation.decide(&mut draft, measured, Vec::new());
        speculation.seal(draft).unwrap()
    }

    #[test]
    fn a_large_command_waits_for_no_empty_round_and_is_the_last_of_one() {
        let release = |count| {
            let (job, id) = (JobId::new("job").unwrap(), AllocationId(Uuid::nil()));
            let command = Command::Release { job, allocations: vec![id; count] };
            Measured::new(Step::new(None, command))
        };
        let mut speculation = Speculation::new(Replica::new().read().clone(), SessionNumber(0));
        let mut draft = Draft::new(LogicalTime(1), RoundLimits { bytes: 1_000, commands: 100 });
        speculation.decide(&mut draft, release(40), Vec::new());
        assert!(!draft.has_room(&release(25)), "it fits into the next one");
        assert!(draft.has_room(&release(500)));
        speculation.decide(&mut draft, release(500), Vec::new());
        assert!(!draft.has_room(&release(1)) && !draft.has_room(&release(500)));
    }

    #[test]
    fn a_copy_is_taken_anew_when_the_applied_state_is_where_it_is() {
        let replica = Replica::new();
        let start = SessionStart { cluster: ClusterId(Uuid::nil()), node_id: 1, at: LogicalTime(1) };
        replica.apply(&replica::seal(&Record::Begin(start))).unwrap();
        let mut speculation = Speculation::new(replica.read().clone(), SessionNumber(1));
        let first = round(&mut speculation, "a");
        assert!(speculation.is_stale(1) && !speculation.is_stale(2));
        assert!(!speculation.renew(&mut replica.read().successor()), "the applied state is behind");
        assert!(speculation.is_stale(1));
        assert!(speculation.state().replay(&key_of("a")).is_some());

        replica.apply(&first.payload).unwrap();
        assert!(speculation.renew(&mut replica.read().successor()));
        assert!(!speculation.is_stale(1));
        assert!(speculation.state().replay(&key_of("a")).is_some(), "the new copy knows the keys of the old");
        assert_eq!(speculation.state().violations(), []);
        let second = round(&mut speculation, "b");
        assert_eq!(replica.apply(&second.payload).unwrap().chain, second.decided.chain);
    }

    #[test]
    fn a_command_above_the_feature_level_stays_out_of_the_log() {
        let mut state = State::new();
        let cluster = ClusterId(uuid::Uuid::from_u128(1 << 64));
        state.apply(&Record::Begin(SessionStart { cluster, node_id: 1, at: LogicalTime(1) }));
        let mut speculation = Speculation::new(state, SessionNumber(1));
        let new_draft = || Draft::new(LogicalTime(2), RoundLimits { bytes: 1 << 10, commands: 8 });
        let measured = |command| Measured::new(Step::new(None, command));
        let of_level_2 = || Measured { level: FeatureLevel::TWO, ..measured(Command::ExpireDue) };

        let mut draft = new_draft();
        let refused =
            Rejection::UpgradeNotFinalized { needed: FeatureLevel::TWO, current: FeatureLevel::ONE };
        assert_eq!(*speculation.decide(&mut draft, of_level_2(), Vec::new()).result, Err(refused));
        assert!(speculation.seal(draft).is_err(), "nothing is proposed");

        // A caller gets the refusal only after a round, which proves that this node still leads.
        let mut draft = new_draft();
        let (caller, _pending) = super::super::submission::reply_to();
        speculation.decide(&mut draft, of_level_2(), vec![caller]);
        assert_eq!(speculation.seal(draft).unwrap().commands, 0);

        let mut draft = new_draft();
        let raise = Command::RaiseFeatureLevel { level: FeatureLevel::TWO, confirmed_in: SessionNumber(1) };
        assert!(speculation.decide(&mut draft, measured(raise), Vec::new()).result.is_ok());
        assert!(speculation.decide(&mut draft, of_level_2(), Vec::new()).result.is_ok());
    }
}
