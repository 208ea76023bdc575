//! What a batch's owner decides beside its work: when it may start, and which tasks stop or run again.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::array::TaskArray;
use super::overrides::Overrides;
use super::{BatchJob, BatchPhase, FailedRange, OpenTask};
use crate::codec::{level_5, level_6, level_7, level_8};
use crate::notifications::{Notified, Notify};
use crate::runs::Run;
use crate::{JobId, Launch, LogicalTime, Revision};

/// The bit of `Controls::reopenings` that marks the hold of a restore. It is no field of its own, so that a
/// backup of a released level can have it. No outcome of a command depends on it.
const HELD_BY_RESTORE: u32 = 1 << 31;

/// What a job submits beside its `BatchSpec`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchOptions {
    /// The indexes of the tasks; `None` counts from 0.
    pub array: Option<TaskArray>,
    /// No task starts before all of these hold.
    pub after: Vec<Dependency>,
    /// Whether it begins on hold.
    pub hold: bool,
    /// It stops when so many tasks have failed.
    pub max_failures: Option<u32>,
    /// The date before which no task starts, in milliseconds since the Unix epoch.
    #[serde(with = "level_6")]
    pub begin_ms: Option<u64>,
    /// What its owner wants to hear of.
    #[serde(with = "level_6")]
    pub notify: Notify,
    /// The pipeline or the scheduled run that it belongs to.
    #[serde(with = "level_7")]
    pub run: Option<Arc<Run>>,
}

/// A condition on the end of another job's batch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dependency {
    /// The other job.
    pub job: JobId,
    /// The end that it must have.
    pub awaits: AwaitedEnd,
}

/// See [`Dependency`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AwaitedEnd {
    /// It has succeeded.
    Success,
    /// It has succeeded, has failed or was cancelled.
    Any,
    /// It has failed.
    Failure,
    /// It has failed, or another job has for which the batch waits in this way.
    #[serde(with = "level_8::unit")]
    AnyFailure,
}

/// What a batch knows of a job that it depends on. It outlasts that job.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownEnd {
    /// `None` until its batch has ended and all its processes have stopped.
    pub phase: Option<BatchPhase>,
    /// No retry can change the phase: the job is deleted, or its own condition can never hold.
    pub is_final: bool,
}

/// Whether a [`Dependency`] holds. A greater state is further from holding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DependencyState {
    Met,
    Pending,
    /// Only a retry of the other job can meet it.
    Blocked,
    Impossible,
}

impl Dependency {
    fn state(&self, known: KnownEnd) -> DependencyState {
        match (self.awaits, known.phase) {
            (_, None) => DependencyState::Pending,
            (AwaitedEnd::Any, _)
            | (AwaitedEnd::Success, Some(BatchPhase::Succeeded))
            | (AwaitedEnd::Failure | AwaitedEnd::AnyFailure, Some(BatchPhase::Failed)) => {
                DependencyState::Met
            }
            (_, Some(BatchPhase::Succeeded)) => DependencyState::Impossible,
            _ if known.is_final => DependencyState::Impossible,
            _ => DependencyState::Blocked,
        }
    }
}

/// A [`Dependency`] as it stands now.
#[derive(Debug, Clone, Copy)]
pub struct Awaited<'a> {
    pub dependency: &'a Dependency,
    pub known: KnownEnd,
    pub state: DependencyState,
}

/// A change of a submitted batch. Append only.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum BatchControl {
    /// No further task starts; running ones go on.
    Hold,
    /// Ends a hold.
    Resume,
    /// Runs one failed or cancelled task again, or all of them.
    Retry(Option<u32>),
    /// Stops one task.
    CancelTask(u32),
    /// Sets the most tasks that run at a time.
    SetParallel(u32),
}

