//! The progress of a batch: tasks that each run until they have succeeded once.
//!
//! Tasks start in the order of their indexes. A task that has started, and is neither open nor in a failed or
//! cancelled range, has succeeded. So waiting and succeeded tasks take no memory. A gang starts, fails and
//! succeeds as one unit, under the index 0.

pub(crate) mod array;
pub(crate) mod controls;
pub(crate) mod overrides;
pub(crate) mod results;
pub(crate) mod stage;

use std::collections::VecDeque;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use self::controls::Controls;
use super::attempt::{AttemptCause, StopNotice, TaskHistory, Verdict};
use super::batch_faults::BatchFaults;
use super::job::Requirement;
use super::task::InputFile;
use super::work::Launch;
use crate::codec::level_4;
use crate::collections::cow_map::CowMap;
use crate::collections::cow_set::CowSet;
use crate::entities::framework::allocation::EndReason;
use crate::entities::ids::{AllocationId, FencingToken, JobId, LogicalTime, TaskManagerId};
use crate::limits;

/// While so many tasks wait for a retry, no new task starts.
const DELAYED_MAX: usize = 1_000;
/// The retries that are looked at for one slot.
const RETRIES_EXAMINED_MAX: usize = 64;

/// What a job submits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchSpec {
    /// The slots of the tasks. `desired` is the most that run at a time; a gang also has it as its `min`.
    pub requirement: Requirement,
    /// The number of tasks.
    pub tasks: u32,
    /// How often a failed task runs again.
    pub retries: u32,
}

/// A command for the batch or the input files of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchCommand {
    /// The job.
    pub job: JobId,
    /// What to do.
    pub action: BatchAction,
}

/// See [`BatchCommand`]. Append only.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BatchAction {
    /// Starts the batch. An equal one changes nothing.
    Submit(Arc<BatchSpec>, #[serde(with = "crate::codec::moved_in_8")] Arc<controls::BatchOptions>),
    /// Stops all tasks, and keeps the job.
    Cancel,
    /// Stores input files, or keeps equal ones for longer.
    Upload(Arc<[InputFile]>),
}

/// How far a batch or one of its tasks has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum BatchPhase {
    /// It holds no slot.
    Waiting,
    /// It holds a slot.
    Running,
    /// Every process has exited with status 0.
    Succeeded,
    /// A task has used up its retries.
    Failed,
    /// A user has ended it.
    Cancelled,
}

/// How an attempt has ended. A gang's attempt has the greatest result of its members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AttemptResult {
    Succeeded,
    Failed,
    NotStarted,
    /// Above `Failed`, because the other members of a gang crash when one is taken away.
    Interrupted,
}

impl AttemptResult {
    /// `None` for a member that was only stopped with its gang.
    pub(crate) fn from_reason(reason: &EndReason) -> Option<Self> {
        Some(match reason {
            EndReason::GangStopped(_) => return None,
            EndReason::Exited { exit, .. } if exit.code == Some(0) => Self::Succeeded,
            EndReason::Exited { .. } | EndReason::MaxDuration => Self::Failed,
            EndReason::StartFailed(_) => Self::NotStarted,
            _ => Self::Interrupted,
        })
    }
}

/// A task, or a gang, that has started and has no final result.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenTask {
    pub attempts: u32,
    pub failures: u32,
    failed_starts: u32,
    /// The result of the present attempt so far, and its cause.
    result: Option<(AttemptResult, Arc<str>)>,
    has_stopped_member: bool,
    #[serde(with = "level_4")]
    history: TaskHistory,
    /// Whether its running attempt is its last.
    #[serde(with = "level_4")]
    is_cancelled: bool,
}

/// Consecutive tasks that have failed for the same cause, or were cancelled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FailedRange {
    pub(crate) first: u32,
    pub(crate) cause: Arc<str>,
    #[serde(with = "level_4")]
    pub(crate) is_cancelled: bool,
}

