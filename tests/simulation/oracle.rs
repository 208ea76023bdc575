//! Test oracle: applies every committed record to a reference state and checks the responses against it.
//!
//! Every invariant is checked after every record. Numbers in its messages refer to
//! `docs/design/invariants.md`; checks that need a global view are described in words.

use std::collections::{BTreeMap, BTreeSet};

use slotkeeper_raft::replica::Replica;
use slotkeeper_state::{
    AllocationId, Applied, BatchControl, BatchPhase, ChainHash, Command, Condition, EndReason, Event,
    FencingToken, Grant, IdempotencyKey, JobId, LogicalTime, Outcome, Rejection, Reply, Revision, Round,
    State, StateHash, TaskManagerId,
};

use crate::losses::Loss;
use crate::schedules::ScheduleRules;
use crate::sharing_rules::Rules;
use crate::start_rules::StartRules;
use crate::tally::{self, Effect};
use crate::trace;

/// What became of a TaskManager.
pub enum Fate {
    Lost(Box<Loss>),
    /// Its lease began anew.
    Registered(TaskManagerId),
    /// Another process with its id was refused, until the present registration has expired.
    Replaced(TaskManagerId),
    /// The cluster has ended an allocation of which no second copy may run.
    Replaceable(TaskManagerId, AllocationId),
}

pub struct Oracle {
    state: State,
    chains: Vec<ChainHash>,
    /// The first answer to every key.
    answers: BTreeMap<IdempotencyKey, Outcome>,
    tokens: BTreeMap<(TaskManagerId, u32), FencingToken>,
    /// The newest revision that any client or agent has seen.
    told: Revision,
    /// TaskManager events since the last `take_fates`, in order.
    fates: Vec<Fate>,
    /// The state's clock after the first record.
    began_at: Option<LogicalTime>,
    /// The tasks outside gangs whose exit with status 0 is in the log, and was not after a cancellation.
    succeeded: BTreeSet<(JobId, u32)>,
    /// The allocations whose task a user has cancelled.
    cancelled: BTreeSet<AllocationId>,
    pub rules: Rules,
    starts: StartRules,
    pub schedules: ScheduleRules,
    pub records: u64,
}

impl Oracle {
    pub fn new() -> Self {
        let state = State::new();
        let chains = vec![state.chain()];
        Self {
            state,
            chains,
            answers: BTreeMap::new(),
            tokens: BTreeMap::new(),
            told: Revision(0),
            fates: Vec::new(),
            began_at: None,
            succeeded: BTreeSet::new(),
            cancelled: BTreeSet::new(),
            rules: Rules::default(),
            starts: StartRules::default(),
            schedules: ScheduleRules::default(),
            records: 0,
        }
    }

    pub fn state(&self) -> &State {
        &self.state
    }

    pub fn told(&self) -> Revision {
        self.told
    }

    /// Applies and checks the next committed record.
    pub fn committed(&mut self, payload: &[u8]) {
        let record = slotkeeper_raft::replica::format::open(payload).expect("a committed record can be read");
        let previous = self.state.clone();
        let applied = self.state.apply(&record);
        self.records += 1;
        self.began_at.get_or_insert(self.state.now());
        self.chains.push(applied.chain);
        assert_eq!(self.state.violations(), [], "after {record:?}");
        assert_eq!(self.state.violations_since(&previous), [], "after {record:?}");
        let steps = record.round().into_iter().flat_map(|round| &round.steps);
        for (step, outcome) in steps.zip(&applied.outcomes) {
            self.answered(step.key.as_ref().map(|key| &key.key), outcome);
            self.check_details(&step.command, outcome);
            self.check_digest(&step.command, outcome, &previous);
            self.schedules.check(&step.command, outcome, &self.state);
            self.note_cancellation(&step.command, outcome, &previous);
            if let Command::RegisterTaskManager { id, .. } = &step.command
                && let Err(Rejection::TaskManagerIdInUse(_) | Rejection::WorkMayStillRun(_)) =
                    &*outcome.result
            {
                self.fates.push(Fate::Replaced(id.clone()));
            }
        }
        let operations = record.round().into_iter().flat_map(|round| &round.steps).map(|step| &step.command);
        self.starts.follow(operations.zip(&applied.outcomes), &applied.events, &self.state);
        (0..std::mem::take(&mut self.starts.late_starts)).for_each(|_| tally::saw(Effect::LateStart));
        (self.state.dates() != previous.dates()).then(|| tally::saw(Effect::CorrectedDate));
        (self.state.history().jobs.len() > previous.history().jobs.len())
            .then(|| tally::saw(Effect::PackedJob));
        self.check_sharing(&previous, record.round(), &applied);
        for event in &applied.events {
            self.happened(event, &previous);
        }
        trace::note(&format!(
            "commit {} {} outcomes {} events {:02x?}",
            applied.revision,
            applied.outcomes.len(),
            applied.events.len(),
            &applied.chain.0[..4]
        ));
    }

