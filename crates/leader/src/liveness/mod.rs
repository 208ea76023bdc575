//! Lease tracker: keeps one session's leases in step with the applied state, and answers heartbeats.
//!
//! - Every TaskManager that is not lost has a lease, as has every running job that asked for one.
//! - A heartbeat is answered from the applied state, and only after a read barrier.
//! - A heartbeat is not answered while the expiry of its sender is in flight.
//! - Lock order: leases, then state. Both are held for microseconds.
//!
//! `leases` is the lease table, `failure_detector` expires silent holders, `reconcile` compares reported with
//! assigned slots, and `timers` fires the deadlines of the replicated state.

pub(crate) mod failure_detector;
pub(crate) mod health;
pub(crate) mod leases;
pub(crate) mod reconcile;
pub(crate) mod timers;

use std::collections::{BTreeSet, HashMap};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use slotkeeper_base::sync::locked;
use slotkeeper_state::{
    AllocationId, Epoch, Event, Generation, Grant, Job, JobId, JobMasterId, Rejection, Revision, Settings,
    State, TaskManager, TaskManagerId,
};
use tokio::sync::Notify;

use self::leases::{Leases, Renewal};
use self::reconcile::Reconciler;
use slotkeeper_raft::replica::Replica;

/// A TaskManager's heartbeat.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Heartbeat {
    /// The TaskManager.
    pub id: TaskManagerId,
    /// The epoch of the registration.
    pub epoch: Epoch,
    /// The last version of its allocations that it has seen.
    pub generation: Generation,
    /// The allocations that it holds, if it lists them.
    pub held: Option<BTreeSet<AllocationId>>,
}

/// The leader's answer to a heartbeat.
#[derive(Debug, Clone, PartialEq)]
pub struct HeartbeatAnswer {
    /// The version of its allocations.
    pub generation: Generation,
    /// How long the TaskManager may run work without another answer, counted from when it sent the heartbeat.
    pub deadline_ms: u64,
    /// The assigned allocations, if the generation has changed or the TaskManager holds more than it should.
    pub allocations: Option<Vec<Grant>>,
    /// The revision of the answer.
    pub revision: Revision,
}

/// The lease holders that one round changed.
#[derive(Debug, Default)]
pub(crate) struct Touched {
    task_managers: BTreeSet<TaskManagerId>,
    jobs: BTreeSet<JobId>,
}

impl Touched {
    /// Collects the holders that `events` name.
    pub(crate) fn by(events: &[Event]) -> Self {
        let mut touched = Self::default();
        for event in events {
            match event {
                Event::TaskManagerRegistered { id, .. }
                | Event::TaskManagerChanged { id, .. }
                | Event::TaskManagerRemoved { id } => {
                    touched.task_managers.insert(id.clone());
                }
                Event::JobPut { id } | Event::JobFinished { id, .. } | Event::JobForgotten { id } => {
                    touched.jobs.insert(id.clone());
                }
                _ => {}
            }
        }
        touched
    }

    fn is_empty(&self) -> bool {
        self.task_managers.is_empty() && self.jobs.is_empty()
    }
}

/// The leases, behind one lock.
#[derive(Debug)]
pub(crate) struct LeaseTables {
    pub(crate) task_managers: Leases<TaskManagerId>,
    pub(crate) jobs: Leases<JobId>,
    /// The allocations that each TaskManager listed in its last heartbeat, if any.
    pub(crate) reported: HashMap<TaskManagerId, Vec<AllocationId>>,
    /// TaskManagers whose new process waits for the old lease, each with the time of its last try.
    pub(crate) replaced: HashMap<TaskManagerId, Instant>,
    /// The heartbeat timeout at the failure detector's last check.
    timeout: Duration,
}

impl LeaseTables {
    pub(crate) fn new(timeout: Duration) -> Self {
        Self {
            task_managers: Leases::spanning_epochs(),
            jobs: Leases::new(),
            reported: HashMap::new(),
            replaced: HashMap::new(),
            timeout,
        }
    }