/// The end of a task's allocation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedAttempt {
    pub index: u32,
    pub attempt: u32,
    pub allocation: AllocationId,
    pub task_manager: TaskManagerId,
    pub reason: EndReason,
    pub at: LogicalTime,
    #[serde(with = "level_4")]
    pub verdict: Option<Verdict>,
}

impl EndedAttempt {
    /// `None` for a member that was only stopped with its gang.
    pub fn result(&self) -> Option<AttemptResult> {
        match &self.verdict {
            Some(verdict) if verdict.is_excused => Some(AttemptResult::Interrupted),
            Some(verdict) if verdict.cause == AttemptCause::ResultMissing => Some(AttemptResult::Failed),
            _ => AttemptResult::from_reason(&self.reason),
        }
    }

    /// The name of the cause, if the reason has only the nearest.
    pub fn exact_cause(&self) -> Option<&'static str> {
        let cause = self.verdict.as_ref()?.cause;
        (cause != AttemptCause::from_reason(&self.reason)).then(|| cause.code())
    }
}

/// The batch of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchJob {
    /// What was submitted.
    pub spec: Arc<BatchSpec>,
    /// The tasks that have succeeded.
    pub succeeded: u32,
    /// The tasks that have used up their retries.
    pub failed: u32,
    pub submitted_at: LogicalTime,
    pub ended_at: Option<LogicalTime>,
    /// When the job of an ended batch is deleted.
    pub expires_at: Option<LogicalTime>,
    /// No task from this index on has started.
    pub next: u32,
    pub open: CowMap<u32, OpenTask>,
    pub running: CowMap<u32, AllocationId>,
    /// The open tasks in their backoff, and those after it.
    pub delayed: CowSet<(LogicalTime, u32)>,
    pub ready: CowSet<u32>,
    /// Whether the members of the gang's present attempt are being stopped.
    pub is_stopping: bool,
    /// Whether any task has ended for another reason than a failed start.
    pub(crate) has_run: bool,
    /// By their last index.
    pub(crate) failed_ranges: CowMap<u32, FailedRange>,
    /// The latest, oldest first.
    pub failed_attempts: VecDeque<Arc<EndedAttempt>>,
    /// The TaskManagers that may have its output, each with its newest grant.
    pub task_managers: CowMap<TaskManagerId, FencingToken>,
    #[serde(with = "level_4")]
    pub faults: BatchFaults,
    /// The notice of any member of the gang's present attempt.
    #[serde(with = "level_4")]
    pub(crate) gang_notice: Option<StopNotice>,
    #[serde(with = "level_4")]
    pub controls: Controls,
}

pub(crate) fn count(length: usize) -> u32 {
    u32::try_from(length).unwrap_or(u32::MAX)
}

impl BatchJob {
    pub(crate) fn new(spec: Arc<BatchSpec>, controls: Controls, now: LogicalTime) -> Self {
        Self {
            spec,
            succeeded: 0,
            failed: 0,
            submitted_at: now,
            ended_at: None,
            expires_at: None,
            next: 0,
            open: CowMap::new(),
            running: CowMap::new(),
            delayed: CowSet::default(),
            ready: CowSet::default(),
            is_stopping: false,
            has_run: false,
            failed_ranges: CowMap::new(),
            failed_attempts: VecDeque::new(),
            task_managers: CowMap::new(),
            faults: BatchFaults::default(),
            gang_notice: None,
            controls,
        }
    }

    /// The process of each task, as it was submitted.
    pub fn launch(&self) -> Option<&Launch> {
        self.spec.requirement.work.as_ref()?.launch.as_ref()
    }

    /// The jobs whose results its tasks may still fetch.
    pub fn needed_inputs(&self) -> impl Iterator<Item = JobId> {
        let launch = self.launch().filter(|_| self.ended_at.is_none());
        launch.into_iter().flat_map(Launch::input_sources).map(|source| source.job)
    }

