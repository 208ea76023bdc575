//! The machines on which the tasks of one batch fail.
//!
//! A bad machine fails at once, and so would get most tasks before any other machine has completed one. The
//! batch therefore pauses a machine on suspicion, and for longer once it has proof.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::attempt::{AttemptCause, TaskHistory};
use crate::codec::level_6;
use crate::collections::cow_map::CowMap;
use crate::entities::ids::{LogicalTime, TaskManagerId};

/// The fewest different tasks that must fail in a row before their machine is paused.
const STREAK_MIN: u32 = 3;
const STREAK_MAX: u32 = 50;
/// The first pause of a machine. It doubles with each further one.
const PAUSE_MS: u64 = 30_000;
const PAUSE_MAX_MS: u64 = 600_000;
/// Adjacent rows of a table often fail alike, so such a batch first tests a machine after short pauses.
const SHORT_PAUSES: u32 = 5;
const SHORT_PAUSE_MS: u64 = 1_000;
/// A running task is evidence against a shorter streak. One broken GPU could otherwise fail all tasks.
const STREAK_BESIDE_RUNNING_MAX: u32 = 20;
const PAUSES_FOR_REPLACEMENT_MAX: u32 = 4;
/// With so many of its failed tasks completed elsewhere, a machine is known to be at fault.
const PROOFS_MIN: u32 = 2;
/// How long a retry waits for another machine after its backoff.
pub(crate) const RETRY_WAIT_MS: u64 = 30_000;
const REMEMBERED_PER_TASK_MAX: usize = 4;
/// A batch that fails on more machines is itself at fault.
const SUSPECTS_MAX: usize = 256;

/// The failures on one machine since the last success there.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Streak {
    /// Different tasks.
    failures: u32,
    /// Those of them that have succeeded elsewhere since.
    proofs: u32,
    /// Pauses after which it failed again.
    relapses: u32,
    pub(crate) paused_until: Option<LogicalTime>,
    /// Whether the last failure was a failed start.
    pub(crate) cannot_start: bool,
    /// Whether the last failure was the time limit.
    has_timed_out: bool,
    /// The longest time that one of the failed attempts has run.
    #[serde(with = "level_6")]
    longest_failure_ms: Option<u64>,
    #[serde(with = "level_6")]
    short_pauses: u32,
}

impl Streak {
    /// How long another task must have run on the paused machine to show that it is healthy, if one can.
    pub(crate) fn disproved_after_ms(&self) -> Option<u64> {
        let is_in_doubt = self.paused_until.is_some()
            && self.proofs == 0
            && self.failures < STREAK_BESIDE_RUNNING_MAX
            && !self.cannot_start;
        let longest_ms = self.longest_failure_ms.filter(|_| is_in_doubt)?;
        Some(longest_ms.saturating_mul(2).saturating_add(SHORT_PAUSE_MS))
    }

    fn pause(&mut self, may_be_short: bool, now: LogicalTime) {
        if may_be_short && self.proofs == 0 && self.short_pauses < SHORT_PAUSES {
            self.short_pauses += 1;
            self.paused_until = Some(now.after(SHORT_PAUSE_MS));
        } else {
            self.relapses = self.relapses.saturating_add(self.paused_until.is_some().into());
            self.paused_until = Some(now.after((PAUSE_MS << self.relapses.min(8)).min(PAUSE_MAX_MS)));
        }
    }

    /// Whether the batch still waits for a pool to replace the machine. Its provider may never deliver.
    pub(crate) fn awaits_replacement(&self) -> bool {
        self.paused_until.is_some() && self.relapses < PAUSES_FOR_REPLACEMENT_MAX
    }

    /// Whether a further failure at `now` is the machine's, given that others could run the batch.
    pub(crate) fn excuses(&self, now: LogicalTime) -> bool {
        let has_relapsed = self.relapses > 0 || self.short_pauses > 1;
        self.paused_until.is_some_and(|until| until <= now || has_relapsed || self.proofs >= PROOFS_MIN)
    }
}

