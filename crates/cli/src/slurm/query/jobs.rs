//! Batches as the rows of Slurm: one for a job, for each started task of an array, and for its waiting tasks.

use std::rc::Rc;

use slotkeeper_api::ids::Name;
use slotkeeper_api::workload::attempts::{Attempt, AttemptOutcome};
use slotkeeper_api::workload::batches::{BatchStatus, BatchTask};
use slotkeeper_api::workload::job_options::TaskIndexes;
use slotkeeper_api::workload::listings::{JOB_IDS_MAX, ListedBatch};
use slotkeeper_base::terminal::printable;
use slotkeeper_slurm_daemon::accounting::Steps;
use slotkeeper_slurm_daemon::description::Description;
use slotkeeper_slurm_daemon::protocol::machines_of;
use slotkeeper_slurm_daemon::text::{self, JobName};

use super::super::getopt::ParsedOptions;
use super::super::refused;
use crate::context::Context;
use crate::failure::Failure;

/// How long `squeue` and `scontrol` know a job after its end.
pub(in crate::slurm) const ENDED_SECONDS: u64 = 300;
const SINGLE_TASKS_MAX: usize = 20;
const EXPECTED_STARTS_MAX: usize = 100;
/// The longest that the cluster keeps a job.
pub(in crate::slurm) const ALWAYS_SECONDS: u64 = 3650 * 86_400;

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
    /// `None` for a job that `slotkeeper submit` has made.
    pub(in crate::slurm) description: Option<Description>,
}

impl Job {
    pub(in crate::slurm) fn is_array(&self) -> bool {
        let is_by_sbatch = self.description.as_ref().is_some_and(|description| description.is_array);
        is_by_sbatch || self.listed.array.is_some() || (self.listed.progress.tasks > 1 && !self.listed.gang)
    }

    pub(super) fn indexes(&self) -> Vec<u32> {
        match self.listed.array.as_ref().and_then(|array| TaskIndexes::parse(array).ok()) {
            Some(named) => named.indexes.into_iter().collect(),
            None => (0..self.listed.progress.tasks).collect(),
        }
    }

