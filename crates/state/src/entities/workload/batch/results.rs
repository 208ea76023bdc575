//! What the end of an attempt means for its task: success, another attempt, or failure for good.

use std::sync::Arc;

use super::{AttemptResult, BatchJob, EndedAttempt, FailedRange, OpenTask};
use crate::Launch;
use crate::entities::workload::attempt::INTERRUPTION_POINTS_MAX;
use crate::entities::workload::batch_faults::RETRY_WAIT_MS;
use crate::{AttemptOutcome, EndReason, LogicalTime, TaskManagerId, Verdict, limits};

/// The wait before a retry. It doubles with each further failure of the task, up to the maximum.
const BACKOFF_MS: u64 = 1_000;
const BACKOFF_MAX_MS: u64 = 60_000;
/// Failed starts of a task that use up no retry, because the machine may be at fault.
const FREE_FAILED_STARTS: u32 = 2;

/// The end of the attempt of a task, or of a whole gang.
pub(crate) struct AttemptSummary {
    pub(crate) outcome: AttemptOutcome,
    /// The machines that have failed what others have completed.
    pub(crate) blamed: Vec<TaskManagerId>,
}

impl BatchJob {
    /// Takes in the end of a task's allocation. Returns a summary if that ends the attempt of its unit.
    pub(crate) fn end_task(
        &mut self,
        ended: EndedAttempt,
        may_run_until: Option<LogicalTime>,
    ) -> Option<AttemptSummary> {
        let (unit, now, is_gang) = (self.unit_of(ended.index), ended.at, self.is_gang());
        self.running.remove(&ended.index);
        if self.ended_at.is_some() {
            return None;
        }
        let task = self.open.get_mut(&unit).expect("a running task is open");
        if task.is_cancelled {
            self.cancel_task(unit, now);
            return None;
        }
        if ended.verdict.is_some() {
            task.history.may_run_until = task.history.may_run_until.max(may_run_until);
        }
        if let Some(result) = ended.result() {
            if task.result.as_ref().is_none_or(|(known, _)| *known < result) {
                let rank = if is_gang { format!("rank {}: ", ended.index) } else { String::new() };
                let cause = ended.exact_cause().map_or_else(|| short_cause(&ended.reason), str::to_owned);
                task.result = Some((result, (rank + &cause).into()));
                task.history.verdict.clone_from(&ended.verdict);
            }
            self.has_run |= !matches!(ended.reason, EndReason::StartFailed(_));
            if result == AttemptResult::Succeeded {
                self.faults.clear(&ended.task_manager);
            } else {
                self.is_stopping = is_gang;
                if self.failed_attempts.len() == limits::FAILED_ATTEMPTS_MAX {
                    self.failed_attempts.pop_front();
                }
                self.failed_attempts.push_back(Arc::new(ended));
            }
        } else {
            task.has_stopped_member = true;
        }
        if is_gang && !self.running.is_empty() {
            return None;
        }
        self.is_stopping = false;
        self.gang_notice = None;
        Some(self.end_attempt(unit, now))
    }

    fn end_attempt(&mut self, unit: u32, now: LogicalTime) -> AttemptSummary {
        let mut task = self.open.remove(&unit).expect("a running task is open");
        // The evicted member of a gang may have finished just in time, and the others not.
        let is_partial = std::mem::take(&mut task.has_stopped_member);
        let result =
            task.result.take().filter(|(result, _)| !is_partial || *result != AttemptResult::Succeeded);
        let verdict = task.history.verdict.take();
        if let Some(Verdict { cause, suspect: Some(machine), .. }) = &verdict {
            let has_rows = self.launch().and_then(Launch::table).is_some();
            self.faults.note_failure(machine, &mut task.history, *cause, self.succeeded, has_rows, now);
            task.history.avoids_until = now.after(RETRY_WAIT_MS);
        }
        let mut blamed = Vec::new();
        let failed_before = self.failed;
        let outcome = match result {
            Some((AttemptResult::Succeeded, _)) => {
                self.succeeded += self.unit_size();
                blamed = self.faults.note_success(task.history, now);
                AttemptOutcome::Succeeded
            }
            None => {
                self.run_again(unit, task, None);
                AttemptOutcome::Interrupted
            }
            Some((AttemptResult::Interrupted, cause)) => {
                self.note_interruption(unit, task, verdict.as_ref(), &cause);
                AttemptOutcome::Interrupted
            }
            Some((result, cause)) => {
                self.note_failure(unit, task, result, cause, now);
                AttemptOutcome::Failed
            }
        };
        let gives_up = self.failed > failed_before && self.has_too_many_failures();
        if self.unfinished() == 0 || gives_up {
            // Without retries, no task shows by itself that another machine completes it.
            let failing = self.faults.failing().filter(|_| self.succeeded > 0);
            blamed.extend(failing.map(|(machine, _)| machine.clone()));
            self.end(now);
        }
        AttemptSummary { outcome, blamed }
    }

