//! Batch builder: decides the contents of one round.
//!
//! - Commands come first, in arrival order, so that the slots they free are granted in the same round.
//! - Requests for slots follow, in the order of the scheduler.
//! - A repeated idempotency key gets the stored answer, or joins the request that already waits under it.
//! - No answer is based on state that a failed round could roll back.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use slotkeeper_scheduler::{Advice, PlanAnswer, Scheduler, Ticket, VictimAnswer};
use slotkeeper_state::figures::WaitingRequests;
use slotkeeper_state::{
    Command, CowMap, JobId, LogicalTime, Outcome, Rejection, Reply, RequestKey, Step, TaskManager,
    TaskManagerId,
};

use super::inbox::Inbox;
use super::speculation::{Awaiting, Draft, Measured, RoundLimits, SealedRound, Speculation};
use super::submission::{PlanQuestion, Queued, RETRY_AFTER_MS, ReplyChannel, Work};
use crate::context::Shared;
use crate::intent::{AllocationRequest, Intent, SubmitError, WAIT_MAX_MS};
use crate::liveness;
use crate::scheduling::throttle::Throttle;
use crate::scheduling::wait_queue::{Attached, WaitQueue, Waiting};
use crate::session::{Session, Watchdog};
use slotkeeper_base::background;

/// The number of decisions after which the loop yields to other tasks.
const YIELD_AFTER: usize = 32;
/// With fewer slots in the cluster, planning a reservation takes less time than making a copy for it.
const PLANS_BESIDE_FROM_SLOTS: usize = 256;

/// Decides the rounds of one session.
pub(crate) struct BatchBuilder {
    pub(crate) shared: Arc<Shared>,
    pub(crate) session: Arc<Session>,
    pub(crate) speculation: Speculation,
    pub(crate) scheduler: Scheduler,
    pub(crate) throttle: Throttle,
    pub(crate) waiting: WaitQueue,
    /// The ticket, job and slot count of each new wait that the pass has yet to check against the limits.
    pub(crate) new_waits: Vec<(Ticket, JobId, u32)>,
    /// When the pass next removes the waits whose callers have disconnected.
    pub(crate) prune_at: Instant,
    /// The solver's work on the last question of the strategy `optimal`.
    pub(crate) solving: Option<background::Working<Advice>>,
    /// The search for the victims of the last sweep.
    pub(crate) searching: Option<background::Working<VictimAnswer>>,
    /// The planning of the reservations that are provisional.
    pub(crate) planning: Option<background::Working<PlanAnswer>>,
    steps: usize,
}

impl BatchBuilder {
    pub(crate) fn new(shared: Arc<Shared>, session: Arc<Session>, speculation: Speculation) -> Self {
        let scheduler = Scheduler::new(shared.deps.strategies.clone(), speculation.state())
            .with_solver()
            .with_searches_beside(PLANS_BESIDE_FROM_SLOTS);
        let prune_at = shared.deps.clock.now();
        Self {
            shared,
            session,
            speculation,
            scheduler,
            throttle: Throttle::default(),
            waiting: WaitQueue::default(),
            new_waits: Vec::new(),
            prune_at,
            solving: None,
            searching: None,
            planning: None,
            steps: 0,
        }
    }

    /// Whether a new round would have anything to decide.
    pub(crate) fn has_work(&self, inbox: &Inbox) -> bool {
        inbox.waiting() > 0 || self.scheduler.has_work() || self.until_next_timer() == Some(Duration::ZERO)
    }

    /// The earliest time at which a wait, a blocklist entry or a scheduler timer ends.
    fn next_timer(&self) -> Option<Instant> {
        let timer = self.scheduler.wake_at().map(|at| {
            let stamp = self.session.clock.stamp_for(self.speculation.state());
            // The state's clock may be ahead of the session's timestamp.
            let reached = stamp.max(self.speculation.state().now());
            self.shared.deps.clock.now() + Duration::from_millis(at.0.saturating_sub(reached.0))
        });

        let deadline = self.waiting.next_deadline();
        let prune_at = if deadline.is_some() { Some(self.prune_at) } else { None };
        let timers = [deadline, prune_at, self.session.start_failures().next_date(), timer];
        timers.into_iter().flatten().min()
    }