    /// A job has the owner and the name that it was created with. Clients never change them.
    fn check_details(&self, operation: &Command, outcome: &Outcome) {
        let Command::PutJob { id, details, .. } = operation else { return };
        if matches!(*outcome.result, Ok(Reply::JobPut { created: true, .. })) && !outcome.replayed {
            let found = self.state.jobs().get(id).unwrap();
            assert_eq!(
                (&found.owner, &found.name),
                (&details.owner, &details.name.clone().flatten()),
                "{id}"
            );
            found.name.is_some().then(|| tally::saw(Effect::NamedJob));
        }
    }

    /// A job keeps the first digest of its image.
    fn check_digest(&self, operation: &Command, outcome: &Outcome, before: &State) {
        let Command::PinImage { allocation, .. } = operation else { return };
        let held = self.state.allocations().get(allocation).filter(|_| outcome.result.is_ok());
        let Some(job) = held.map(|held| &held.job) else { return };
        let [earlier, now] = [before, &self.state]
            .map(|state| state.jobs().get(job).map(|job| job.images.clone()).unwrap_or_default());
        assert!(now.len() == 1 && (earlier.is_empty() || earlier == now), "{job}: {earlier:?}, {now:?}");
        tally::saw(Effect::PinnedImage);
    }

    fn check_sharing(&mut self, before: &State, round: Option<&Round>, applied: &Applied) {
        let is_decision = |event: &Event| {
            matches!(
                event,
                Event::AllocationGranted { .. }
                    | Event::AllocationRevoking { .. }
                    | Event::AllocationEnded { .. }
            )
        };
        match round.filter(|_| applied.events.iter().any(is_decision)) {
            Some(round) => self.rules.check(before, round),
            // A replay would only cost time.
            None => {
                let steps = round.into_iter().flat_map(|round| &round.steps);
                self.rules.follow(before, steps.zip(&applied.outcomes), &applied.events, &self.state)
            }
        }
        std::mem::take(&mut self.rules.seen).into_keys().for_each(|case| tally::saw(Effect::Sharing(case)));
    }

    /// The state's clock is no faster than real time, which begins at zero.
    pub fn check_time(&self, now_ms: u64) {
        let gone_ms = self.began_at.map_or(0, |began_at| self.state.now().0 - began_at.0);
        assert!(gone_ms <= now_ms, "the state's clock went on by {gone_ms} ms in {now_ms} ms");
    }

    fn answered(&mut self, key: Option<&IdempotencyKey>, outcome: &Outcome) {
        let Some(key) = key else { return };
        if let Err(Rejection::StaleSession | Rejection::StaleDecision(_)) = &*outcome.result {
            return;
        }
        if self.is_superseded(key, outcome) {
            return;
        }
        match self.answers.get(key) {
            None => {
                assert!(!outcome.replayed, "the first answer to {key:?} is a replay");
                self.answers.insert(key.clone(), outcome.clone());
            }
            Some(first) => assert_eq!(first.result, outcome.result, "a second effect of {key:?}"),
        }
    }

    /// Whether `outcome` refuses `key` as superseded. The log must then hold the later key that it names.
    fn is_superseded(&self, key: &IdempotencyKey, outcome: &Outcome) -> bool {
        let Err(Rejection::IdempotencyKeySuperseded(last)) = *outcome.result else { return false };
        let (name, number) = key.as_str().rsplit_once(':').unwrap();
        let later = IdempotencyKey::new(&format!("{name}:{last}")).unwrap();
        assert!(name.starts_with("slotkeeper-seq:"), "the plain key {key:?} is superseded");
        let is_passed = number.parse::<u64>().unwrap() < last && self.answers.contains_key(&later);
        assert!(is_passed, "{key:?} is superseded without a later write");
        tally::saw(Effect::SupersededKey);
        true
    }

