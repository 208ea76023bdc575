//! Batches as the rows of Slurm: one for a job, for each started task of an array, and for its waiting tasks.

use std::rc::Rc;

use slotkeeper_api::moment::Moment;
use slotkeeper_api::units::DurationText;
use slotkeeper_api::workload::attempts::{Attempt, AttemptOutcome};
use slotkeeper_api::workload::batches::{BatchStatus, BatchTask};
use slotkeeper_api::workload::job_options::TaskIndexes;
use slotkeeper_api::workload::listings::{ListedBatch, SlurmSubmission};
use slotkeeper_base::terminal::printable;
use slotkeeper_slurm_daemon::accounting::Steps;
use slotkeeper_slurm_daemon::description::Description;
use slotkeeper_slurm_daemon::protocol::machines_of;

use super::super::getopt::ParsedOptions;
use super::super::refused;
use crate::context::Context;
use crate::failure::Failure;

/// How long `squeue` and `scontrol` know a job after its end.
pub(in crate::slurm) const ENDED_SECONDS: u64 = 300;
pub(in crate::slurm) const RECENTLY: Moment = Moment::Ago(DurationText { ms: ENDED_SECONDS * 1000 });
/// The longest that the cluster keeps a job.
pub(in crate::slurm) const ALWAYS: Moment = Moment::Ago(DurationText { ms: 3650 * 86_400_000 });

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::slurm) enum State {
    Pending,
    Running,
    /// It has ended, and its processes still stop. Only `squeue` shows that.
    Completing,
    Completed,
    Failed,
    Cancelled,
    Timeout,
    OutOfMemory,
}

/// The states of Slurm that no job has here. A filter may name them.
const OTHER_STATES: &str = "BF BOOT_FAIL CF CONFIGURING DL DEADLINE NF NODE_FAIL PR PREEMPTED RQ \
    REQUEUED RH REQUEUE_HOLD RS RESIZING RV REVOKED S SUSPENDED SE SPECIAL_EXIT ST STOPPED RD \
    RESV_DEL_HOLD RF REQUEUE_FED SI SIGNALING SO STAGE_OUT";

impl State {
    const ALL: [Self; 8] = [
        Self::Pending,
        Self::Running,
        Self::Completing,
        Self::Completed,
        Self::Failed,
        Self::Cancelled,
        Self::Timeout,
        Self::OutOfMemory,
    ];

    /// The short name and the long one.
    pub(super) fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Pending => ("PD", "PENDING"),
            Self::Running => ("R", "RUNNING"),
            Self::Completing => ("CG", "COMPLETING"),
            Self::Completed => ("CD", "COMPLETED"),
            Self::Failed => ("F", "FAILED"),
            Self::Cancelled => ("CA", "CANCELLED"),
            Self::Timeout => ("TO", "TIMEOUT"),
            Self::OutOfMemory => ("OOM", "OUT_OF_MEMORY"),
        }
    }

    pub(in crate::slurm) fn has_ended(self) -> bool {
        !matches!(self, Self::Pending | Self::Running | Self::Completing)
    }

    /// The states that an option names. `None` without that option.
    pub(in crate::slurm) fn of_option(
        given: &ParsedOptions,
        option: &str,
    ) -> Result<Option<Vec<Self>>, Failure> {
        let mut states = Vec::new();
        for name in given.list(option).iter().map(|name| name.to_uppercase()) {
            let is_named = |state: &Self| [state.names().0, state.names().1, "ALL"].contains(&name.as_str());
            if !Self::ALL.iter().any(is_named) && !OTHER_STATES.split(' ').any(|other| other == name) {
                return Err(refused(format!("Invalid job state specified: {}", printable(&name))));
            }
            states.extend(Self::ALL.into_iter().filter(is_named));
        }
        Ok(given.has(option).then_some(states))
    }
}

pub(in crate::slurm) struct Job {
    pub(in crate::slurm) listed: ListedBatch,
    /// `None` for a job that `slotkeeper submit` has made, and if the selection has left out `args`.
    pub(in crate::slurm) description: Option<Description>,
}

impl Job {
    pub(super) fn new(mut listed: ListedBatch) -> Self {
        let description = Description::of_command(&listed.args);

        // The server sends `slurm` only if the request has `fields`.
        if let Some(Description { user, is_array, .. }) = &description {
            listed.slurm = Some(SlurmSubmission { user: user.clone(), is_array: *is_array });
        }
        Self { listed, description }
    }

    pub(in crate::slurm) fn is_array(&self) -> bool {
        let is_by_sbatch = self.listed.slurm.as_ref().is_some_and(|submission| submission.is_array);
        is_by_sbatch || self.listed.array.is_some() || (self.listed.progress.tasks > 1 && !self.listed.gang)
    }