    /// The time until a round is due even if no submission arrives.
    pub(crate) fn until_next_timer(&self) -> Option<Duration> {
        let due = self.next_timer()?;
        Some(due.saturating_duration_since(self.shared.deps.clock.now()))
    }

    /// Decides one round. `is_busy` says that earlier rounds wait for their results.
    ///
    /// # Errors
    /// The process was paused for the returned duration. The caller must not propose the round.
    pub(crate) async fn decide_round(
        &mut self,
        inbox: &mut Inbox,
        is_busy: bool,
        watchdog: &Watchdog,
    ) -> Result<Draft, Duration> {
        let options = &self.shared.options;
        let limits = RoundLimits { bytes: options.round_bytes_max, commands: options.round_commands_max };
        let mut draft = Draft::new(self.stamp(), limits);

        // A stream of releases could fill every round, so leave room for the scheduler's remaining work.
        let leaves_room = self.scheduler.has_work();
        for _ in 0..limits.commands {
            if leaves_room && draft.is_command_share_used() {
                break;
            }
            let Some(work) = inbox.take() else { break };
            if let Err(deferred) = self.accept(&mut draft, work) {
                inbox.put_back(Work::Submit(*deferred));
                break;
            }
            self.step(watchdog).await?;
        }

        self.note_start_failures(&draft);
        self.place(&mut draft, inbox, is_busy, watchdog).await?;
        self.ask_solver(&draft);
        self.start_searches(&draft);
        self.publish_waiting_requests(self.scheduler.requested_slots_by_job().clone());

        self.shared.lacks_room_for_keys.store(!self.speculation.may_take_a_key(&draft), Ordering::Relaxed);
        Ok(draft)
    }

    /// The time of a round that begins now.
    fn stamp(&self) -> LogicalTime {
        let clock = &self.session.clock;
        let stamp = clock.stamp_for(self.speculation.state());

        let offset_seconds = clock.offset_seconds(stamp, self.speculation.state().dates());
        self.shared.deps.metrics.rounds.clock_offset_seconds.set(offset_seconds);
        stamp
    }

    /// Ends the round. If nothing was decided, returns its waiting callers.
    pub(crate) fn seal(&mut self, draft: Draft) -> Result<SealedRound, Vec<Awaiting>> {
        self.speculation.seal(draft)
    }

    /// Ends every wait for capacity with `error`.
    pub(crate) fn refuse_waiting(&mut self, error: &SubmitError) {
        self.new_waits.clear();
        self.waiting.refuse_all(error);
        self.publish_waiting_requests(CowMap::new());
    }

    /// The figures read the waiting requests from the replica, so that no read waits for the round loop.
    fn publish_waiting_requests(&self, slots: CowMap<JobId, u64>) {
        let requests = WaitingRequests { session: self.session.number, slots };
        self.shared.deps.replica.note_waiting_requests(requests);
    }

    /// Counts one decision. Periodically yields to other tasks, and fails if the process was paused.
    pub(crate) async fn step(&mut self, watchdog: &Watchdog) -> Result<(), Duration> {
        self.steps += 1;
        if self.steps.is_multiple_of(YIELD_AFTER) {
            tokio::task::yield_now().await;
            watchdog.look()?;
        }
        Ok(())
    }

    /// Handles one item of the inbox. Returns a submission as the error if this round has no room for it.
    fn accept(&mut self, draft: &mut Draft, work: Work) -> Result<(), Box<Queued>> {
        match work {
            Work::Plan(PlanQuestion { request, answer }) => {
                let failures = self.session.start_failures();
                let state = self.speculation.state();
                let plan = self.scheduler.dry_run(state, failures.avoidance(), draft.time(state), &request);
                let _ = answer.send(Ok(plan));
                Ok(())
            }
            Work::Outlook(answer) => {
                let failures = self.session.start_failures();
                let state = self.speculation.state();
                let outlook = self.scheduler.outlook(state, failures.avoidance(), draft.time(state));
                let _ = answer.send(Ok(Box::new(outlook)));
                Ok(())
            }
            Work::FirstThatNeverFits(jobs, answer) => {
                let state = self.speculation.state();
                let judge = |job| {
                    self.scheduler.why_never_fits(state, draft.time(state), &job).map(|cause| (job, cause))
                };
                let _ = answer.send(Ok(jobs.into_iter().find_map(judge)));
                Ok(())
            }
            Work::WhyRunCannotStart(name, answer) => {
                let state = self.speculation.state();
                let _ = answer.send(Ok(self.scheduler.why_run_cannot_start(state, draft.time(state), &name)));
                Ok(())
            }
            Work::Explain(job, answer) => {
                let failures = self.session.start_failures();
                let state = self.speculation.state();
                let explanation =
                    self.scheduler.explain(state, failures.avoidance(), draft.time(state), &job);
                let _ = answer.send(Ok(explanation));
                Ok(())
            }
            Work::StartQuestion(jobs, answer) => {
                let failures = self.session.start_failures();
                let state = self.speculation.state();
                let question =
                    self.scheduler.start_question(state, failures.avoidance(), draft.time(state), jobs);
                let _ = answer.send(Ok(question.map(Box::new)));
                Ok(())
            }
            Work::Move(moving) => {
                self.rearrange(draft, *moving);
                Ok(())
            }
            Work::Submit(queued) if queued.reply_to.has_gone() => Ok(()),
            Work::Submit(queued) => self.accept_submission(draft, queued),
        }
    }