    /// Follows the allocations that have `keep_for` without `replace`.
    fn follow_sole_copies(&mut self, event: &Event, before: &State) {
        match event {
            Event::AllocationEnded { id, task_manager, reason, .. } => {
                let Some(ended) = before.allocations().get(id) else { return };
                let terms = ended.work.as_ref().and_then(|work| work.on_disconnect);
                let is_the_jobs_decision = matches!(
                    reason,
                    EndReason::Released
                        | EndReason::JobFinished
                        | EndReason::RequirementLowered
                        | EndReason::Exited { .. }
                );
                if terms.is_some_and(|terms| terms.keep_for_ms > 0 && !terms.replace) && !is_the_jobs_decision
                {
                    self.fates.push(Fate::Replaceable(task_manager.clone(), *id));
                    match ended.lingering.as_deref() {
                        Some(lingering) if lingering.unreachable_until.is_some() => {
                            tally::saw(Effect::UnreachableWorkEnded)
                        }
                        Some(_) => tally::saw(Effect::AwaitedStop),
                        None => {}
                    }
                }
            }
            Event::TaskManagerRegistered { id, .. } => {
                let was_held = |grant: &Grant| before.allocations().contains_key(&grant.id);
                self.state.assigned(id).iter().any(was_held).then(|| tally::saw(Effect::AdoptedWork));
            }
            _ => {}
        }
    }

    fn note_cancellation(&mut self, operation: &Command, outcome: &Outcome, before: &State) {
        let Command::ControlBatch { job, control: BatchControl::CancelTask(index) } = operation else {
            return;
        };
        if outcome.result.is_err() || outcome.replayed {
            return;
        }
        let named = Some((job.clone(), *index));
        for state in [before, &self.state] {
            self.cancelled.extend(state.allocations().keys().filter(|id| task_of(state, id) == named));
        }
    }

    /// Whether a user or the end of its batch has cancelled a task. A retry then runs it again.
    fn is_cancelled(&self, id: &AllocationId, (job, index): &(JobId, u32), before: &State) -> bool {
        let has_ended_without_it = |state: &State| {
            state.jobs().get(job).and_then(|job| job.batch.as_ref()).is_some_and(|batch| {
                matches!(batch.phase(), BatchPhase::Failed | BatchPhase::Cancelled)
                    && batch.phase_of(*index) == BatchPhase::Cancelled
            })
        };
        self.cancelled.contains(id) || has_ended_without_it(before) || has_ended_without_it(&self.state)
    }

    /// C6: a task whose success is in the log gets no further allocation.
    fn follow_tasks(&mut self, event: &Event, before: &State) {
        // Invariant I32 says that such an attempt is no success.
        let lacks_results = |id: &AllocationId, job: &JobId| {
            let mut records = self.state.attempts_of(job).into_iter().flat_map(|own| own.records.values());
            crate::market::requires_results(before, id)
                && !records.any(|record| record.allocation == *id && record.results_stored)
        };
        match event {
            Event::AllocationEnded { id, job, reason: EndReason::Exited { exit, .. }, .. }
                if exit.code == Some(0) && !lacks_results(id, job) =>
            {
                let task = task_of(before, id).filter(|task| !self.is_cancelled(id, task, before));
                self.succeeded.extend(task);
                tally::saw(Effect::TaskSucceeded);
            }
            Event::AllocationEnded { reason: EndReason::GangStopped(_), .. } => {
                tally::saw(Effect::GangStopped)
            }
            Event::AllocationGranted { id, .. } => {
                assert_eq!(
                    task_of(&self.state, id).filter(|task| self.succeeded.contains(task)),
                    None,
                    "C6: it runs again"
                );
            }
            _ => {}
        }
    }