    /// Records the timeout in force before `now`. A registration's answer names the timeout at the time of
    /// the answer, which after a raise may be longer than the tracked lease.
    pub(crate) fn note_timeout(&mut self, timeout: Duration, now: Instant) {
        if timeout > self.timeout {
            self.task_managers.suspend_expiries(now + timeout);
        }
        self.timeout = timeout;
    }
}

/// The leases of one session.
#[derive(Debug)]
pub(crate) struct LeaseTracker {
    replica: Replica,
    held: Mutex<LeaseTables>,
    reconciler: Mutex<Reconciler>,
    /// Wakes the heartbeats that wait for the result of an expiry.
    expiry_resolved: Notify,
}

/// How long a silent TaskManager keeps its slots.
pub(crate) fn timeout(settings: &Settings) -> Duration {
    Duration::from_millis(settings.heartbeat_timeout_ms)
}

fn lease_of(job: &Job) -> Option<Duration> {
    if job.is_registered() { job.lease_ms.map(Duration::from_millis) } else { None }
}

impl LeaseTracker {
    /// Starts a full lease plus grace from `now` for every holder in `state`. Honours a longer timeout that
    /// an earlier leader promised.
    pub(crate) fn begin(replica: Replica, state: &State, now: Instant) -> Self {
        let grace = Duration::from_millis(state.settings().lease_grace_ms);
        let promised = Duration::from_millis(state.promised_timeout_ms());

        let mut held = LeaseTables::new(timeout(state.settings()));
        let living = state.task_managers().iter().filter(|(_, known)| !known.is_lost());
        held.task_managers.start_all(living.map(|(id, known)| (id, known.epoch, now + promised + grace)));

        let jobs = state.jobs().iter();
        held.jobs.start_all(jobs.filter_map(|(id, job)| Some((id, job.epoch, now + lease_of(job)? + grace))));

        Self { replica, held: Mutex::new(held), reconciler: Mutex::default(), expiry_resolved: Notify::new() }
    }

