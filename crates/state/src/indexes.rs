//! Secondary indexes derived from the state, for O(log n) queries.
//!
//! Every replica maintains them on each change, so a new leader can decide at once. They always equal a
//! rebuild from the rest of the state.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::allocation::EndedAllocation;
use crate::capacity::Capacity;
use crate::collections::cow_map::CowMap;
use crate::collections::cow_set::CowSet;
use crate::history::Counts;
use crate::ids::{AllocationId, JobId, LogicalTime, RequirementName, Revision, TaskManagerId};
use crate::job::{Job, JobPhase, RequirementState};
use crate::state::State;
use crate::task_manager::{Condition, TaskManager};
use crate::{Allocation, Health, QueueName};

/// A requirement with slots missing. Its order is the order in which requirements are served: higher priority
/// first, then the longer wait.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PendingRequirement {
    /// The job's priority.
    pub priority: Reverse<i32>,
    /// Since when slots are missing.
    pub pending_since: LogicalTime,
    /// The revision that goes with it.
    pub pending_in: Revision,
    /// The job.
    pub job: JobId,
    /// The requirement.
    pub requirement: RequirementName,
}

impl PendingRequirement {
    /// The entry of a requirement of a job.
    pub fn of(id: &JobId, job: &Job, line: &RequirementState) -> Self {
        Self {
            priority: Reverse(job.priority),
            pending_since: line.pending_since,
            pending_in: line.pending_in,
            job: id.clone(),
            requirement: line.requirement.name.clone(),
        }
    }
}

/// Counts over the jobs of one leaf queue.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct QueueLoad {
    /// Jobs that hold a slot.
    pub running_jobs: u64,
    /// Jobs whose requirements lack slots.
    pub waiting_jobs: u64,
    /// Slots that requirements lack.
    pub pending_slots: u64,
}

/// Everything that is derived.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Indexes {
    pub(crate) capacity: Capacity,
    pub(crate) pending: BTreeSet<PendingRequirement>,
    pub(crate) unconfirmed: CowMap<AllocationId, ()>,
    pub(crate) drains: BTreeSet<(LogicalTime, TaskManagerId)>,
    pub(crate) lost: BTreeSet<(LogicalTime, TaskManagerId)>,
    pub(crate) finished: BTreeSet<(LogicalTime, JobId)>,
    pub(crate) finished_by_queue: crate::Holdings,
    pub(crate) ended_by_id: CowMap<AllocationId, Arc<EndedAllocation>>,
    pub(crate) deadlines: CowSet<(LogicalTime, AllocationId)>,
    pub(crate) revoked: BTreeSet<(JobId, AllocationId)>,
    pub(crate) flapping: BTreeSet<(LogicalTime, TaskManagerId)>,
    pub(crate) queue_loads: BTreeMap<QueueName, QueueLoad>,
    pub(crate) job_timers: BTreeSet<(LogicalTime, JobId)>,
    /// The bytes of the uploads, by leaf queue.
    pub(crate) input_bytes: crate::Holdings,
    /// The number of jobs in each queue that have a shared upload.
    pub(crate) input_users: CowMap<crate::FilesId, BTreeMap<QueueName, u32>>,
    /// For each job, the batches that have not started and depend on it.
    pub(crate) dependents: CowMap<JobId, CowSet<JobId>>,
    /// For each job, the batches that have not ended and read its results.
    pub(crate) readers: CowMap<JobId, CowSet<JobId>>,
    /// The ended batches in the working state.
    pub(crate) ended_batches: Counts,
    /// Those of them that may move to the history, by their ends.
    pub(crate) packable: CowSet<(LogicalTime, JobId)>,
    /// The jobs for which [`Job::is_ended_run`] holds.
    pub(crate) ended_runs: CowSet<JobId>,
    pub(crate) ended_runs_by_queue: crate::Holdings,
    /// The stuck slots of the TaskManagers that are not lost.
    pub(crate) stuck_slots: u64,
    /// The addresses of masters and replicas that are in use.
    pub(crate) masters: CowSet<(crate::Endpoint, AllocationId)>,
    /// The queues with a lending limit.
    pub(crate) lenders: Vec<QueueName>,
    /// Whether any queue has `limits`.
    pub(crate) has_queue_limits: bool,
    /// The batches that wait for a date, by that date.
    pub(crate) begins: CowSet<(u64, JobId)>,
    /// The batches without a running task whose owners want to hear of a failure.
    pub(crate) watched_batches: CowSet<JobId>,
    /// The jobs for which [`Job::has_had_crash`] holds.
    pub(crate) crashed_jobs: CowSet<JobId>,
    pub(crate) held_by_restore: CowSet<JobId>,
    pub(crate) schedules: crate::schedules::ScheduleIndex,
}