/// The options of a batch, and what its owner has changed since the submission.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Controls {
    pub options: Arc<BatchOptions>,
    /// One for each of `options.after`. Once a task has started, only those of stages change.
    pub(crate) known_ends: Arc<Vec<KnownEnd>>,
    pub is_held: bool,
    /// Replaces the submitted number.
    pub(crate) parallel: Option<u32>,
    /// The tasks in cancelled ranges.
    pub cancelled: u32,
    /// How often a retry has opened tasks again, and [`HELD_BY_RESTORE`].
    pub(crate) reopenings: u32,
    /// Until when it stays in the working state, also if it has ended.
    #[serde(with = "level_5")]
    pub(crate) stays_until: Option<LogicalTime>,
    #[serde(with = "level_6")]
    pub(crate) overrides: Option<Arc<Overrides>>,
    /// When a retry last replaced its table.
    #[serde(with = "level_6")]
    pub table_corrected_at: Option<LogicalTime>,
    /// A clock that is set back later does not stop the batch again.
    #[serde(with = "level_6")]
    pub(crate) has_begin_passed: bool,
    #[serde(with = "level_6")]
    pub notified: Notified,
    /// Whether it is a stage, and the rules of `stage` apply to it. A retry sets it in a run of level 7.
    #[serde(with = "level_8")]
    pub follows_stages: bool,
    /// Whether the cluster has ended this stage, and opens it again as soon as it can run.
    #[serde(with = "level_8")]
    pub resumes_itself: bool,
    /// When a success was last withdrawn, so that its results have changed.
    #[serde(with = "level_8")]
    pub(crate) repeated_in: Option<Revision>,
}

impl Controls {
    pub(crate) fn reopenings(&self) -> u32 {
        self.reopenings & !HELD_BY_RESTORE
    }

    /// A user's decision replaces that of a restore.
    pub(crate) fn set_hold(&mut self, is_held: bool) {
        self.is_held = is_held;
        self.reopenings &= !HELD_BY_RESTORE;
    }

    pub(crate) fn hold_for_restore(&mut self) {
        self.is_held = true;
        self.reopenings |= HELD_BY_RESTORE;
    }
}

impl BatchJob {
    /// Whether it waits because its tasks may have run since the backup that it comes from.
    pub fn is_held_by_restore(&self) -> bool {
        self.ended_at.is_none() && self.controls.is_held && self.controls.reopenings & HELD_BY_RESTORE != 0
    }

    /// The most tasks that run at a time.
    pub fn parallel(&self) -> u32 {
        self.controls.parallel.unwrap_or(self.spec.requirement.desired)
    }

    /// Whether a task has ever got a slot.
    pub fn has_started(&self) -> bool {
        self.next > 0
    }

    pub fn dependencies(&self) -> impl Iterator<Item = Awaited<'_>> {
        let all = || self.controls.options.after.iter().zip(self.controls.known_ends.iter().copied());
        let is_alternative = |dependency: &Dependency| dependency.awaits == AwaitedEnd::AnyFailure;