    fn note_interruption(&mut self, unit: u32, mut task: OpenTask, verdict: Option<&Verdict>, cause: &str) {
        let Some(verdict) = verdict else { return self.run_again(unit, task, None) };
        if self.is_gang() {
            // The other members have failed because this one was taken away.
            let members = self.failed_attempts.iter_mut().filter(|ended| ended.attempt == task.attempts);
            for verdict in members.filter_map(|ended| Arc::make_mut(ended).verdict.as_mut()) {
                verdict.is_excused = true;
            }
        }
        task.history.interruption_points += verdict.interruption_points;
        if task.history.interruption_points < INTERRUPTION_POINTS_MAX {
            let restart_at = task.history.may_run_until.take();
            return self.run_again(unit, task, restart_at);
        }
        let problem =
            if verdict.cause.is_crash() { "its machines keep crashing" } else { "interrupted too often" };
        self.close(unit, unit + self.unit_size() - 1, Some(format!("{problem}; last: {cause}").into()));
    }

    fn note_failure(
        &mut self,
        unit: u32,
        mut task: OpenTask,
        result: AttemptResult,
        cause: Arc<str>,
        now: LogicalTime,
    ) {
        // Every task has the same image, set-up and inputs, so neither a retry nor another task can start.
        let lacks_input = self.launch().is_some_and(|launch| launch.lacks_input(&cause));
        let lacks_setup =
            self.launch().is_some_and(Launch::has_setup) && cause.contains(Launch::SETUP_FAILED);
        let none_can_start = result == AttemptResult::NotStarted
            && (cause.contains(Launch::UNUSABLE_IMAGE) || lacks_input || lacks_setup);
        if result == AttemptResult::NotStarted && task.failed_starts < FREE_FAILED_STARTS && !none_can_start {
            task.failed_starts += 1;
            return self.run_again(unit, task, None);
        }
        if task.failures < self.spec.retries && !none_can_start {
            let backoff_ms = (BACKOFF_MS << task.failures.min(8)).min(BACKOFF_MAX_MS);
            task.failures += 1;
            if !task.history.failed_on.is_empty() {
                task.history.avoids_until = now.after(backoff_ms + RETRY_WAIT_MS);
            }
            return self.run_again(unit, task, Some(now.after(backoff_ms)));
        }
        self.close(unit, unit + self.unit_size() - 1, Some(cause.clone()));
        // The other tasks would fail in the same way, with ever longer pauses. While a machine is untried, a
        // failed start is excused and does not come here.
        let starts_nowhere = result == AttemptResult::NotStarted && self.running.is_empty() && !self.has_run;
        if starts_nowhere || none_can_start {
            self.close_fresh(Some(&cause));
            self.next = self.task_before(u32::MAX).map_or(self.next, |last| last + 1);
        }
    }

    fn run_again(&mut self, unit: u32, task: OpenTask, at: Option<LogicalTime>) {
        self.open.insert(unit, task);
        match at {
            Some(at) => self.delayed.insert((at, unit)),
            None => self.ready.insert(unit),
        };
    }

    /// Records that tasks have failed for `cause`, or without one that they were cancelled.
    pub(super) fn close(&mut self, first: u32, mut last: u32, cause: Option<Arc<str>>) {
        let mut range =
            FailedRange { first, is_cancelled: cause.is_none(), cause: cause.unwrap_or_default() };
        let count = self.count_between(first, last);
        *(if range.is_cancelled { &mut self.controls.cancelled } else { &mut self.failed }) += count;
        let end_of_equal = |index: Option<u32>| {
            let (end, other) = self.range_of(index?)?;
            (other.cause == range.cause && other.is_cancelled == range.is_cancelled).then_some(end)
        };
        let before = end_of_equal(self.task_before(first));
        last = end_of_equal(self.tasks_from(last + 1).next()).unwrap_or(last);
        if let Some(before) = before {
            range.first = self.failed_ranges.remove(&before).expect("the range ends there").first;
        }
        self.failed_ranges.insert(last, range);
    }

    /// Closes all tasks that have never started.
    pub(super) fn close_fresh(&mut self, cause: Option<&Arc<str>>) {
        let mut from = self.next;
        while let Some(first) = self.first_unclosed(from) {
            let bound = self.failed_ranges.range(first..).next().map_or(u32::MAX, |(_, later)| later.first);
            let last = self.task_before(bound).unwrap_or(first);
            self.close(first, last, cause.cloned());
            from = last + 1;
        }
    }
}

/// The text is part of the state, so it never changes within a feature level.
fn short_cause(reason: &EndReason) -> String {
    match reason {
        EndReason::Exited { exit, .. } => match (exit.signal, exit.code) {
            _ if exit.out_of_memory => "out of memory".to_owned(),
            (Some(signal), _) => format!("signal {signal}"),
            (_, Some(code)) => format!("exit status {code}"),
            _ => "an unknown exit status".to_owned(),
        },
        EndReason::StartFailed(detail) if reason.is_failed_setup() => detail.to_string(),
        EndReason::StartFailed(detail) => format!("not started: {detail}"),
        _ => reason.cause().unwrap_or(reason.code()).to_owned(),
    }
}
