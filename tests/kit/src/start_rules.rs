//! When a batch may start a task, judged from the log alone and without the batch's own records.

use std::collections::{BTreeMap, BTreeSet};

use slotkeeper_state::*;
use slotkeeper_state::{Command, Event, JobId, Outcome, State, TaskOverride, TaskRetry};

#[derive(Default)]
pub struct StartRules {
    /// The conditions of the batches that have not started.
    awaited: BTreeMap<JobId, Vec<Dependency>>,
    held: BTreeSet<JobId>,
    cancelled: BTreeSet<(JobId, u32)>,
    /// The last phase of each batch, if all its processes had stopped. It outlasts the job.
    ends: BTreeMap<JobId, Option<BatchPhase>>,
    /// The batches that started after another one, and the tasks that started after a hold or a retry.
    pub late_starts: u32,
    controlled: BTreeSet<JobId>,
    /// For thousands of jobs: each round looks at all of them.
    pub is_off: bool,
}

impl StartRules {
    /// Judges the grants of one round. Within it, a condition may hold at any time.
    pub fn follow<'a>(
        &mut self,
        steps: impl Iterator<Item = (&'a Command, &'a Outcome)>,
        events: &[Event],
        after: &State,
    ) {
        if self.is_off {
            return;
        }
        let mut held = self.held.clone();
        let mut cancelled = self.cancelled.clone();
        let earlier_ends = self.ends.clone();
        for (operation, _) in steps.filter(|(_, outcome)| outcome.result.is_ok() && !outcome.replayed) {
            self.take(operation);
            held.retain(|job| self.held.contains(job));
            cancelled.retain(|task| self.cancelled.contains(task));
        }
        // Slots that a job has asked for directly are no part of its batch.
        let tasks =
            after.allocations().values().filter(|slot| slot.task.is_some() && slot.requirement.is_some());
        let running: BTreeSet<_> = tasks.map(|slot| &slot.job).collect();
        for (id, job) in after.jobs() {
            let Some(batch) = &job.batch else { continue };
            let has_ended = !matches!(batch.phase(), BatchPhase::Waiting | BatchPhase::Running);
            self.ends.insert(id.clone(), (has_ended && !running.contains(id)).then(|| batch.phase()));
        }
        for event in events {
            let Event::AllocationGranted { id, job, .. } = event else { continue };
            // Beside its batch, a job may ask for slots directly.
            let Some(slot) = after.allocations().get(id).filter(|slot| slot.requirement.is_some()) else {
                continue;
            };
            assert!(!held.contains(job), "{job} got {id} while it was on hold");
            let task = slot.task.as_ref();
            assert!(
                task.is_none_or(|task| !cancelled.contains(&(job.clone(), task.index))),
                "{job}: {task:?}"
            );
            let conditions = self.awaited.remove(job).unwrap_or_default();
            for condition in &conditions {
                let ends =
                    [&earlier_ends, &self.ends].map(|ends| ends.get(&condition.job).copied().flatten());
                assert!(
                    ends.into_iter().any(|end| meets(end, condition)),
                    "{job} began before {condition:?}"
                );
            }
            self.late_starts += u32::from(self.controlled.remove(job) || !conditions.is_empty());
        }
    }

    fn take(&mut self, operation: &Command) {
        match operation {
            Command::Batch(BatchCommand { job, action: BatchAction::Submit(_, options) }) => {
                self.awaited.insert(job.clone(), options.after.clone());
                self.held.extend(options.hold.then(|| job.clone()));
            }
            Command::ControlBatch { job, control } => match *control {
                BatchControl::Hold => self.held.extend([job.clone()]),
                BatchControl::Resume => self.controlled.extend(self.held.take(job)),
                BatchControl::CancelTask(index) => self.cancelled.extend([(job.clone(), index)]),
                BatchControl::Retry(wanted) => {
                    self.cancelled.retain(|(of, index)| of != job || wanted.is_some_and(|one| one != *index));
                    self.controlled.insert(job.clone());
                }
                BatchControl::SetParallel(_) => {}
            },
            Command::RetryTasks(TaskRetry { job, tasks, .. }) => {
                self.cancelled.retain(|(of, index)| {
                    of != job || tasks.as_ref().is_some_and(|all| !all.contains(index))
                });
                self.controlled.insert(job.clone());
            }
            _ => {}
        }
    }
}

fn meets(end: Option<BatchPhase>, condition: &Dependency) -> bool {
    match condition.awaits {
        AwaitedEnd::Success => end == Some(BatchPhase::Succeeded),
        AwaitedEnd::Failure | AwaitedEnd::AnyFailure => end == Some(BatchPhase::Failed),
        AwaitedEnd::Any => end.is_some(),
    }
}

/// Conditions, a hold and a limit of failures, from random numbers. `earlier` are jobs with batches.
pub fn random_options(mut random: impl FnMut() -> usize, earlier: &[&JobId]) -> BatchOptions {
    let kinds = [AwaitedEnd::Success, AwaitedEnd::Any, AwaitedEnd::Any, AwaitedEnd::Failure];
    let count = if earlier.is_empty() { 0 } else { random() % 3 };
    let dependency =
        |_| Dependency { job: earlier[random() % earlier.len()].clone(), awaits: kinds[random() % 4] };
    BatchOptions {
        after: (0..count).map(dependency).collect(),
        hold: random().is_multiple_of(5),
        max_failures: random().is_multiple_of(4).then_some(1),
        ..BatchOptions::default()
    }
}

/// A change of a batch with tasks below 6.
pub fn random_control(mut random: impl FnMut() -> usize) -> BatchControl {
    let index = u32::try_from(random() % 6).unwrap();
    match random() % 9 {
        0 => BatchControl::Hold,
        1..=3 => BatchControl::Resume,
        4 => BatchControl::Retry(None),
        5 => BatchControl::Retry(Some(index)),
        6 | 7 => BatchControl::CancelTask(index),
        _ => BatchControl::SetParallel(index % 3 + 1),
    }
}

pub fn retry_with(job: &JobId, tasks: &[u32], change: TaskOverride) -> Command {
    let tasks = (!tasks.is_empty()).then(|| tasks.iter().copied().collect());
    Command::RetryTasks(TaskRetry {
        job: job.clone(),
        tasks,
        lost: BTreeSet::new(),
        change,
        table: None,
        secrets: Default::default(),
    })
}

/// A retry of some tasks below 6, or of all, with one of three time limits.
pub fn random_retry(job: &JobId, mut random: impl FnMut() -> usize) -> Command {
    let tasks: Vec<_> = (0..random() % 3).map(|_| u32::try_from(random() % 6).unwrap()).collect();
    let max_duration_ms = Some([3_600_000, 7_200_000, 10_800_000][random() % 3]);
    retry_with(job, &tasks, TaskOverride { max_duration_ms, ..TaskOverride::default() })
}

/// The jobs that have a batch and are not deleted.
pub fn batches(state: &State) -> Vec<&JobId> {
    state.jobs().iter().filter(|(_, job)| job.is_running() && job.batch.is_some()).map(|(id, _)| id).collect()
}