    /// Applies a command to the speculative state, and tells the scheduler what it changed.
    pub(crate) fn decide(
        &mut self,
        draft: &mut Draft,
        measured: Measured,
        askers: Vec<ReplyChannel>,
    ) -> Outcome {
        let events_before = draft.events().len();
        let outcome = self.speculation.decide(draft, measured, askers);
        self.scheduler.observe(self.speculation.state(), &draft.events()[events_before..]);
        outcome
    }

    fn accept_submission(&mut self, draft: &mut Draft, queued: Queued) -> Result<(), Box<Queued>> {
        let Queued { key, request, reply_to, arrived, waiting_since } = queued;
        let Some(reply_to) = self.answer_known_key(draft, key.as_ref(), &request, reply_to) else {
            return Ok(());
        };

        let command = match request {
            Intent::Command(command) => command,
            Intent::Allocate(request) => {
                self.enqueue_allocation(draft, key, request, reply_to, arrived, waiting_since);
                return Ok(());
            }
        };
        if !self.is_still_valid(&command) {
            reply_to.answer(Err(SubmitError::LeadershipLost));
            return Ok(());
        }

        let measured = Measured::new(Step::new(key, command));
        if draft.has_room(&measured) {
            self.decide_command(draft, measured, reply_to);
            return Ok(());
        }

        // The round is full, so the submission goes back to the inbox.
        let Step { key, command, .. } = measured.step;
        Err(Box::new(Queued { key, request: Intent::Command(command), reply_to, arrived, waiting_since }))
    }

    /// Serves a key that is answered or already waiting. For any other key, returns the reply channel.
    fn answer_known_key(
        &mut self,
        draft: &mut Draft,
        key: Option<&RequestKey>,
        request: &Intent,
        reply_to: ReplyChannel,
    ) -> Option<ReplyChannel> {
        let Some(key) = key else { return Some(reply_to) };
        if let Some(outcome) = self.speculation.state().replay(key) {
            if let Some(Command::RegisterTaskManager { id, .. }) = request.command() {
                self.note_registration(id, &outcome);
            }
            draft.attach_to_batch(reply_to, outcome);
            return None;
        }

        match self.waiting.attach(key, reply_to) {
            Attached::Joined => None,
            Attached::NotWaiting(reply_to) => Some(reply_to),
            Attached::KeyReused(reply_to) => {
                draft.attach_to_batch(reply_to, self.speculation.refusal(Rejection::IdempotencyKeyReused));
                None
            }
        }
    }