    fn happened(&mut self, event: &Event, before: &State) {
        self.follow_sole_copies(event, before);
        self.follow_tasks(event, before);
        match event {
            Event::SessionBegan { .. } if before.cluster().is_some() => tally::saw(Effect::LeaderChange),
            Event::AllocationGranted { id, task_manager, slot_index, fencing_token, .. } => {
                tally_shared_devices(before, &self.state, *id);
                let slot = (task_manager.clone(), *slot_index);
                let before = self.tokens.insert(slot, *fencing_token);
                assert!(
                    before.is_none_or(|before| before < *fencing_token),
                    "the fencing token of {task_manager}/{slot_index} fell from {before:?} to {fencing_token}"
                );
            }
            // Every TaskManager here names all that it holds, in each heartbeat.
            Event::AllocationEnded { id, task_manager, reason: EndReason::NotHeld, .. } => {
                panic!("{task_manager} holds {id:?}, which was ended as not held");
            }
            Event::TaskManagerChanged { id, condition: Condition::Lost { .. } } => {
                self.fates.push(Fate::Lost(Box::new(Loss::of(id, before))));
            }
            Event::TaskManagerRegistered { id, .. } => {
                let offered = |state: &State| state.task_managers().get(id).map(|known| known.offer.clone());
                let offered_before = offered(before);
                if offered_before.is_some() && offered_before != offered(&self.state) {
                    tally::saw(Effect::OtherOffer);
                }
                self.fates.push(Fate::Registered(id.clone()));
            }
            Event::TaskManagerChanged { condition, .. } if *condition != Condition::Active => {
                tally::saw(Effect::ClosedTaskManager);
            }
            Event::AllocationEnded { reason: EndReason::StartFailed(_), .. } => {
                tally::saw(Effect::FailedStart);
            }

            Event::AllocationEnded { reason: EndReason::MaxDuration, .. } => tally::saw(Effect::MaxDuration),
            Event::QueuePut { name } => {
                let is_limited = self.state.queues()[name].maximum.slots.is_some();
                if is_limited && before.queues().get(name).is_some_and(|queue| queue.used.slots > 0) {
                    tally::saw(Effect::LimitedQueue);
                }
            }
            _ => {}
        }
    }

    /// What became of TaskManagers since the last call.
    pub fn take_fates(&mut self) -> Vec<Fate> {
        std::mem::take(&mut self.fates)
    }

    /// Checks the `outcome` that a client received for `key` against the log.
    pub fn acknowledged(&mut self, key: &IdempotencyKey, outcome: &Outcome) {
        if self.is_superseded(key, outcome) {
            return;
        }
        let Some(first) = self.answers.get(key) else {
            assert!(outcome.result.is_err(), "{key:?} was granted and is not in the log: {outcome:?}");
            return;
        };
        assert_eq!(first.result, outcome.result, "the answer to {key:?} is not the one in the log");
        assert_eq!(first.revision, outcome.revision, "the answer to {key:?} is of another revision");
        self.told = self.told.max(outcome.revision);
    }

    /// Checks that a read is not older than `told_before`, the newest revision seen when the read was sent.
    pub fn read(&mut self, who: &str, revision: Revision, told_before: Revision) {
        assert!(
            revision >= told_before,
            "{who} read revision {revision} although {told_before} was known before it asked"
        );
        self.told = self.told.max(revision);
    }

    /// Checks that the replica's chain hash matches the reference at its revision.
    pub fn check_replica(&self, place: usize, replica: &Replica) {
        let (revision, chain) = {
            let state = replica.read();
            (state.revision(), state.chain())
        };
        let known = usize::try_from(revision.0).ok().and_then(|place| self.chains.get(place));
        assert_eq!(known, Some(&chain), "server {place} has another history at revision {revision}");
    }

    /// Checks that the replica's final state equals the reference.
    pub fn check_final(&self, who: &str, replica: &Replica) {
        let expected: (Revision, StateHash) = (self.state.revision(), self.state.hash());
        assert_eq!(replica.state_hash(), expected, "{who} has another state at the end");
        assert_eq!(replica.read().violations(), [], "{who}");
    }
}

fn tally_shared_devices(before: &State, after: &State, id: slotkeeper_state::AllocationId) {
    let Some(granted) = after.allocations().get(&id) else { return };
    let Some(known) = before.task_managers().get(&granted.task_manager) else { return };
    let shared =
        granted.devices().iter().filter(|share| (1..1000).contains(&known.status.device_room.free_at(share)));
    shared.for_each(|_| tally::saw(Effect::SharedDevice));
}

/// The job and the index of an allocation's task, unless that is in a gang.
fn task_of(state: &State, id: &AllocationId) -> Option<(JobId, u32)> {
    let slot = state.allocations().get(id)?;
    Some((slot.job.clone(), slot.task.as_ref().filter(|task| task.master.is_none())?.index))
}
