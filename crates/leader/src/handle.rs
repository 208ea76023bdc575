//! Cloneable handle to the leader module: submissions, dry runs and heartbeats.
//!
//! It exists on every node. Without an open session it reports the current leader instead. An accepted
//! submission is answered within its deadline, which includes any wait for capacity.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt as _;
use slotkeeper_base::logging;
use slotkeeper_scheduler::{Blocklist, Plan, Registry, explain_requirement};
use slotkeeper_state::{
    AllocationId, Command, JobId, JobMasterId, Outcome, RefusalCount, Rejection, RequestKey, RequirementName,
    State, TaskManagerId,
};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::alarms::{Alarm, Alarms};
use crate::context::{LeaderDeps, LeaderOptions, Shared};
use crate::fault::LeaderFault;
use crate::intent::{AllocationRequest, Intent, Submission, SubmitError, WAIT_MAX_MS};
use crate::internal_queue::InternalQueue;
use crate::liveness::{Heartbeat, HeartbeatAnswer, health, reconcile};
use crate::round::inbox::{Inbox, InboxReceivers};
use crate::round::submission::{PlanQuestion, Queued, RETRY_AFTER_MS, Work, reply_to};
use crate::round::supervisor::Supervisor;
use crate::session::Session;

/// The retry delay after a refusal for a full disk. Another node may lead by then.
const DISK_FULL_RETRY_AFTER_MS: u64 = 2_000;

/// A handle to this node's leader module, which exists on followers too. Clones share the module.
#[derive(Clone)]
pub struct Leader {
    pub(crate) shared: Arc<Shared>,
    pub(crate) inbox: InboxReceivers,
    pub(crate) stop: CancellationToken,
}

/// The task behind a [`Leader`].
#[derive(Debug)]
pub struct LeaderTask {
    task: JoinHandle<()>,
}

impl LeaderTask {
    /// Waits until the round loop has ended and all waiting callers are answered.
    pub async fn ended(self) {
        // A panic of the loop has ended the process through the panic hook.
        let _ = self.task.await;
    }
}

