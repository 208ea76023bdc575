//! Classifies and records the end of each attempt of a batch. Every end of an allocation comes through here.
//!
//! - An attempt has succeeded only if its process exited with status 0 before anything told it to stop.
//! - If its batch requires results, the store must have them too.
//! - An end that the cluster, an operator or the machine caused uses up no retry. `entities/attempt.rs`
//!   bounds such ends.

use std::sync::Arc;

use crate::apply::Transaction;
use crate::apply::shape::check_length;
use crate::entities::workload::attempt::history::ATTEMPT_RECORDS_MAX;
use crate::entities::workload::batch::results::AttemptSummary;
use crate::{
    Allocation, AllocationId, AttemptCause, AttemptOutcome, AttemptRecord, AttemptResult, AttemptSize,
    Condition, EndReason, EndedAttempt, Epoch, Exit, FailedWork, FeatureLevel, JobId, LogicalTime,
    ProcessEnd, ProcessExit, Rejection, Reply, StopNotice, StoppedBy, TaskManagerId, Verdict, WorkSpec,
    limits,
};

/// How many of a job's newest records are searched for one that a late report completes.
const SEARCHED_RECORDS_MAX: usize = 20_000;

/// What a command knows about the end of a task beyond its `EndReason`.
#[derive(Clone, Copy, Default)]
pub(crate) struct TaskEnd<'a> {
    /// The exact cause, if the task ends for this reason. An earlier eviction can give it another reason.
    pub(crate) cause: Option<(&'a EndReason, AttemptCause)>,
    /// Until when the process may still run.
    pub(crate) may_run_until: Option<LogicalTime>,
    /// The agent's report of the process.
    pub(crate) process: Option<&'a ProcessEnd>,
}

impl TaskEnd<'_> {
    fn has_results(&self) -> bool {
        self.process.is_some_and(|process| process.results_stored)
    }
}