    /// Passes a request for slots to the scheduler. Its caller waits until a scheduling pass decides it.
    fn enqueue_allocation(
        &mut self,
        draft: &Draft,
        key: Option<RequestKey>,
        mut request: AllocationRequest,
        reply_to: ReplyChannel,
        arrived: Instant,
        waiting_since: Option<slotkeeper_state::Revision>,
    ) {
        let options = &self.shared.options;
        // The scheduling pass enforces the limit on waits. This bound covers a pass that is cut short.
        if self.waiting.len() >= options.waiting_length + options.round_commands_max {
            self.shared.deps.metrics.rounds.overloaded.inc();
            return reply_to.answer(Err(SubmitError::Overloaded { retry_after_ms: RETRY_AFTER_MS }));
        }

        let state = self.speculation.state();
        let strategy =
            self.shared.deps.strategies.requested(request.rules.strategy.as_ref(), state.settings());
        if let Err(rejection) = strategy.map(drop).and_then(|()| request.apply_queue_limits(state)) {
            return reply_to.answer(Ok(self.speculation.refusal(rejection)));
        }

        let waits = request.wait_ms > 0;
        let wait = Duration::from_millis(request.wait_ms.min(WAIT_MAX_MS));
        let deadline = if waits { Some(arrived + wait) } else { None };
        let new_wait = if waits { Some((request.job.clone(), request.slots)) } else { None };

        let ticket = self.scheduler.submit_since(state, request, waiting_since, draft.time(state));
        if let Some((job, slots)) = new_wait {
            self.new_waits.push((ticket, job, slots));
        }
        self.waiting.insert(ticket, Waiting { key, askers: vec![reply_to], deadline });
    }

    /// Whether an internal command is still valid. For example, a registration cancels a queued expiry.
    fn is_still_valid(&self, command: &Command) -> bool {
        match command {
            Command::ExpireTaskManager { id, epoch } => self.session.leases.is_expiry_pending(id, *epoch),
            Command::ExpireJob { id, epoch } => self.session.leases.is_job_expiry_pending(id, *epoch),
            Command::RaiseFeatureLevel { confirmed_in, .. } => *confirmed_in == self.session.number,
            _ => true,
        }
    }

    fn decide_command(&mut self, draft: &mut Draft, measured: Measured, reply_to: ReplyChannel) {
        if !reply_to.claim() {
            return;
        }

        let registering_id = registered_id(&measured.step.command);
        let timeout_before = liveness::timeout(self.speculation.state().settings());
        let outcome = self.decide(draft, measured, vec![reply_to]);

        let timeout = liveness::timeout(self.speculation.state().settings());
        if timeout > timeout_before {
            // The failure detector samples the setting, and would miss a raise that is undone between two
            // samples.
            self.session.leases.timeout_raised(timeout, self.shared.deps.clock.now());
        }

        if let Some(id) = registering_id {
            self.note_registration(&id, &outcome);
        }
    }

    /// Renews the lease of a registration that is still current, because even a replayed answer promises a
    /// lease. After a refused registration, checks whether two agents use the same id.
    fn note_registration(&self, id: &TaskManagerId, outcome: &Outcome) {
        if let Err(Rejection::TaskManagerIdInUse(_)) = &*outcome.result {
            self.shared.alarms.note_duplicate_id(id, self.shared.deps.clock.now());
        }

        if let Err(Rejection::TaskManagerIdInUse(_) | Rejection::WorkMayStillRun(_)) = &*outcome.result {
            let now = self.shared.deps.clock.now();
            let previous_try = self.session.leases.held().replaced.insert(id.clone(), now);
            // A heartbeat between two tries shows that the registered agent is alive too.
            let silence = self.session.leases.silent_for(id, now);
            if let Some(tried_at) = previous_try
                && let Some(silence) = silence
                && tried_at + silence < now
            {
                self.shared.alarms.note_duplicate_id(id, now);
            }
        }

        let Ok(Reply::TaskManagerRegistered { epoch, .. }) = &*outcome.result else { return };
        let state = self.speculation.state();
        let is_in_force = |present: &TaskManager| present.epoch == *epoch && !present.is_lost();
        if state.task_managers().get(id).is_some_and(|present| is_in_force(present)) {
            let timeout = liveness::timeout(state.settings());
            self.session.leases.registration_decided(id, *epoch, self.shared.deps.clock.now(), timeout);
        }
    }

    /// Brings the blocklist up to date with the round so far.
    fn note_start_failures(&mut self, draft: &Draft) {
        let may_place_again = {
            let mut failures = self.session.start_failures();
            let now = self.shared.deps.clock.now();
            failures.pass_time(now);
            failures.note(draft.events(), self.speculation.state(), now);
            failures.take_allowed()
        };

        if may_place_again {
            self.scheduler.note_blocklist_change();
        }
    }
}

fn registered_id(command: &Command) -> Option<TaskManagerId> {
    match command {
        Command::RegisterTaskManager { id, .. } => Some(id.clone()),
        _ => None,
    }
}