    pub(crate) fn held(&self) -> MutexGuard<'_, LeaseTables> {
        locked(&self.held)
    }

    fn reconciler(&self) -> MutexGuard<'_, Reconciler> {
        locked(&self.reconciler)
    }

    /// Records the allocations that a heartbeat omitted, and returns those that count as lost. See
    /// `Reconciler::note`.
    pub(crate) fn not_held(
        &self,
        heartbeat: &Heartbeat,
        left_out: BTreeSet<AllocationId>,
        arrived: Instant,
        now: Instant,
    ) -> Vec<AllocationId> {
        self.reconciler().note(heartbeat, left_out, arrived, now)
    }

    /// Starts and ends the leases of the holders that an applied round changed.
    pub(crate) fn follow(&self, touched: &Touched, now: Instant) {
        if touched.is_empty() {
            return;
        }

        let mut held = self.held();
        let state = self.replica.read();
        for id in &touched.task_managers {
            self.reconciler().forget(id);
            match state.task_managers().get(id).filter(|task_manager| !task_manager.is_lost()) {
                Some(task_manager) => {
                    held.task_managers.start(id, task_manager.epoch, now + timeout(state.settings()))
                }
                None => {
                    held.task_managers.end(id);
                    held.reported.remove(id);
                }
            }
        }

        for id in &touched.jobs {
            match state.jobs().get(id).and_then(|job| Some((job.epoch, lease_of(job)?))) {
                Some((epoch, lease)) => held.jobs.start(id, epoch, now + lease),
                None => held.jobs.end(id),
            }
        }

        drop(state);
        drop(held);
        self.expiry_resolved.notify_waiters();
    }

    /// Renews the lease of every job, as if each had just sent a heartbeat.
    pub(crate) fn renew_jobs(&self, now: Instant) {
        let mut held = self.held();
        let state = self.replica.read();
        for (id, job) in state.jobs() {
            if let Some(lease) = lease_of(job) {
                held.jobs.renew(id, job.epoch, now, lease);
            }
        }
    }

    /// Renews the lease for a registration that is about to enter the log. Cancels a queued expiry of the
    /// same epoch.
    pub(crate) fn registration_decided(
        &self,
        id: &TaskManagerId,
        epoch: Epoch,
        now: Instant,
        timeout: Duration,
    ) {
        self.held().task_managers.revive(id, epoch, now, timeout);
        self.expiry_resolved.notify_waiters();
    }

    /// Suspends expiries before a longer timeout enters the log, because the answer to an earlier
    /// registration may promise that timeout.
    pub(crate) fn timeout_raised(&self, timeout: Duration, now: Instant) {
        self.held().task_managers.suspend_expiries(now + timeout);
    }

    /// Whether the expiry of `id` in `epoch` is still wanted. The round loop asks just before it logs the
    /// expiry.
    pub(crate) fn is_expiry_pending(&self, id: &TaskManagerId, epoch: Epoch) -> bool {
        self.held().task_managers.get(id).is_some_and(|lease| lease.epoch == epoch && lease.is_expiring)
    }

    /// As [`LeaseTracker::is_expiry_pending`], for a job.
    pub(crate) fn is_job_expiry_pending(&self, id: &JobId, epoch: Epoch) -> bool {
        self.held().jobs.get(id).is_some_and(|lease| lease.epoch == epoch && lease.is_expiring)
    }

    /// The expiry of a TaskManager did not take effect.
    pub(crate) fn cancel_task_manager_expiry(&self, id: &TaskManagerId, epoch: Epoch) {
        self.held().task_managers.cancel_expiry(id, epoch);
        self.expiry_resolved.notify_waiters();
    }

    /// The expiry of a job did not take effect.
    pub(crate) fn cancel_job_expiry(&self, id: &JobId, epoch: Epoch) {
        self.held().jobs.cancel_expiry(id, epoch);
        self.expiry_resolved.notify_waiters();
    }

    /// How long ago the last heartbeat of `id` arrived; `None` if none did in this session.
    pub(crate) fn silent_for(&self, id: &TaskManagerId, now: Instant) -> Option<Duration> {
        let last_seen = self.held().task_managers.get(id)?.last_seen?;
        Some(now.saturating_duration_since(last_seen))
    }

    /// Answers a heartbeat. The caller must have passed a read barrier since `arrived`. Waits while an expiry
    /// of the sender is in flight.
    pub(crate) async fn heartbeat(
        &self,
        heartbeat: &Heartbeat,
        arrived: Instant,
    ) -> Result<HeartbeatAnswer, Rejection> {
        loop {
            // Subscribe before the check, so that no notification is missed.
            let resolved = self.expiry_resolved.notified();
            tokio::pin!(resolved);
            resolved.as_mut().enable();

            if let Some(answer) = self.try_heartbeat(heartbeat, arrived)? {
                return Ok(answer);
            }
            resolved.await;
        }
    }

    /// Returns `None` while an expiry of the sender is in flight.
    fn try_heartbeat(
        &self,
        heartbeat: &Heartbeat,
        arrived: Instant,
    ) -> Result<Option<HeartbeatAnswer>, Rejection> {
        let mut held = self.held();
        let state = self.replica.read();
        let task_manager = current_registration(&state, heartbeat)?;
        let timeout = timeout(state.settings());

        match heartbeat.held.as_ref().filter(|listed| !listed.is_empty()) {
            Some(listed) => held.reported.insert(heartbeat.id.clone(), listed.iter().copied().collect()),
            None => held.reported.remove(&heartbeat.id),
        };

        if held.task_managers.renew(&heartbeat.id, heartbeat.epoch, arrived, timeout) == Renewal::Expiring {
            return Ok(None);
        }

        let needs_assignments =
            task_manager.generation != heartbeat.generation || reconcile::holds_too_much(&state, heartbeat);
        Ok(Some(HeartbeatAnswer {
            generation: task_manager.generation,
            deadline_ms: state.settings().heartbeat_timeout_ms,
            allocations: if needs_assignments { Some(state.assigned(&heartbeat.id)) } else { None },
            revision: state.revision(),
        }))
    }

    /// Answers a job master's heartbeat, like [`LeaseTracker::heartbeat`].
    pub(crate) async fn job_heartbeat(
        &self,
        id: &JobId,
        master: Option<&JobMasterId>,
        arrived: Instant,
    ) -> Result<(), Rejection> {
        loop {
            let resolved = self.expiry_resolved.notified();
            tokio::pin!(resolved);
            resolved.as_mut().enable();

            if self.try_job_heartbeat(id, master, arrived)? {
                return Ok(());
            }
            resolved.await;
        }
    }

    /// Returns false while an expiry of the job is in flight.
    fn try_job_heartbeat(
        &self,
        id: &JobId,
        master: Option<&JobMasterId>,
        arrived: Instant,
    ) -> Result<bool, Rejection> {
        let mut held = self.held();
        let state = self.replica.read();
        let unknown = || Rejection::UnknownJob(id.clone());
        let job = state.jobs().get(id).filter(|job| job.is_registered()).ok_or_else(unknown)?;
        if master.is_some() && job.job_master_id.as_ref() != master {
            return Err(Rejection::StaleJobMaster(id.clone()));
        }

        let Some(lease) = lease_of(job) else {
            return Ok(true);
        };
        Ok(held.jobs.renew(id, job.epoch, arrived, lease) == Renewal::Renewed)
    }
}