/// What a batch has learned of the machines on which its tasks fail.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchFaults {
    pub(crate) suspects: CowMap<TaskManagerId, Streak>,
    /// Failures on machines that succeeded afterwards. They show how often the tasks fail by themselves.
    own_failures: u32,
    /// The machines that get no task now, each with the end of that.
    pub avoided: BTreeMap<TaskManagerId, LogicalTime>,
    /// When `avoided` is decided again.
    pub(crate) review_at: Option<LogicalTime>,
}

impl BatchFaults {
    /// Whether it has failed on too many machines to tell them apart.
    pub(crate) fn is_widespread(&self) -> bool {
        self.suspects.len() >= SUSPECTS_MAX
    }

    /// The shortest streak that the tasks' own failures give in at most one of 1,000 cases.
    fn unlikely_streak(&self, succeeded: u32) -> u32 {
        let failures = u64::from(self.own_failures);
        let attempts = (failures + u64::from(succeeded)).max(1);
        let mut per_million = 1_000_000;
        for length in 1..STREAK_MAX {
            per_million = per_million * failures / attempts;
            if per_million <= 1_000 {
                return length.max(STREAK_MIN);
            }
        }
        STREAK_MAX
    }

    /// Notes a failure of `task` on `machine`. `succeeded` counts the tasks of the whole batch.
    pub(crate) fn note_failure(
        &mut self,
        machine: &TaskManagerId,
        task: &mut TaskHistory,
        cause: AttemptCause,
        succeeded: u32,
        has_rows: bool,
        now: LogicalTime,
    ) {
        let is_new_task = !task.failed_on.contains(machine);
        task.failed_on.retain(|earlier| earlier != machine);
        task.failed_on.push(machine.clone());
        if task.failed_on.len() > REMEMBERED_PER_TASK_MAX {
            task.failed_on.remove(0);
        }
        let known = self.suspects.get(machine).cloned();
        if known.is_none() && self.is_widespread() {
            return;
        }
        let mut streak = known.unwrap_or_default();
        streak.failures += u32::from(is_new_task);
        streak.cannot_start = cause.is_failed_start();
        streak.has_timed_out = cause == AttemptCause::MaxDuration;
        let is_paused = streak.paused_until.is_some_and(|until| now < until);
        if !is_paused && streak.failures >= self.unlikely_streak(succeeded) {
            streak.pause(has_rows && cause == AttemptCause::Exited, now);
        }
        self.suspects.insert(machine.clone(), streak);
    }

    pub(crate) fn note_duration(&mut self, machine: &TaskManagerId, ran_for_ms: u64) {
        if let Some(streak) = self.suspects.get_mut(machine) {
            streak.longest_failure_ms = streak.longest_failure_ms.max(Some(ran_for_ms));
        }
    }

    /// A process has exited with status 0 on `machine`.
    pub(crate) fn clear(&mut self, machine: &TaskManagerId) {
        if let Some(streak) = self.suspects.remove(machine) {
            self.own_failures = self.own_failures.saturating_add(streak.failures);
        }
    }

    /// Notes that `task` has succeeded. Returns the machines that failed it, and have completed nothing
    /// since.
    pub(crate) fn note_success(&mut self, task: TaskHistory, now: LogicalTime) -> Vec<TaskManagerId> {
        let mut blamed = task.failed_on;
        blamed.retain(|machine| {
            let Some(streak) = self.suspects.get_mut(machine) else { return false };
            streak.proofs += 1;
            if streak.proofs >= PROOFS_MIN && streak.paused_until.is_some() {
                streak.paused_until = Some(now.after(PAUSE_MAX_MS));
            }
            // A task that resumes from a checkpoint reaches its time limit on a sound machine too.
            !streak.has_timed_out || streak.paused_until.is_some()
        });
        blamed
    }

    /// The machines whose streaks are too long for chance.
    pub(crate) fn failing(&self) -> impl Iterator<Item = (&TaskManagerId, LogicalTime)> {
        self.suspects.iter().filter_map(|(machine, streak)| Some((machine, streak.paused_until?)))
    }
}