        // One failure is enough, so all alternatives have the state of the nearest.
        let alternatives = all().filter(|(dependency, _)| is_alternative(dependency));
        let nearest = alternatives.map(|(dependency, known)| dependency.state(known)).min();
        all().map(move |(dependency, known)| {
            let state = match nearest {
                Some(nearest) if is_alternative(dependency) => nearest,
                _ => dependency.state(known),
            };
            Awaited { dependency, known, state }
        })
    }

    /// The date for which it waits.
    pub fn awaited_begin_ms(&self) -> Option<u64> {
        if self.controls.has_begin_passed || self.ended_at.is_some() {
            return None;
        }
        self.controls.options.begin_ms
    }

    /// Whether the leader must look out for a cause that keeps it waiting for ever.
    pub(crate) fn is_watched(&self) -> bool {
        self.controls.options.notify.on_fail && self.ended_at.is_none() && self.running.is_empty()
    }

    /// Whether a hold, a date or a dependency keeps its tasks from starting.
    pub fn is_kept_waiting(&self) -> bool {
        let may_wait = !self.has_started() || self.controls.follows_stages;
        self.controls.is_held
            || self.awaited_begin_ms().is_some()
            || (may_wait && self.dependencies().any(|awaited| awaited.state != DependencyState::Met))
    }

    /// A dependency that nothing can meet any more.
    pub fn impossible_dependency(&self) -> Option<&Dependency> {
        let found = self.dependencies().find(|awaited| awaited.state == DependencyState::Impossible);
        found.map(|awaited| awaited.dependency)
    }

    /// The jobs whose changes it must learn.
    pub fn followed_jobs(&self) -> impl Iterator<Item = &JobId> {
        let follows = (!self.has_started() || self.controls.follows_stages) && !self.is_deleted();
        let all = self.controls.options.after.iter().zip(self.controls.known_ends.iter());
        let open = all.take(if follows { usize::MAX } else { 0 }).filter(|(_, known)| !known.is_final);
        open.map(|(dependency, _)| &dependency.job)
            .filter(|job| !self.has_started() || self.is_own_stage(job))
    }

    fn is_deleted(&self) -> bool {
        self.ended_at.is_some() && self.expires_at.is_none()
    }

    /// What the batches that depend on it should know.
    pub(crate) fn end_for_dependents(&self) -> KnownEnd {
        let mut is_over = self.ended_at.is_some() && self.running.is_empty();
        let mut is_final = self.is_deleted() || self.impossible_dependency().is_some();
        if self.controls.follows_stages && !self.is_deleted() {
            is_over = is_over && self.have_earlier_stages_stopped();
            // A retry of an earlier stage can still meet a condition on that stage.
            is_final =
                is_over && self.impossible_dependency().is_some_and(|own| !self.is_own_stage(&own.job));
        }
        KnownEnd { phase: is_over.then(|| self.phase()), is_final }
    }

    /// Takes in the state of a job that it depends on, and ends if it can never start.
    pub(crate) fn learn_end(&mut self, job: &JobId, end: KnownEnd, now: LogicalTime) {
        let Controls { options, known_ends, .. } = &mut self.controls;
        let all = options.after.iter().zip(Arc::make_mut(known_ends));
        all.filter(|(dependency, _)| dependency.job == *job).for_each(|(_, known)| *known = end);

        let is_skipped = self.stage_in_the_way().is_some();
        if self.ended_at.is_none() && (is_skipped || self.impossible_dependency().is_some()) {
            self.end(now);
            self.controls.resumes_itself = is_skipped;
        }
    }

    pub(crate) fn has_too_many_failures(&self) -> bool {
        self.controls.options.max_failures.is_some_and(|limit| self.failed >= limit)
    }

    /// Whether the owner has cancelled a task whose process may still run.
    pub(crate) fn is_cancelling(&self, index: u32) -> bool {
        self.ended_at.is_some() || self.open.get(&index).is_some_and(|task| task.is_cancelled)
    }

    /// Cancels a waiting or running task of a batch that is no gang. The caller stops its process.
    pub(crate) fn cancel_task(&mut self, index: u32, now: LogicalTime) {
        if self.running.contains_key(&index) {
            self.open.get_mut(&index).expect("a running task is open").is_cancelled = true;
            return;
        }
        self.open.remove(&index);
        self.ready.remove(&index);
        let backoff = self.delayed.iter().find(|(_, delayed)| *delayed == index).copied();
        if let Some(backoff) = backoff {
            self.delayed.remove(&backoff);
        }
        self.close(index, index, None);
        if self.unfinished() == 0 {
            self.end(now);
        }
    }

    /// Whether a retry may need its input files: it has not succeeded, has results that can be lost, or
    /// follows an earlier stage.
    pub(crate) fn may_run_again(&self) -> bool {
        let files = self.launch().and_then(|launch| launch.env.get(Launch::FILES));
        self.phase() != BatchPhase::Succeeded
            || files.is_some_and(|json| json.contains(r#""results":"#))
            || self.awaited_stages().next().is_some()
    }

    /// Turns a succeeded task or gang into a failed one, so that a retry runs it.
    pub(crate) fn withdraw_success(&mut self, unit: u32) {
        self.succeeded -= self.unit_size();
        self.close(unit, unit + self.unit_size() - 1, Some("its results were lost".into()));
    }

    /// Whether a retry of one task, or of all, would change anything.
    pub(crate) fn can_retry(&self, index: Option<u32>) -> bool {
        let is_stopping_any = || self.running.keys().any(|index| self.is_cancelling(*index));
        match index {
            Some(index) if self.running.contains_key(&index) => self.is_cancelling(index),
            Some(index) => matches!(self.phase_of(index), BatchPhase::Failed | BatchPhase::Cancelled),
            None if self.ended_at.is_some() => self.phase() != BatchPhase::Succeeded,
            None => !self.failed_ranges.is_empty() || is_stopping_any(),
        }
    }

    /// Lets one failed or cancelled task run again, or all. `attempts` has the last attempt of each.
    pub(crate) fn retry(&mut self, wanted: Option<u32>, attempts: &BTreeMap<u32, u32>) {
        self.controls.reopenings = self.controls.reopenings.saturating_add(1);
        self.controls.resumes_itself = false;
        self.expires_at = None;
        if self.ended_at.take().is_some() {
            self.cancel_unfinished();
        }
        let is_gang = self.is_gang();
        let stopping = self.running.range(wanted.unwrap_or(0)..=wanted.unwrap_or(u32::MAX));
        for unit in stopping.map(|(index, _)| self.unit_of(*index)).collect::<Vec<_>>() {
            let task = self.open.get_mut(&unit).expect("a running task is open");
            // Its process is being stopped, and the next attempt starts after that.
            if std::mem::take(&mut task.is_cancelled) && is_gang {
                task.has_stopped_member = true;
                self.is_stopping = true;
            }
        }
        let ranges = self.failed_ranges.iter().map(|(last, range)| (range.first, *last));
        let ranges: Vec<_> = match wanted {
            Some(index) => self.range_of(index).map(|_| (index, index)).into_iter().collect(),
            None => ranges.collect(),
        };
        for (first, last) in ranges {
            self.reopen(first, last, attempts);
        }
    }

    /// Records each task that the end of the batch has cancelled, so that it stays so when the batch goes on.
    fn cancel_unfinished(&mut self) {
        for unit in self.open.keys().copied().collect::<Vec<_>>() {
            let last = unit + self.unit_size() - 1;
            if self.running.range(unit..=last).next().is_some() {
                self.open.get_mut(&unit).expect("it was just listed").is_cancelled = true;
            } else {
                self.open.remove(&unit);
                self.close(unit, last, None);
            }
        }
        self.close_fresh(None);
    }

    /// Takes tasks out of the range that has them all.
    fn reopen(&mut self, first: u32, last: u32, attempts: &BTreeMap<u32, u32>) {
        let Some(end) = self.range_of(first).map(|(end, _)| end) else { return };
        let range = self.failed_ranges.remove(&end).expect("it was just found");
        if let Some(before) = self.task_before(first).filter(|before| *before >= range.first) {
            self.failed_ranges.insert(before, range.clone());
        }
        let after = self.tasks_from(last + 1).next().filter(|after| *after <= end);
        if let Some(after) = after {
            self.failed_ranges.insert(end, FailedRange { first: after, ..range.clone() });
        }
        let count = self.count_between(first, last);
        *(if range.is_cancelled { &mut self.controls.cancelled } else { &mut self.failed }) -= count;
        // The tasks from `next` on have never started, and need no entry.
        let started = self.tasks_from(first).take_while(|index| *index <= last && *index < self.next);
        for unit in started.filter(|index| self.unit_of(*index) == *index).collect::<Vec<_>>() {
            let attempts = attempts.get(&unit).copied().unwrap_or(0);
            self.open.insert(unit, OpenTask { attempts, ..OpenTask::default() });
            self.ready.insert(unit);
        }
    }
}