    pub(super) fn indexes(&self) -> Vec<u32> {
        match self.listed.array.as_ref().and_then(|array| TaskIndexes::parse(array).ok()) {
            Some(named) => named.indexes.into_iter().collect(),
            None => (0..self.listed.progress.tasks).collect(),
        }
    }

    pub(super) fn user(&self) -> &str {
        let submitter = self.listed.slurm.as_ref().map(|submission| submission.user.as_str());
        self.listed.owner.as_deref().or(submitter).unwrap_or("unknown")
    }
}

pub(in crate::slurm) struct Row {
    pub(in crate::slurm) job: Rc<Job>,
    /// One task, all members of a gang, or the tasks of an array that have not started.
    pub(in crate::slurm) tasks: Vec<u32>,
    pub(in crate::slurm) state: State,
    /// For a gang, the attempt that has failed, or else that on the first machine.
    pub(in crate::slurm) attempt: Option<Attempt>,
    pub(super) machines: Vec<String>,
    pub(super) has_processes: bool,
    /// The attempt on the first machine, which has the record of the steps.
    pub(super) first: Option<Attempt>,
    /// The processor time on all its machines. As in Slurm, it is 0 until the end.
    pub(super) cpu_ms: Option<u64>,
    /// Of a pending row, in seconds since 1970. See [`super::starts`].
    pub(super) expected_start: Option<u64>,
}

pub(in crate::slurm) async fn first_slot(job: &str, context: &Context) -> Result<u32, Failure> {
    let running = context.client.all_batch_tasks(job, Some(BatchStatus::Running)).await?;
    machines_of(&running)
        .first()
        .map(|first| first.slot)
        .ok_or_else(|| refused(format!("job {job} does not run")))
}

impl Row {
    pub(super) fn of(job: &Rc<Job>, tasks: &[BatchTask], status: BatchStatus) -> Self {
        let machines = machines_of(tasks);
        let attempts = || tasks.iter().filter_map(|task| task.last_attempt.as_ref());
        let failed = attempts().filter(|attempt| attempt.outcome == AttemptOutcome::Failed);
        let first = || {
            attempts().find(|attempt| machines.first().is_some_and(|machine| machine.slot == attempt.task))
        };
        let attempt = failed.min_by_key(|attempt| attempt.ended_at.map(|end| end.unix_ms)).or_else(first);
        let attempt = if status == BatchStatus::Waiting { None } else { attempt.cloned() };

        let state = match (status, &attempt) {
            (BatchStatus::Waiting, _) => State::Pending,
            (BatchStatus::Running, _) => State::Running,
            (BatchStatus::Succeeded, _) => State::Completed,
            (BatchStatus::Cancelled, _) => State::Cancelled,
            (_, Some(attempt)) if attempt.out_of_memory => State::OutOfMemory,
            (_, Some(attempt)) if attempt.cause.as_deref() == Some("max_duration") => State::Timeout,
            _ => State::Failed,
        };

        let first = first().cloned();
        let machines = machines.into_iter().map(|machine| machine.id).collect();
        Self {
            job: Rc::clone(job),
            tasks: tasks.iter().map(|task| task.index).collect(),
            state,
            attempt,
            machines,
            first,
            cpu_ms: if status.is_final() { attempts().map(|attempt| attempt.cpu_ms).sum() } else { Some(0) },
            expected_start: None,
            has_processes: attempts().any(|attempt| attempt.outcome == AttemptOutcome::Running),
        }
    }

    pub(super) fn unstarted(job: &Rc<Job>, tasks: Vec<u32>, state: State) -> Self {
        Self {
            job: Rc::clone(job),
            tasks,
            state,
            attempt: None,
            machines: Vec::new(),
            expected_start: None,
            has_processes: false,
            first: None,
            cpu_ms: Some(0),
        }
    }

    /// The steps of an ended attempt. `None` if their record is lost.
    pub(super) fn steps(&self) -> Option<Steps> {
        match self.first.as_ref().and_then(|first| first.termination_message.as_ref()) {
            Some(message) => serde_json::from_str(message).ok(),
            None => Some(Steps::default()),
        }
    }

    /// The status and the signal. A failure is never `0:0`.
    pub(in crate::slurm) fn exit(&self) -> (i32, i32) {
        let ended = self
            .attempt
            .as_ref()
            .map(|attempt| (attempt.exit_code.unwrap_or(0), attempt.signal.unwrap_or(0)));
        match self.state {
            State::Failed => ended.filter(|exit| *exit != (0, 0)).unwrap_or((1, 0)),
            State::OutOfMemory => (0, 125),
            _ => (0, 0),
        }
    }

    /// One row for each task of an array.
    pub(in crate::slurm) fn split(self) -> Vec<Self> {
        if self.tasks.len() == 1 || !self.job.is_array() {
            return vec![self];
        }
        self.tasks.iter().map(|task| Self::unstarted(&self.job, vec![*task], self.state)).collect()
    }
}