    /// Whether its tasks start and stop together.
    pub fn is_gang(&self) -> bool {
        self.spec.requirement.min > 0
    }

    /// The key of a task in `open`.
    pub fn unit_of(&self, index: u32) -> u32 {
        if self.is_gang() { 0 } else { index }
    }

    /// The tasks that share one entry of `open`.
    pub fn unit_size(&self) -> u32 {
        self.spec.requirement.min.max(1)
    }

    pub fn unfinished(&self) -> u32 {
        self.spec.tasks - self.succeeded - self.failed - self.controls.cancelled
    }

    /// How far the whole batch has come.
    pub fn phase(&self) -> BatchPhase {
        match self.ended_at {
            None if self.running.is_empty() => BatchPhase::Waiting,
            None => BatchPhase::Running,
            Some(_) if self.unfinished() > 0 && !self.has_too_many_failures() => BatchPhase::Cancelled,
            Some(_) if self.failed > 0 => BatchPhase::Failed,
            Some(_) if self.controls.cancelled > 0 => BatchPhase::Cancelled,
            Some(_) => BatchPhase::Succeeded,
        }
    }

    /// How far one task has come.
    pub fn phase_of(&self, index: u32) -> BatchPhase {
        if let Some((_, range)) = self.range_of(index) {
            if range.is_cancelled { BatchPhase::Cancelled } else { BatchPhase::Failed }
        } else if index < self.next && !self.open.contains_key(&self.unit_of(index)) {
            BatchPhase::Succeeded
        } else if self.ended_at.is_some() {
            BatchPhase::Cancelled
        } else if self.running.contains_key(&index) {
            BatchPhase::Running
        } else {
            BatchPhase::Waiting
        }
    }

    /// Whether it is a gang with an attempt under way. A member without a slot has then ended.
    pub fn is_gang_running(&self) -> bool {
        self.is_gang() && self.ended_at.is_none() && !self.running.is_empty()
    }

    /// Why a task has failed for good.
    pub fn cause_of(&self, index: u32) -> Option<&str> {
        self.range_of(index).filter(|(_, range)| !range.is_cancelled).map(|(_, range)| &*range.cause)
    }

    /// The range that has `index`, with its last index.
    fn range_of(&self, index: u32) -> Option<(u32, &FailedRange)> {
        let (last, range) = self.failed_ranges.range(index..).next()?;
        (range.first <= index).then_some((*last, range))
    }

    /// The first task from `from` on that is in no range.
    fn first_unclosed(&self, mut from: u32) -> Option<u32> {
        loop {
            let index = self.tasks_from(from).next()?;
            let Some((last, _)) = self.range_of(index) else { return Some(index) };
            from = last + 1;
        }
    }

    /// The machines that get no task of it now.
    pub fn avoided(&self) -> impl Iterator<Item = &TaskManagerId> {
        self.faults.avoided.keys()
    }

    pub fn retries_at(&self) -> Option<LogicalTime> {
        self.delayed.iter().next().map(|(at, _)| *at)
    }

    /// Whether it is a gang between two attempts. Its requirement then keeps its room, and gets no slot.
    pub fn is_restarting(&self) -> bool {
        self.is_gang() && (self.is_stopping || !self.delayed.is_empty())
    }

    /// The `min` and `desired` of its requirement.
    pub(crate) fn demand(&self) -> (u32, u32) {
        let running = count(self.running.len());
        if self.ended_at.is_some() {
            (0, running)
        } else if self.is_kept_waiting() {
            (if self.is_gang() { running } else { 0 }, running)
        } else if self.is_gang() {
            // A member that has finished gives its slot up.
            let members = if running == 0 || self.is_stopping { self.spec.tasks } else { running };
            (members, members)
        } else {
            let waiting = match self.units_with_active_override() {
                Some(units) => count(units.count()),
                None => count(self.ready.len()) + self.fresh(),
            };
            // A lowered limit stops no task.
            (0, self.parallel().min(running + waiting).max(running))
        }
    }