impl Indexes {
    /// The TaskManagers that take new slots, by what they have free.
    pub fn capacity(&self) -> &Capacity {
        &self.capacity
    }

    /// All requirements with slots missing, in the order in which they are to be served.
    pub fn pending(&self) -> &BTreeSet<PendingRequirement> {
        &self.pending
    }

    /// Grants that their TaskManagers have not confirmed, oldest first.
    pub fn unconfirmed(&self) -> &CowMap<AllocationId, ()> {
        &self.unconfirmed
    }

    /// Allocations with a known end, the earliest first.
    pub fn deadlines(&self) -> &CowSet<(LogicalTime, AllocationId)> {
        &self.deadlines
    }

    /// Allocations that have notice, by the job in whose favour it was given.
    pub fn revoked(&self) -> &BTreeSet<(JobId, AllocationId)> {
        &self.revoked
    }

    /// The leaf queues that have running or waiting jobs.
    pub fn queue_loads(&self) -> &BTreeMap<QueueName, QueueLoad> {
        &self.queue_loads
    }

    pub(crate) fn change_load(&mut self, queue: &QueueName, change: impl FnOnce(&mut QueueLoad)) {
        let load = self.queue_loads.entry(queue.clone()).or_default();
        change(load);
        if *load == QueueLoad::default() {
            self.queue_loads.remove(queue);
        }
    }

    pub(crate) fn add_allocation(&mut self, id: AllocationId, allocation: &Allocation) {
        if let Some(master) = allocation.endpoint().cloned() {
            self.masters.insert((master, id));
        }
        if let Some(deadline) = allocation.due_at() {
            self.deadlines.insert((deadline, id));
        }
        if let Some(revocation) = &allocation.revocation {
            self.revoked.insert((revocation.for_job.clone(), id));
        }
    }

    pub(crate) fn remove_allocation(&mut self, id: AllocationId, allocation: &Allocation) {
        if let Some(master) = allocation.endpoint().cloned() {
            self.masters.remove(&(master, id));
        }
        if let Some(deadline) = allocation.due_at() {
            self.deadlines.remove(&(deadline, id));
        }
        if let Some(revocation) = &allocation.revocation {
            self.revoked.remove(&(revocation.for_job.clone(), id));
        }
    }

    /// Derives everything from `state`.
    pub fn rebuilt(state: &State) -> Self {
        Self::rebuilt_yielding(state, &|| ())
    }

    /// Like `rebuilt`, but calls `rest` between small steps so that the caller can yield.
    pub(crate) fn rebuilt_yielding(state: &State, rest: &dyn Fn()) -> Self {
        let mut indexes = Self::default();
        for (id, task_manager) in &state.task_managers {
            indexes.add_task_manager(id, task_manager);
            rest();
        }
        for (id, job) in &state.jobs {
            indexes.add_job(id, job);
            rest();
        }
        indexes.lenders = state.lenders();
        indexes.has_queue_limits = state.has_queue_limits();
        for (name, schedule) in state.schedules() {
            indexes.schedules.add(name, schedule);
            rest();
        }
        for (id, allocation) in &state.allocations {
            indexes.add_allocation(*id, allocation);
            rest();
        }
        let allocations = state.allocations.iter().inspect(|_| rest());
        let pending = allocations.filter(|(_, allocation)| allocation.awaits_confirmation());
        indexes.unconfirmed = pending.map(|(id, _)| (*id, ())).collect();
        indexes.ended_by_id = state.ended.iter().map(|ended| (ended.id, ended.clone())).collect();
        indexes
    }