impl Transaction<'_> {
    /// Records the end of an allocation in its batch, if the allocation ran a task.
    pub(crate) fn note_task_end(
        &mut self,
        id: AllocationId,
        allocation: &Allocation,
        reason: &EndReason,
        end: TaskEnd<'_>,
    ) {
        let Some(task) = allocation.batch_task() else { return };

        // A process that fails during its eviction is not at fault.
        let eviction = allocation.stopping().filter(|stopping| {
            AttemptResult::from_reason(reason) == Some(AttemptResult::Failed)
                && AttemptResult::from_reason(&stopping.reason).is_some()
        });
        let reason = eviction.map_or(reason, |stopping| &stopping.reason);

        let records_attempts = self.state.feature_level() >= FeatureLevel::FOUR;
        let ended = EndedAttempt {
            index: task.index,
            attempt: task.attempt,
            allocation: id,
            task_manager: allocation.task_manager.clone(),
            reason: reason.clone(),
            at: self.state.now,
            verdict: if records_attempts { Some(self.classify_end(allocation, reason, end)) } else { None },
        };

        let job = &allocation.job;
        self.record_attempt(allocation, &ended, end.has_results());
        if records_attempts && ended.result() == Some(AttemptResult::Succeeded) {
            self.note_success_on(&allocation.task_manager, job);
        }

        let has_failed = ended.verdict.as_ref().is_some_and(|verdict| verdict.suspect.is_some());
        let summary = self.change_batch(job, |batch| batch.end_task(ended, end.may_run_until));
        if has_failed && self.state.feature_level() >= FeatureLevel::SIX {
            let ran_for_ms = self.state.now.0.saturating_sub(allocation.granted_at.0);
            self.change_batch(job, |batch| batch.faults.note_duration(&allocation.task_manager, ran_for_ms));
        }
        if records_attempts && let Some(AttemptSummary { outcome, blamed }) = summary {
            self.align_member_outcomes(job, task.attempt, outcome);
            for machine in &blamed {
                self.blame(machine, job);
            }
        }
    }

    /// Decides why an attempt ended, whether its machine may be at fault, and whether it uses up a retry.
    fn classify_end(&self, allocation: &Allocation, reason: &EndReason, end: TaskEnd<'_>) -> Verdict {
        let job = &allocation.job;
        let machine = &allocation.task_manager;
        let lacks_results = WorkSpec::requires_results(allocation.work.as_deref()) && !end.has_results();
        // The time limit has passed while the results waited for the store.
        let is_store_late = lacks_results
            && *reason == EndReason::MaxDuration
            && end.process.is_some_and(ProcessEnd::has_finished);

        let cause = if lacks_results && AttemptResult::from_reason(reason) == Some(AttemptResult::Succeeded) {
            AttemptCause::ResultMissing
        } else if let Some((expected_reason, exact_cause)) = end.cause
            && expected_reason == reason
        {
            exact_cause
        } else if *reason == EndReason::TaskManagerLeft && allocation.unreachable_until().is_some() {
            // An operator has removed a lost TaskManager.
            AttemptCause::TaskManagerLost
        } else {
            AttemptCause::from_reason(reason)
        };

        let streak_of = |machine: &TaskManagerId| self.batch_of(job)?.faults.suspects.get(machine);
        let may_start_elsewhere = || {
            self.batch_of(job).is_some_and(|batch| !batch.faults.is_widespread())
                && self.could_run(job, |other, _| {
                    other != machine && streak_of(other).is_none_or(|streak| !streak.cannot_start)
                })
        };

        // A faulty machine could have caused these ends.
        let is_suspect = match reason {
            _ if is_store_late => false,
            _ if reason.is_failed_setup() => self.has_started_a_task(job) && may_start_elsewhere(),
            EndReason::Exited { exit, .. } => exit.code != Some(0) && !exit.out_of_memory,
            EndReason::StartFailed(detail)
                if allocation.launch().is_some_and(|own| own.lacks_input(detail)) =>
            {
                false
            }
            EndReason::MaxDuration | EndReason::StartFailed(_) => !reason.has_unusable_image(),
            _ => false,
        };

        // An excused failure uses up no retry, because the evidence points at the machine.
        let has_problem = self.state.machine_health(machine).is_some_and(|health| health.problem.is_some());
        let is_machine_bad = || {
            streak_of(machine).is_some_and(|streak| streak.excuses(self.state.now))
                && self.has_better_machines(job, |other| other == machine)
        };
        let is_excused = is_suspect
            && match cause {
                AttemptCause::SetupFailed => true,
                AttemptCause::StartFailed => has_problem || may_start_elsewhere(),
                AttemptCause::Exited => has_problem || is_machine_bad(),
                _ => is_machine_bad(),
            };

        let returns_as = self.state.task_managers.get(machine).and_then(|known| known.condition_on_return());
        let ran_for_ms = self.state.now.0.saturating_sub(allocation.granted_at.0);
        Verdict {
            cause,
            is_excused: is_excused || is_store_late,
            suspect: is_suspect.then(|| machine.clone()),
            interruption_points: cause
                .interruption_points(ran_for_ms, returns_as == Some(Condition::Drained)),
        }
    }

    /// Whether the batch's set-up has therefore succeeded on some machine.
    fn has_started_a_task(&self, job: &JobId) -> bool {
        let has_started =
            |id: &AllocationId| self.state.allocations.get(id).is_some_and(|held| !held.is_setting_up());
        self.batch_of(job).is_some_and(|batch| batch.has_run || batch.running.values().any(has_started))
    }

    fn record_attempt(&mut self, allocation: &Allocation, ended: &EndedAttempt, results_stored: bool) {
        let Some(verdict) = &ended.verdict else { return };
        let is_cancelled =
            self.batch_of(&allocation.job).is_some_and(|batch| batch.is_cancelling(ended.index));
        let exit = if let EndReason::Exited { exit, .. } = &ended.reason { Some(exit) } else { None };
        let result = if is_cancelled { None } else { ended.result() };

        let record = AttemptRecord {
            allocation: ended.allocation,
            started_at: allocation.granted_at,
            duration_ms: ended.at.0.saturating_sub(allocation.granted_at.0),
            task: ended.index,
            attempt: ended.attempt,
            machine: 0,
            memory_peak_kib: 0,
            exit: exit.map_or(ProcessExit::Unknown, |exit| ProcessExit::new(exit.code, exit.signal)),
            cause: if is_cancelled { AttemptCause::Cancelled } else { verdict.cause },
            outcome: match result {
                Some(AttemptResult::Succeeded) => AttemptOutcome::Succeeded,
                Some(AttemptResult::Failed | AttemptResult::NotStarted) => AttemptOutcome::Failed,
                Some(AttemptResult::Interrupted) | None => AttemptOutcome::Interrupted,
            },
            out_of_memory: exit.is_some_and(|exit| exit.out_of_memory),
            left_processes: false,
            results_stored,
            cpu_ms: 0,
            size: 0,
        };

        let size = if self.state.feature_level() >= FeatureLevel::SIX {
            Some(AttemptSize::from_profile(&allocation.profile, allocation.work.as_deref()))
        } else {
            None
        };
        self.state.attempts.add(&allocation.job, &ended.task_manager, size, record, ATTEMPT_RECORDS_MAX);
    }

    /// Marks each member of a gang as interrupted if its outcome differs from that of the whole attempt.
    fn align_member_outcomes(&mut self, job: &JobId, attempt: u32, outcome: AttemptOutcome) {
        let members =
            self.batch_of(job).map_or(1, |batch| usize::try_from(batch.unit_size()).unwrap_or(usize::MAX));
        let Some(history) = self.state.attempts.of_job_mut(job) else { return };

        let newest = history.records.iter().rev().take(members);
        let differing = newest.filter(|(_, record)| record.attempt == attempt && record.outcome != outcome);
        for number in differing.map(|(number, _)| *number).collect::<Vec<_>>() {
            if let Some(record) = history.records.get_mut(&number) {
                record.outcome = AttemptOutcome::Interrupted;
            }
        }
    }

    /// Applies a report together with what its agent knows of the ends of tasks.
    pub(crate) fn report_with_ends(
        &mut self,
        (id, epoch): (&TaskManagerId, Epoch),
        started: &[AllocationId],
        failed: &[FailedWork],
        exited: &[(AllocationId, Exit)],
        ends: &[ProcessEnd],
    ) -> Result<Reply, Rejection> {
        let reported_count = started.len() + failed.len() + exited.len();
        check_length("allocation_ids", reported_count, limits::ALLOCATIONS_PER_REQUEST_MAX)?;
        check_length("ends", ends.len(), limits::ALLOCATIONS_PER_REQUEST_MAX)?;
        for text in ends.iter().filter_map(|end| end.termination_message.as_ref()) {
            check_length("termination_message", text.len(), limits::TERMINATION_MESSAGE_BYTES_MAX)?;
        }
        self.living(id, epoch)?;

        // Compute the CPU use now, because the steps below remove the allocations.
        let measure = |end: &ProcessEnd| {
            Some((end.allocation, self.cpu_use(self.held_by(id, end.allocation)?, end.cpu_ms?)?))
        };
        let cpu_uses: std::collections::BTreeMap<_, _> = ends.iter().filter_map(measure).collect();

        // Apply the exact ends first, because `failed` and `exited` have only approximate reasons.
        for end in ends {
            if let Some((reason, cause)) = self.stop_reason_and_cause(id, end) {
                let task_end = TaskEnd { cause: Some((&reason, cause)), ..TaskEnd::default() };
                self.end_stopped_with(end.allocation, reason.clone(), task_end);
            } else if end.results_stored && end.has_finished() {
                self.end_with_results(id, end);
            }
        }

        let failed = failed.iter().map(|work| (work.allocation, work.cause, work.detail.clone())).collect();
        let reply = self.report((id, epoch), started, failed, exited)?;

        // The end of its process completes the stop of an evicted task.
        for end in ends {
            if self.held_by(id, end.allocation).is_some_and(|held| held.stopping().is_some()) {
                let task_end = TaskEnd { process: Some(end), ..TaskEnd::default() };
                self.end_stopped_with(end.allocation, EndReason::NotHeld, task_end);
            }
            self.complete_record(id, end);
        }

        for (allocation, (payer, used)) in cpu_uses {
            if !self.state.allocations.contains_key(&allocation) {
                self.note_use(&payer, &used);
            }
        }
        Ok(reply)
    }

    /// Ends a task whose results are stored. It succeeds even if its time limit passed during the upload.
    fn end_with_results(&mut self, machine: &TaskManagerId, end: &ProcessEnd) {
        let Some(held) = self.held_by(machine, end.allocation) else { return };
        let exit = Arc::new(Exit { code: Some(0), ..Exit::default() });
        let reason = EndReason::Exited { exit, requirement: held.requirement.clone() };

        self.activate(machine, end.allocation);
        let task_end = TaskEnd { process: Some(end), ..TaskEnd::default() };
        self.end_allocations_with([end.allocation], &reason, task_end);
    }

    fn held_by(&self, machine: &TaskManagerId, id: AllocationId) -> Option<&Allocation> {
        self.state.allocations.get(&id).map(|held| &**held).filter(|held| held.task_manager == *machine)
    }

    /// The reason for a living allocation whose process was stopped on its machine.
    fn stop_reason_and_cause(
        &self,
        machine: &TaskManagerId,
        end: &ProcessEnd,
    ) -> Option<(EndReason, AttemptCause)> {
        let held = self.held_by(machine, end.allocation)?;
        Some(match end.stopped_by? {
            StoppedBy::Cluster => return None,
            StoppedBy::TimeLimit => (EndReason::MaxDuration, AttemptCause::MaxDuration),
            StoppedBy::Notice => {
                let is_drain = self.state.stop_notice(held) == Some(StopNotice::Drain);
                let reason = held.revocation.clone().map_or(EndReason::DrainDeadline, EndReason::Revoked);
                (reason, if is_drain { AttemptCause::Drained } else { AttemptCause::Preempted })
            }
            StoppedBy::Agent => (EndReason::TaskManagerLeft, AttemptCause::TaskManagerLeft),
            StoppedBy::Lease => (EndReason::TaskManagerFenced, AttemptCause::TaskManagerFenced),
            StoppedBy::Supervisor => (EndReason::TaskManagerLeft, AttemptCause::SupervisorStopped),
            StoppedBy::SupervisorLoss => (EndReason::TaskManagerLeft, AttemptCause::SupervisorLost),
            StoppedBy::Crash => (EndReason::TaskManagerRestarted, AttemptCause::TaskManagerRestarted),
        })
    }

    /// Adds the agent's details of a process to the record of its ended attempt.
    fn complete_record(&mut self, machine: &TaskManagerId, end: &ProcessEnd) {
        let ended =
            self.state.ended_allocation(end.allocation).filter(|ended| ended.task_manager == *machine);
        let Some(job) = ended.map(|ended| ended.job.clone()) else { return };
        let cpu_ms = if self.state.feature_level() >= FeatureLevel::SIX { end.cpu_ms } else { None };
        let Some(history) = self.state.attempts.of_job_mut(&job) else { return };

        let found = history
            .records
            .iter()
            .rev()
            .take(SEARCHED_RECORDS_MAX)
            .find(|(_, record)| record.allocation == end.allocation)
            .map(|(number, _)| *number);
        let Some(record) = found.and_then(|number| history.records.get_mut(&number)) else { return };

        if record.exit == ProcessExit::Unknown {
            record.exit = ProcessExit::new(end.code, end.signal);
            record.out_of_memory = end.out_of_memory;
        }
        record.memory_peak_kib = u32::try_from(end.memory_peak_bytes.div_ceil(1024)).unwrap_or(u32::MAX);
        // A stored 0 means that the time was not measured.
        record.cpu_ms = cpu_ms.map_or(0, |ms| ms.max(1));
        // An agent may repeat its report.
        if end.left_processes && !record.left_processes {
            record.left_processes = true;
            history.with_left_processes = history.with_left_processes.saturating_add(1);
        }
        if let Some(text) = &end.termination_message {
            self.state.attempts.add_message(&job, end.allocation, text);
        }
    }
}