    /// The tasks that may start for the first time.
    fn fresh(&self) -> u32 {
        let never_started = self.unfinished() - count(self.open.len()) * self.unit_size();
        if self.delayed.len() < DELAYED_MAX { never_started } else { 0 }
    }

    /// Until when it only prefers other machines for its retries, if it does.
    pub fn prefers_others_until(&self) -> Option<LogicalTime> {
        let preferences = self.avoided_by_retries().into_iter();
        preferences
            .filter(|(machine, until)| self.faults.avoided.get(*machine) == Some(until))
            .map(|(_, until)| until)
            .max()
    }

    /// The machines on which all waiting tasks have failed, each with the end of the wait for another.
    pub(crate) fn avoided_by_retries(&self) -> Vec<(&TaskManagerId, LogicalTime)> {
        let waiting = self.ready.iter().chain(self.delayed.iter().map(|(_, unit)| unit));
        let waiting = waiting.take(if self.fresh() > 0 { 0 } else { RETRIES_EXAMINED_MAX });
        let histories: Vec<_> = waiting.filter_map(|unit| Some(&self.open.get(unit)?.history)).collect();
        let Some(newest) = histories.iter().max_by_key(|history| history.avoids_until) else {
            return Vec::new();
        };
        let has_failed_all =
            |machine: &&TaskManagerId| histories.iter().all(|history| history.failed_on.contains(machine));
        newest.failed_on.iter().filter(has_failed_all).map(|machine| (machine, newest.avoids_until)).collect()
    }

    /// Retries go first, unless they have failed on `machine`.
    fn next_unit(&self, machine: Option<&TaskManagerId>) -> Option<u32> {
        let is_untried = |unit: &u32| {
            self.open
                .get(unit)
                .zip(machine)
                .is_none_or(|(task, machine)| !task.history.failed_on.contains(machine))
        };
        if let Some(units) = self.units_with_active_override() {
            let units: Vec<_> = units.take(RETRIES_EXAMINED_MAX).collect();
            return units.iter().copied().find(is_untried).or(units.first().copied());
        }

        let untried = self.ready.iter().copied().take(RETRIES_EXAMINED_MAX).find(is_untried);
        let is_fresh_next = self.fresh() > 0 && self.ready.len() < RETRIES_EXAMINED_MAX;
        let retry = untried.or(self.ready.iter().next().copied().filter(|_| !is_fresh_next));
        retry.or_else(|| self.first_unclosed(self.next))
    }

    /// Begins an attempt of the next unit. Returns the unit's index and the attempt's number.
    pub(crate) fn begin_attempt(&mut self, machine: Option<&TaskManagerId>) -> (u32, u32) {
        let index = self.next_unit(machine).expect("each slot has a waiting task");
        if !self.ready.remove(&index) {
            self.next = index + self.unit_size();
            self.open.insert(index, OpenTask::default());
        }
        let task = self.open.get_mut(&index).expect("a ready task is open");
        task.attempts = task.attempts.saturating_add(1);
        (index, task.attempts)
    }

    /// Makes the tasks ready whose backoff is over.
    pub(crate) fn end_backoffs(&mut self, now: LogicalTime) {
        for entry in self.delayed.range(..=(now, u32::MAX)).copied().collect::<Vec<_>>() {
            self.delayed.remove(&entry);
            self.ready.insert(entry.1);
        }
    }

    /// No task starts or gets a result after this.
    pub(crate) fn end(&mut self, now: LogicalTime) {
        self.ended_at.get_or_insert(now);
        self.expires_at = Some(now.after(limits::BATCH_RETENTION_MS));
        (self.delayed, self.ready, self.is_stopping) = Default::default();
        self.faults = BatchFaults::default();
    }
}