    /// The earliest time at which `Command::ExpireDue` has work.
    pub(crate) fn due_at(&self, state: &State) -> Option<LogicalTime> {
        let retention_ms = state.settings.tombstone_retention_ms;
        let drain = self.drains.first().map(|(deadline, _)| *deadline);
        let lost = self.lost.first().map(|(since, _)| since.after(retention_ms));
        let finished = self.finished.first().map(|(at, _)| at.after(retention_ms));
        let confirm = self.oldest_unconfirmed(state).map(|(_, due)| due);
        let deadline = self.deadlines.iter().next().map(|(at, _)| *at);
        let flapping = self.flapping.first().map(|(until, _)| *until);
        let job = self.job_timers.first().map(|(at, _)| *at);
        let quarantine = state.quarantines.iter().next().map(|(until, _)| *until);
        let begin = self.begins.iter().next().map(|(date_ms, _)| state.dates().time_of(*date_ms));
        [
            drain,
            lost,
            finished,
            confirm,
            deadline,
            flapping,
            job,
            quarantine,
            begin,
            state.packs_at(),
            state.history().expires_at(),
            state.outbox().expires_at(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// The oldest grant that is not confirmed, and when its time is up, if the settings limit that.
    pub(crate) fn oldest_unconfirmed(&self, state: &State) -> Option<(AllocationId, LogicalTime)> {
        let timeout_ms = state.settings.confirm_timeout_ms?;
        let mut grants = self.unconfirmed.keys().filter_map(|id| Some((id, state.allocations.get(id)?)));
        let (id, allocation) = grants.find(|(_, allocation)| !allocation.is_preparing())?;
        Some((*id, allocation.granted_at.after(timeout_ms)))
    }

    /// Lists a TaskManager that was not listed.
    pub(crate) fn add_task_manager(&mut self, id: &TaskManagerId, task_manager: &TaskManager) {
        self.capacity.insert(id, task_manager);
        self.stuck_slots += task_manager.stuck_slots();
        self.add_dates(id, task_manager);
    }

    /// Undoes [`Self::add_task_manager`] for a TaskManager that has not changed since.
    pub(crate) fn remove_task_manager(&mut self, id: &TaskManagerId, task_manager: &TaskManager) {
        self.capacity.remove(id);
        self.stuck_slots -= task_manager.stuck_slots();
        self.remove_dates(id, task_manager);
    }

    /// Lists a TaskManager that was listed as `before` as it is now.
    pub(crate) fn replace_task_manager(
        &mut self,
        id: &TaskManagerId,
        before: &TaskManager,
        after: &TaskManager,
    ) {
        self.remove_dates(id, before);
        self.capacity.update(id, after);
        self.stuck_slots = self.stuck_slots + after.stuck_slots() - before.stuck_slots();
        self.add_dates(id, after);
    }

    fn add_dates(&mut self, id: &TaskManagerId, task_manager: &TaskManager) {
        if let Health::Flapping { until } = task_manager.status.health
            && task_manager.status.health != Health::UNHEALTHY
        {
            self.flapping.insert((until, id.clone()));
        }
        match task_manager.condition {
            Condition::Draining { deadline: Some(deadline) } if !task_manager.slots.is_empty() => {
                self.drains.insert((deadline, id.clone()));
            }
            // The tombstone waits for unreachable allocations.
            Condition::Lost { since } if task_manager.slots.is_empty() => {
                self.lost.insert((since, id.clone()));
            }
            _ => {}
        }
    }

    fn remove_dates(&mut self, id: &TaskManagerId, task_manager: &TaskManager) {
        if let Health::Flapping { until } = task_manager.status.health {
            self.flapping.remove(&(until, id.clone()));
        }
        match task_manager.condition {
            Condition::Draining { deadline: Some(deadline) } => {
                self.drains.remove(&(deadline, id.clone()));
            }
            Condition::Lost { since } => {
                self.lost.remove(&(since, id.clone()));
            }
            _ => {}
        }
    }

    /// Lists the batch and the uploads of a job.
    pub(crate) fn add_work_of(&mut self, id: &JobId, job: &Job) {
        self.update_ended_run(id, job);
        if let Some(batch) = job.ended_batch() {
            self.ended_batches.add(&Counts::one_in(&job.queue, Some(batch.phase())));
            self.packable.extend(job.packable_since().map(|at| (at, id.clone())));
        }
        self.job_timers.extend(job.due_at().map(|at| (at, id.clone())));
        for (files, upload) in &job.uploads {
            if !upload.is_shared() || self.count_input_user(*files, &job.queue, true) == 1 {
                self.input_bytes.add(&job.queue, upload.bytes);
            }
        }
        for followed in job.batch.iter().flat_map(|batch| batch.followed_jobs()) {
            link(&mut self.dependents, followed, id);
        }
        if let Some(batch) = &job.batch {
            batch.needed_inputs().for_each(|source| link(&mut self.readers, &source, id));
            self.begins.extend(batch.awaited_begin_ms().map(|date_ms| (date_ms, id.clone())));
            if batch.is_watched() {
                self.watched_batches.insert(id.clone());
            }
            if batch.is_held_by_restore() {
                self.held_by_restore.insert(id.clone());
            }
        }
    }

    /// Lists a job as an ended run if it is one now, and otherwise takes it off that list.
    pub(crate) fn update_ended_run(&mut self, id: &JobId, job: &Job) {
        if !job.is_ended_run() {
            self.remove_ended_run(id, job);
        } else if self.ended_runs.insert(id.clone()) {
            self.ended_runs_by_queue.add(&job.queue, 1);
        }
    }

    fn remove_ended_run(&mut self, id: &JobId, job: &Job) {
        if job.has_run && self.ended_runs.remove(id) {
            self.ended_runs_by_queue.subtract(&job.queue, 1);
        }
    }

    pub(crate) fn remove_work_of(&mut self, id: &JobId, job: &Job) {
        self.remove_ended_run(id, job);
        if let Some(batch) = job.ended_batch() {
            self.ended_batches.subtract(&Counts::one_in(&job.queue, Some(batch.phase())));
        }
        if let Some(at) = job.packable_since() {
            self.packable.remove(&(at, id.clone()));
        }
        if let Some(at) = job.due_at() {
            self.job_timers.remove(&(at, id.clone()));
        }
        for (files, upload) in &job.uploads {
            if !upload.is_shared() || self.count_input_user(*files, &job.queue, false) == 0 {
                self.input_bytes.subtract(&job.queue, upload.bytes);
            }
        }
        for followed in job.batch.iter().flat_map(|batch| batch.followed_jobs()) {
            unlink(&mut self.dependents, followed, id);
        }
        if let Some(batch) = &job.batch {
            batch.needed_inputs().for_each(|source| unlink(&mut self.readers, &source, id));
            if let Some(date_ms) = batch.awaited_begin_ms() {
                self.begins.remove(&(date_ms, id.clone()));
            }
            if batch.is_watched() {
                self.watched_batches.remove(id);
            }
            if batch.is_held_by_restore() {
                self.held_by_restore.remove(id);
            }
        }
    }

    /// Counts a job in or out, and returns how many of its queue then have these files.
    fn count_input_user(&mut self, files: crate::FilesId, queue: &QueueName, is_added: bool) -> u32 {
        let mut queues = self.input_users.remove(&files).unwrap_or_default();
        let before = queues.remove(queue).unwrap_or(0);
        let users = if is_added { before + 1 } else { before.saturating_sub(1) };
        queues.extend((users > 0).then(|| (queue.clone(), users)));
        if !queues.is_empty() {
            self.input_users.insert(files, queues);
        }
        users
    }

    pub(crate) fn note_crashes(&mut self, id: &JobId, has_had_crash: bool) {
        if has_had_crash {
            self.crashed_jobs.insert(id.clone());
        } else {
            self.crashed_jobs.remove(id);
        }
    }

    /// Lists a job as it is.
    pub(crate) fn add_job(&mut self, id: &JobId, job: &Job) {
        self.note_crashes(id, job.has_had_crash());
        self.add_work_of(id, job);
        self.change_load(&job.queue, |load| {
            load.running_jobs += u64::from(job.usage.slots > 0);
            load.waiting_jobs += u64::from(job.pending() > 0);
            load.pending_slots += job.pending();
        });
        if let JobPhase::Finished { at, .. } = job.phase
            && self.finished.insert((at, id.clone()))
        {
            self.finished_by_queue.add(&job.queue, 1);
        }
        let pending = job.requirements.values().filter(|line| line.pending() > 0);
        self.pending.extend(pending.map(|line| PendingRequirement::of(id, job, line)));
    }

    /// Undoes [`Self::add_job`] for a job that has not changed since.
    pub(crate) fn remove_job(&mut self, id: &JobId, job: &Job) {
        self.note_crashes(id, false);
        self.remove_work_of(id, job);
        self.change_load(&job.queue, |load| {
            load.running_jobs -= u64::from(job.usage.slots > 0);
            load.waiting_jobs -= u64::from(job.pending() > 0);
            load.pending_slots -= job.pending();
        });
        if let JobPhase::Finished { at, .. } = job.phase
            && self.finished.remove(&(at, id.clone()))
        {
            self.finished_by_queue.subtract(&job.queue, 1);
        }
        for line in job.requirements.values().filter(|line| line.pending() > 0) {
            self.pending.remove(&PendingRequirement::of(id, job, line));
        }
    }
}

fn link(index: &mut CowMap<JobId, CowSet<JobId>>, earlier: &JobId, later: &JobId) {
    let mut jobs = index.remove(earlier).unwrap_or_default();
    jobs.insert(later.clone());
    index.insert(earlier.clone(), jobs);
}

fn unlink(index: &mut CowMap<JobId, CowSet<JobId>>, earlier: &JobId, later: &JobId) {
    let mut jobs = index.remove(earlier).unwrap_or_default();
    jobs.remove(later);
    if !jobs.is_empty() {
        index.insert(earlier.clone(), jobs);
    }
}