    pub(super) fn user(&self) -> &str {
        self.listed
            .owner
            .as_deref()
            .or(self.description.as_ref().map(|description| description.user.as_str()))
            .unwrap_or("unknown")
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
    /// Of a pending row, in seconds since 1970. See [`add_expected_starts`].
    pub(super) expected_start: Option<u64>,
}

/// Asks for the start of the pending jobs that come first. Each answer costs the leader a forecast.
///
/// Returns a line for each job with what Slurm's columns cannot say.
pub(in crate::slurm) async fn add_expected_starts(rows: &mut [Row], context: &Context) -> Vec<String> {
    let mut pending: Vec<_> = rows.iter_mut().filter(|row| row.state == State::Pending).collect();
    pending.sort_by_key(|row| std::cmp::Reverse(row.job.listed.priority));

    let mut asked = std::collections::BTreeSet::new();
    let firsts = pending.into_iter().filter(|row| asked.insert(row.job.listed.job_id.clone()));
    let mut notes = Vec::new();
    for row in firsts.take(EXPECTED_STARTS_MAX) {
        // The job may have been deleted.
        let id = row.job.listed.job_id.as_str();
        let expected = context.client.expected_start(id).await.ok();
        let Some(expected) = expected.filter(|expected| expected.basis.is_some()) else { continue };

        let mut note = format!("job {id}: {}", crate::workload::jobs::explain::start_text(&expected));
        if !expected.in_the_way.is_empty() {
            note += "; in the way: ";
            note += &slotkeeper_api::access::hidden::job_list(&expected.in_the_way);
        }
        notes.push(note);
        row.expected_start = expected.start_at.map(|at| at.unix_ms / 1000);
    }
    notes
}

pub(in crate::slurm) async fn first_slot(job: &str, context: &Context) -> Result<u32, Failure> {
    let running = context.client.all_batch_tasks(job, Some(BatchStatus::Running)).await?;
    machines_of(&running)
        .first()
        .map(|first| first.slot)
        .ok_or_else(|| refused(format!("job {job} does not run")))
}

impl Row {
    fn of(job: &Rc<Job>, tasks: &[BatchTask], status: BatchStatus) -> Self {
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

    fn unstarted(job: &Rc<Job>, tasks: Vec<u32>, state: State) -> Self {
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

#[derive(Debug, Clone, Default)]
pub(in crate::slurm) struct Users(Vec<String>);

impl Users {
    pub(in crate::slurm) fn caller() -> Self {
        Self(vec![text::unix_user()])
    }

    /// Also returns whether the cluster has tokens. Without them, a job names its user only in its command.
    async fn owners(&self, context: &Context) -> Result<(Vec<String>, bool), Failure> {
        let mut owners = self.0.clone();
        if owners.is_empty() {
            return Ok((owners, false));
        }

        // Scripts pass `$USER` or `$UID` for the caller, whose token may have another name.
        let token = context.client.whoami().await?;
        let has_tokens = !token.token_id.is_empty();
        let names_of_caller = [text::unix_user(), rustix::process::getuid().as_raw().to_string()];
        if let Some(named) = owners.iter_mut().find(|name| names_of_caller.contains(name)) {
            *named = if has_tokens { token.user.unwrap_or(token.name) } else { text::unix_user() };
        }
        Ok((owners, has_tokens))
    }
}

/// The jobs that a command is about. An empty list does not restrict.
#[derive(Debug, Clone, Default)]
pub(in crate::slurm) struct Selection {
    pub(in crate::slurm) ids: Vec<JobName>,
    pub(in crate::slurm) names: Vec<String>,
    pub(in crate::slurm) users: Users,
    pub(in crate::slurm) partitions: Vec<String>,
    pub(in crate::slurm) machines: Vec<String>,
    /// Also the jobs that have ended at most this many seconds ago.
    pub(in crate::slurm) ended_seconds: Option<u64>,
    /// The states of the tasks of arrays that matter. It may leave out the others.
    pub(in crate::slurm) states: Vec<State>,
    /// Whether a lost history file leaves its jobs out.
    pub(in crate::slurm) skips_lost: bool,
    /// Whether a filter is empty. It matches no job, because scripts pass such lists on to `scancel`.
    pub(in crate::slurm) is_empty: bool,
}

pub(in crate::slurm) fn job_names(ids: &[String]) -> Result<Vec<JobName>, Failure> {
    let parse =
        |id: &String| JobName::parse(id).ok_or_else(|| refused(format!("Invalid job id {}", printable(id))));
    ids.iter().map(parse).collect()
}

impl Selection {
    pub(in crate::slurm) fn of_job(id: &str) -> Self {
        Self {
            ids: vec![JobName { job: id.to_owned(), tasks: None }],
            ended_seconds: Some(ALWAYS_SECONDS),
            ..Self::default()
        }
    }

    /// From the options that the commands have in common.
    pub(in crate::slurm) fn of_options(given: &ParsedOptions, ids: &[String]) -> Result<Self, Failure> {
        Ok(Self {
            ids: job_names(ids)?,
            names: given.list("name"),
            users: if given.last_of(&["me", "user"]) == Some(("me", "")) {
                Users::caller()
            } else {
                Users(given.list("user"))
            },
            partitions: given.list("partition"),
            machines: super::super::submit::demand::hosts(given, "nodelist")?,
            ended_seconds: None,
            states: Vec::new(),
            skips_lost: false,
            is_empty: ["name", "user", "partition", "nodelist"].iter().any(|name| given.is_empty(name)),
        })
    }

    /// In the order of their numbers.
    pub(in crate::slurm) async fn jobs(&self, context: &Context) -> Result<Vec<Rc<Job>>, Failure> {
        if self.is_empty {
            return Ok(Vec::new());
        }

        let (owners, has_tokens) = self.users.owners(context).await?;
        let mut common: Vec<_> =
            self.ended_seconds.iter().map(|seconds| ("since", format!("{seconds}s"))).collect();
        if self.skips_lost {
            common.push(("skip_lost", "true".to_owned()));
        }
        if let [name] = &self.names[..] {
            common.push(("job_name", name.clone()));
        }
        if let [owner] = &owners[..]
            && has_tokens
            && Name::of_person(owner).is_ok()
        {
            common.push(("owner", owner.clone()));
        }

        let mut ids: Vec<_> = self.ids.iter().map(|id| ("job_ids", id.job.clone())).collect();
        ids.sort();
        ids.dedup();
        let mut all = if ids.is_empty() { context.client.all_batches(&common).await? } else { Vec::new() };
        for some in ids.chunks(JOB_IDS_MAX) {
            all.extend(context.client.all_batches(&[&common, some].concat()).await?);
        }
        all.sort_by_cached_key(|listed| (listed.job_id.as_str().parse::<u64>().ok(), listed.job_id.clone()));
        all.dedup_by(|left, right| left.job_id == right.job_id);

        let admits =
            |wanted: &[String], value: &str| wanted.is_empty() || wanted.iter().any(|one| one == value);
        let jobs =
            all.into_iter().map(|listed| Job { description: Description::of_command(&listed.args), listed });
        let is_wanted = |job: &Job| {
            admits(&self.names, job.listed.name.as_deref().unwrap_or_default())
                && admits(&owners, job.user())
                && admits(&self.partitions, job.listed.queue.as_str())
        };
        Ok(jobs.filter(is_wanted).map(Rc::new).collect())
    }

    /// The statuses that the server selects an array's tasks by, in the order of a task's life. `None` for
    /// all.
    fn statuses_of(&self, job: &Job) -> Option<Vec<BatchStatus>> {
        let is_only_open = self.ended_seconds.is_none() && job.listed.ended_at.is_none();
        if self.states.is_empty() {
            return is_only_open.then(|| vec![BatchStatus::Waiting, BatchStatus::Running]);
        }

        let progress = &job.listed.progress;
        let may_have = [
            (BatchStatus::Waiting, true, &[State::Pending][..]),
            (BatchStatus::Running, true, &[State::Running]),
            (BatchStatus::Succeeded, !is_only_open, &[State::Completed]),
            (
                BatchStatus::Failed,
                !is_only_open && progress.failed > 0,
                &[State::Failed, State::Timeout, State::OutOfMemory],
            ),
            (
                BatchStatus::Cancelled,
                !is_only_open && progress.cancelled > 0,
                &[State::Cancelled, State::Completing],
            ),
        ];
        let is_wanted = |states: &[State]| states.iter().any(|state| self.states.contains(state));
        Some(
            may_have
                .into_iter()
                .filter(|(_, may_have, states)| *may_have && is_wanted(states))
                .map(|(status, ..)| status)
                .collect(),
        )
    }

    /// At least the tasks that the selection is about. Of a large array it fetches few others.
    async fn tasks_of(&self, job: &Job, context: &Context) -> Result<Vec<BatchTask>, Failure> {
        let (id, client) = (job.listed.job_id.as_str(), &context.client);
        let named: Option<Vec<_>> =
            self.ids.iter().filter(|name| name.job == id).map(|name| name.tasks.as_ref()).collect();
        let named: Vec<u32> = named.into_iter().flatten().flatten().copied().collect();

        let mut tasks = Vec::new();
        if job.is_array() && (1..=SINGLE_TASKS_MAX).contains(&named.len()) {
            for index in named {
                tasks.extend(client.batch_task(id, index).await?);
            }
        } else if job.is_array()
            && let Some(statuses) = self.statuses_of(job)
        {
            // The later status comes first in the list, because a task may move on between two calls.
            for status in statuses {
                tasks.splice(..0, client.all_batch_tasks(id, Some(status)).await?);
            }
        } else {
            tasks = client.all_batch_tasks(id, None).await?;
        }
        tasks.sort_by_key(|task| task.index);
        tasks.dedup_by_key(|task| task.index);
        Ok(tasks)
    }

    pub(in crate::slurm) async fn rows(&self, context: &Context) -> Result<Vec<Row>, Failure> {
        let mut rows = Vec::new();
        for job in self.jobs(context).await? {
            let named = self.ids.iter().filter(|id| id.job == job.listed.job_id.as_str());
            let names_only_tasks = !self.ids.is_empty() && named.clone().all(|id| id.tasks.is_some());
            if names_only_tasks && !job.is_array() {
                continue;
            }

            let is_wanted = |task: u32| {
                self.ids.is_empty()
                    || named.clone().any(|id| id.tasks.as_ref().is_none_or(|tasks| tasks.contains(&task)))
            };
            rows.extend(rows_of(&job, self, is_wanted, context).await?);
        }
        rows.retain(|row| {
            self.machines.is_empty() || row.machines.iter().any(|machine| self.machines.contains(machine))
        });
        Ok(rows)
    }
}

async fn rows_of(
    job: &Rc<Job>,
    selection: &Selection,
    is_wanted: impl Fn(u32) -> bool,
    context: &Context,
) -> Result<Vec<Row>, Failure> {
    let ListedBatch { progress, tasks, .. } = &job.listed;
    if progress.waiting == progress.tasks {
        let mut all = job.indexes();
        all.retain(|task| is_wanted(*task));
        return Ok(if all.is_empty() { Vec::new() } else { vec![Row::unstarted(job, all, State::Pending)] });
    }

    let mut tasks = if tasks.is_empty() { selection.tasks_of(job, context).await? } else { tasks.clone() };
    if !job.is_array() {
        return Ok(vec![Row::of(job, &tasks, progress.status)]);
    }

    tasks.retain(|task| is_wanted(task.index));
    let unstarted_state = |task: &BatchTask| match task.status {
        BatchStatus::Waiting => Some(State::Pending),
        BatchStatus::Cancelled if task.last_attempt.is_none() => Some(State::Cancelled),
        _ => None,
    };
    let started = tasks.iter().filter(|task| unstarted_state(task).is_none());
    let mut rows: Vec<_> =
        started.map(|task| Row::of(job, std::slice::from_ref(task), task.status)).collect();

    for state in [State::Cancelled, State::Pending] {
        let indexes: Vec<_> =
            tasks.iter().filter(|task| unstarted_state(task) == Some(state)).map(|task| task.index).collect();
        if !indexes.is_empty() {
            rows.push(Row::unstarted(job, indexes, state));
        }
    }
    Ok(rows)
}