fn current_registration<'a>(state: &'a State, heartbeat: &Heartbeat) -> Result<&'a TaskManager, Rejection> {
    let unknown = || Rejection::UnknownTaskManager(heartbeat.id.clone());
    let task_manager = state.task_managers().get(&heartbeat.id).ok_or_else(unknown)?;
    if task_manager.epoch != heartbeat.epoch {
        return Err(Rejection::StaleEpoch { given: heartbeat.epoch, current: task_manager.epoch });
    }
    if task_manager.is_lost() { Err(unknown()) } else { Ok(task_manager) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_registration_overtakes_a_verdict_that_has_not_entered_the_log() {
        let (replica, now) = (Replica::new(), Instant::now());
        let tracker = LeaseTracker::begin(replica.clone(), &replica.read(), now);
        let (id, epoch) = (TaskManagerId::new("tm").unwrap(), Epoch(1));
        tracker.held().task_managers.start(&id, epoch, now);
        assert!(!tracker.is_expiry_pending(&id, epoch), "no verdict exists yet");
        assert_eq!(tracker.held().task_managers.begin_next_expiry(now), Some((id.clone(), epoch)));
        assert!(tracker.is_expiry_pending(&id, epoch));
        tracker.registration_decided(&id, epoch, now, Duration::from_secs(5));
        assert!(!tracker.is_expiry_pending(&id, epoch));
        assert!(!tracker.held().task_managers.is_any_due(now + Duration::from_millis(4_999)));
        assert!(tracker.held().task_managers.is_any_due(now + Duration::from_secs(5)));
    }

    #[test]
    fn a_verdict_on_a_job_ends_with_its_session() {
        let (replica, now) = (Replica::new(), Instant::now());
        let session = || LeaseTracker::begin(replica.clone(), &replica.read(), now);
        let (id, epoch, tracker) = (JobId::new("job").unwrap(), Epoch(1), session());
        tracker.held().jobs.start(&id, epoch, now);
        assert!(!tracker.is_job_expiry_pending(&id, epoch), "no verdict exists yet");
        tracker.held().jobs.begin_next_expiry(now);
        assert!(tracker.is_job_expiry_pending(&id, epoch));
        let next = session();
        next.held().jobs.start(&id, epoch, now);
        assert!(!next.is_job_expiry_pending(&id, epoch));
    }

    #[test]
    fn a_verdict_on_an_older_registration_does_not_stand() {
        let (replica, now) = (Replica::new(), Instant::now());
        let tracker = LeaseTracker::begin(replica.clone(), &replica.read(), now);
        let id = TaskManagerId::new("tm").unwrap();
        tracker.held().task_managers.start(&id, Epoch(1), now);
        tracker.held().task_managers.begin_next_expiry(now);
        tracker.registration_decided(&id, Epoch(2), now, Duration::from_secs(5));
        assert!(!tracker.is_expiry_pending(&id, Epoch(1)));
        assert!(!tracker.is_expiry_pending(&id, Epoch(2)));
    }
}