/// Why a heartbeat did not renew the lease.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HeartbeatError {
    /// The sender's registration is not in force, so it must register again.
    #[error(transparent)]
    Refused(#[from] Rejection),
    /// This node cannot answer now, for example because it does not lead.
    #[error(transparent)]
    Unavailable(#[from] SubmitError),
}

impl Leader {
    /// Starts the round loop of this node. It waits until this node leads.
    pub fn start(deps: LeaderDeps, options: LeaderOptions) -> (Self, LeaderTask) {
        let (inbox, senders) = Inbox::new(options.queue_length);
        let internal_queue =
            InternalQueue { lane: senders.internal_queue.clone(), clock: deps.clock.clone() };
        let stop = CancellationToken::new();
        let shared = Arc::new(Shared {
            leadership: deps.log.leadership(),
            session: tokio::sync::watch::channel(None).0,
            alarms: Alarms::default(),
            is_disk_full: AtomicBool::new(false),
            lacks_room_for_keys: AtomicBool::new(false),
            fault: tokio::sync::watch::channel(None).0,
            providers: std::sync::OnceLock::new(),
            local_providers: std::sync::OnceLock::new(),
            deps,
            options,
        });

        let supervisor = Supervisor { shared: shared.clone(), inbox, internal_queue, stop: stop.clone() };
        let task = tokio::spawn(supervisor.run().boxed());
        (Self { shared, inbox: senders, stop }, LeaderTask { task })
    }

    /// Decides, commits and applies `submission`, and returns its outcome.
    ///
    /// # Errors
    /// The [`SubmitError`] says whether the submission may have taken effect.
    pub async fn submit(&self, submission: Submission) -> Result<Outcome, SubmitError> {
        self.hand_in(submission)?.await
    }

    /// [`Self::submit`] in two steps: queues `submission` at once, and returns a future that does not retain
    /// it.
    ///
    /// # Errors
    /// This node does not lead, is stopping, or has a full queue or disk.
    pub fn hand_in(
        &self,
        submission: Submission,
    ) -> Result<impl Future<Output = Result<Outcome, SubmitError>> + use<>, SubmitError> {
        self.hand_in_since(submission.key, submission.intent, None)
    }

    /// Like [`Self::hand_in`]. With `waiting_since`, the request keeps the position of a wait that began at
    /// that revision.
    pub fn hand_in_since(
        &self,
        key: Option<RequestKey>,
        request: Intent,
        waiting_since: Option<slotkeeper_state::Revision>,
    ) -> Result<impl Future<Output = Result<Outcome, SubmitError>> + use<>, SubmitError> {
        self.check_accepts_write(request.is_release())?;

        let wait_ms = match &request {
            Intent::Allocate(request) => request.wait_ms.min(WAIT_MAX_MS),
            Intent::Command(_) => 0,
        };
        let timeout = self.shared.options.submission_deadline + Duration::from_millis(wait_ms);

        let (reply_to, pending) = reply_to();
        let arrived = self.shared.deps.clock.now();
        match self.refuse_if_key_table_full(key.as_ref(), &request) {
            Some(refusal) => reply_to.answer(Ok(refusal)),
            None => self.enqueue(Work::Submit(Queued { key, request, reply_to, arrived, waiting_since }))?,
        }
        Ok(pending.wait(timeout))
    }

    /// Refuses a new key if the applied state has no room for it. All clients get this refusal until keys
    /// expire, so it needs no round.
    fn refuse_if_key_table_full(&self, key: Option<&RequestKey>, request: &Intent) -> Option<Outcome> {
        if !self.shared.lacks_room_for_keys.load(Ordering::Relaxed) || request.is_release() {
            return None;
        }

        let key = key?;
        let session = self.shared.session().ok()?;
        let state = self.shared.deps.replica.read();
        let has_room = state.idempotency().may_take_a_key(session.clock.stamp_for(&state), state.settings());
        if has_room || state.replay(key).is_some() {
            return None;
        }

        Some(Outcome {
            result: Arc::new(Err(Rejection::IdempotencyTableFull)),
            revision: state.revision(),
            replayed: false,
        })
    }

    /// Plans `request` as the scheduler would now, without granting anything.
    ///
    /// # Errors
    /// The planner refuses (unknown job or strategy), or this node cannot answer.
    pub async fn plan(&self, request: AllocationRequest) -> Result<Result<Plan, Rejection>, SubmitError> {
        Ok(self.dry_run(request).await?.map(|(plan, _)| plan))
    }

    /// As [`Leader::plan`], with the shortfall in words.
    ///
    /// # Errors
    /// As [`Leader::plan`].
    pub async fn dry_run(
        &self,
        request: AllocationRequest,
    ) -> Result<Result<(Plan, Option<String>), Rejection>, SubmitError> {
        self.ask(|answer| Work::Plan(PlanQuestion { request, answer })).await
    }

    /// Explains why `job` lacks slots.
    ///
    /// # Errors
    /// The job is unknown, or this node cannot answer.
    pub async fn explain_job(
        &self,
        job: JobId,
    ) -> Result<Result<slotkeeper_scheduler::Explanation, Rejection>, SubmitError> {
        self.ask(|answer| Work::Explain(job, answer)).await
    }

    /// Like [`Self::explain_job`], for a caller that has passed a read barrier or needs none.
    pub async fn explain_job_at_once(&self, job: JobId) -> Option<slotkeeper_scheduler::Explanation> {
        self.ask_at_once(|answer| Work::Explain(job, answer)).await.ok()?.ok()
    }

    /// Whether a batch would fit the empty fleet. `None` if this node cannot tell.
    pub async fn could_fit(&self, job: JobId) -> Option<bool> {
        Some(self.first_that_never_fits(vec![job]).await.ok()?.is_none())
    }

    /// The first of these batches that would not fit the empty fleet, with the cause.
    pub async fn first_that_never_fits(
        &self,
        jobs: Vec<JobId>,
    ) -> Result<Option<(JobId, String)>, SubmitError> {
        self.ask_at_once(|answer| Work::FirstThatNeverFits(jobs, answer)).await
    }

    /// Why a run of the schedule would be refused, or would not fit the empty fleet.
    pub async fn why_run_cannot_start(&self, schedule: JobId) -> Result<Option<String>, SubmitError> {
        self.ask_at_once(|answer| Work::WhyRunCannotStart(schedule, answer)).await
    }

    /// Passes a read barrier, and then queries the round loop.
    async fn ask<T>(
        &self,
        question: impl FnOnce(oneshot::Sender<Result<T, SubmitError>>) -> Work,
    ) -> Result<T, SubmitError> {
        self.read_barrier().await?;
        self.ask_at_once(question).await
    }

    /// Resolves when this node has proved that it leads, and has applied all that was committed.
    pub async fn read_barrier(&self) -> Result<(), SubmitError> {
        self.shared.session()?.barriers.pass().await.map(drop)
    }

    /// The state and the waiting demand, for the autoscaler. `apply` checks its decisions, so it needs no
    /// read barrier.
    ///
    /// # Errors
    /// This node does not lead, or is overloaded.
    pub async fn outlook(&self) -> Result<Box<slotkeeper_scheduler::Outlook>, SubmitError> {
        self.ask_at_once(Work::Outlook).await
    }

    /// A token that is cancelled when the current session ends.
    pub fn session_end(&self) -> Option<CancellationToken> {
        Some(self.shared.session().ok()?.end.clone())
    }

    /// Names the providers of this node, once.
    pub fn set_providers(&self, names: Vec<slotkeeper_state::Name>) {
        self.shared.providers.get_or_init(|| names);
    }

    /// Names the providers whose workers all run on one machine, once.
    pub fn set_local_providers(&self, names: Vec<slotkeeper_state::Name>) {
        self.shared.local_providers.get_or_init(|| names);
    }

    pub fn is_local_provider(&self, name: &slotkeeper_state::Name) -> bool {
        self.shared.local_providers.get().is_some_and(|names| names.contains(name))
    }

    /// The providers of this node.
    pub fn providers(&self) -> &[slotkeeper_state::Name] {
        self.shared.providers.get().map_or(&[], Vec::as_slice)
    }

    pub(crate) async fn ask_at_once<T>(
        &self,
        question: impl FnOnce(oneshot::Sender<Result<T, SubmitError>>) -> Work,
    ) -> Result<T, SubmitError> {
        let (answer, answered) = oneshot::channel();
        self.enqueue(question(answer))?;

        let timeout = self.shared.options.submission_deadline;
        match tokio::time::timeout(timeout, answered).await {
            Ok(Ok(plan)) => plan,
            Ok(Err(_)) => Err(SubmitError::LeadershipLost),
            Err(_) => Err(SubmitError::Overloaded { retry_after_ms: RETRY_AFTER_MS }),
        }
    }

    /// Handles a TaskManager's heartbeat. The leader answers only after a read barrier that began after the
    /// heartbeat arrived.
    ///
    /// # Errors
    /// The sender must register again, or this node cannot answer.
    pub async fn heartbeat(&self, heartbeat: Heartbeat) -> Result<HeartbeatAnswer, HeartbeatError> {
        let metrics = &self.shared.deps.metrics.leases;
        let arrived = self.shared.deps.clock.now();
        // Compare before the barrier, to ignore confirmations that were in flight when the heartbeat arrived.
        let left_out = reconcile::left_out(&self.shared.deps.replica.read(), &heartbeat);

        let answer = self
            .after_read_barrier(async |session: &Session| {
                let answer = session.leases.heartbeat(&heartbeat, arrived).await?;
                let now = self.shared.deps.clock.now();
                self.follow_up(&heartbeat, session.leases.not_held(&heartbeat, left_out, arrived, now));
                Ok(answer)
            })
            .await;

        match &answer {
            Ok(_) => metrics.heartbeats.inc(),
            Err(_) => metrics.heartbeats_refused.inc(),
        };
        answer
    }

    /// Submits the commands that result from a heartbeat. If one is refused, the next heartbeat repeats it.
    fn follow_up(&self, heartbeat: &Heartbeat, not_held: Vec<AllocationId>) {
        let mut commands = health::after_heartbeat(&self.shared.deps.replica.read(), heartbeat);
        if !not_held.is_empty() {
            let id = heartbeat.id.clone();
            let epoch = heartbeat.epoch;
            logging::warn!(task_manager = %id, allocations = not_held.len(), "confirmed work is not held any more");
            commands.push(Command::EndNotHeld { id, epoch, allocations: not_held });
        }

        if !commands.is_empty() {
            InternalQueue { lane: self.inbox.internal_queue.clone(), clock: self.shared.deps.clock.clone() }
                .spawn_all(commands);
        }
    }

    /// What `id` listed in its last heartbeat to this node. Locks the leases, as
    /// [`Leader::last_heartbeat_ago_ms`] does.
    pub fn last_reported(&self, id: &TaskManagerId) -> Vec<AllocationId> {
        let session = self.shared.session().ok();
        session.and_then(|session| session.leases.held().reported.get(id).cloned()).unwrap_or_default()
    }

    /// The ids under which a second agent has tried to register within the last minute.
    pub fn duplicate_ids(&self) -> Vec<TaskManagerId> {
        self.shared.alarms.duplicate_ids(self.shared.deps.clock.now())
    }

    /// Handles a job master's heartbeat, like [`Leader::heartbeat`]. Without `job_master_id`, the leader does
    /// not check that the caller is the current master.
    ///
    /// # Errors
    /// The job has ended or has another master, or this node cannot answer.
    pub async fn job_heartbeat(
        &self,
        job: &JobId,
        job_master_id: Option<&JobMasterId>,
    ) -> Result<(), HeartbeatError> {
        let arrived = self.shared.deps.clock.now();
        self.after_read_barrier(async |session: &Session| {
            session.leases.job_heartbeat(job, job_master_id, arrived).await
        })
        .await
    }

    /// How long ago the last heartbeat of `id` arrived at this node; `None` if none did in this session.
    /// Locks the leases, so the caller must not hold the state lock.
    pub fn last_heartbeat_ago_ms(&self, id: &TaskManagerId) -> Option<u64> {
        let session = self.shared.session().ok()?;
        let silence = session.leases.silent_for(id, self.shared.deps.clock.now())?;
        u64::try_from(silence.as_millis()).ok()
    }

    /// How many requests may wait for capacity.
    pub fn waiting_length(&self) -> usize {
        self.shared.options.waiting_length
    }

    /// The number of client requests in the round loop's queue.
    pub fn queued(&self) -> usize {
        self.inbox.work.max_capacity() - self.inbox.work.capacity()
    }

    /// The alarms that are raised.
    pub fn alarms(&self) -> Vec<Alarm> {
        let is_disk_full = self.is_serving() && self.is_disk_full();
        self.shared.alarms.raised().into_iter().chain(is_disk_full.then_some(Alarm::DiskFull)).collect()
    }

    /// Whether this node serves a leadership session.
    pub fn is_serving(&self) -> bool {
        self.shared.session.borrow().is_some()
    }

    /// Waits briefly for the session of a new leader, whose state may lack committed records until then.
    pub async fn caught_up(&self) -> Result<(), SubmitError> {
        self.check_leads()?;
        tokio::time::timeout(Duration::from_secs(2), self.serving())
            .await
            .map_err(|_| self.shared.not_serving())
    }

    /// Resolves when this node serves a session.
    pub async fn serving(&self) {
        let mut session = self.shared.session.subscribe();
        // The sender lives as long as this handle.
        let _ = session.wait_for(Option::is_some).await;
    }

    /// Why a requirement of `job` lacks slots in `state`, counted over the TaskManagers considered. Only the
    /// leader knows the blocklist of failed starts; on other nodes blocked TaskManagers appear to have room.
    pub fn explain(
        &self,
        state: &State,
        avoidance: &Blocklist,
        (job, line): (&JobId, &RequirementName),
    ) -> Vec<RefusalCount> {
        explain_requirement(state, self.strategies(), avoidance, job, line)
    }

    /// Returns the blocklist of failed starts. Waits for the planner, so the caller must not hold the state
    /// lock.
    pub fn avoidance(&self) -> Blocklist {
        let session = self.shared.session();
        session.map(|session| session.start_failures().avoidance().clone()).unwrap_or_default()
    }

    /// The placement strategies, for explanations.
    pub fn strategies(&self) -> &Registry {
        &self.shared.deps.strategies
    }

    /// Resolves when this node detects a fatal fault.
    pub async fn fault(&self) -> LeaderFault {
        let mut fault = self.shared.fault.subscribe();
        let found = fault.wait_for(Option::is_some).await.map(|found| found.clone());
        found.ok().flatten().expect("the sender lives as long as this handle, and it was waited for")
    }

    /// Records whether this node's disk is full. While it is, the leader refuses clients' writes with
    /// `DiskFull`, except those that only release or end something. Its own commands continue.
    pub fn note_disk_full(&self, is_full: bool) {
        self.shared.is_disk_full.store(is_full, Ordering::Relaxed);
        self.shared.deps.metrics.storage.is_disk_full.set(i64::from(is_full));
    }

    pub fn is_disk_full(&self) -> bool {
        self.shared.is_disk_full.load(Ordering::Relaxed)
    }

    /// Ends the round loop. Waiting callers are answered, and new submissions are refused.
    pub fn stop(&self) {
        self.stop.cancel();
    }

    /// Refuses a write unless this node leads, and has room for it on its disk.
    pub(crate) fn check_accepts_write(&self, is_release: bool) -> Result<(), SubmitError> {
        self.check_leads()?;
        if self.is_disk_full() && !is_release {
            return Err(SubmitError::DiskFull { retry_after_ms: DISK_FULL_RETRY_AFTER_MS });
        }
        Ok(())
    }

    fn check_leads(&self) -> Result<(), SubmitError> {
        if self.stop.is_cancelled() {
            return Err(SubmitError::Stopped);
        }
        // Release the borrow before the next one, which would deadlock behind a waiting writer.
        let leads = self.shared.leadership.borrow().term.is_some();
        if leads { Ok(()) } else { Err(self.shared.not_serving()) }
    }

    pub(crate) fn enqueue(&self, work: Work) -> Result<(), SubmitError> {
        self.inbox.work.try_send(work).map_err(|refused| match refused {
            mpsc::error::TrySendError::Full(_) => {
                self.shared.deps.metrics.rounds.overloaded.inc();
                SubmitError::Overloaded { retry_after_ms: RETRY_AFTER_MS }
            }
            mpsc::error::TrySendError::Closed(_) => SubmitError::Stopped,
        })
    }

    /// Passes a new read barrier and then runs `question`. Fails if the current session ends meanwhile.
    async fn after_read_barrier<T>(
        &self,
        question: impl AsyncFnOnce(&Session) -> Result<T, Rejection>,
    ) -> Result<T, HeartbeatError> {
        let session = self.shared.session()?;
        let answer = async {
            session.barriers.pass().await?;
            Ok(question(&session).await?)
        };

        tokio::select! {
            biased;
            () = session.end.cancelled() => Err(SubmitError::LeadershipLost.into()),
            answer = answer => answer,
        }
    }
}
