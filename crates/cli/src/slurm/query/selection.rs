//! Fetches the jobs and the rows that a command of Slurm is about.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use slotkeeper_api::ids::{Name, QueueName};
use slotkeeper_api::moment::Moment;
use slotkeeper_api::workload::batches::{BatchStatus, BatchTask};
use slotkeeper_api::workload::listings::{BatchField, BatchFields, JOB_IDS_MAX, ListedBatch};
use slotkeeper_base::terminal::printable;
use slotkeeper_slurm_daemon::text::{self, JobName};

use super::super::getopt::ParsedOptions;
use super::super::refused;
use super::jobs::{ALWAYS, Job, Row, State};
use crate::context::Context;
use crate::failure::Failure;

const SINGLE_TASKS_MAX: usize = 20;
/// The members of a batch that decide its rows, with their ids and their order.
const ROW_FIELDS: [BatchField; 7] = [
    BatchField::Array,
    BatchField::EndedAt,
    BatchField::Gang,
    BatchField::Parallel,
    BatchField::Priority,
    BatchField::Slurm,
    BatchField::Tasks,
];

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
    /// Also the jobs that have ended since then.
    pub(in crate::slurm) ended_since: Option<Moment>,
    /// The states that matter. It may leave out the jobs and tasks in other states.
    pub(in crate::slurm) states: Vec<State>,
    /// The members of each batch that the command reads, beside [`ROW_FIELDS`]. `None` fetches all.
    pub(in crate::slurm) fields: Option<Vec<BatchField>>,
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
            ended_since: Some(ALWAYS),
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
            ended_since: None,
            states: Vec::new(),
            fields: None,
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
        let mut common: Vec<_> = self.ended_since.iter().map(|since| ("since", since.to_string())).collect();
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

        let narrowing = self.narrowing();
        let ids: Vec<_> = self.named_tasks().into_keys().map(|id| ("job_ids", id.to_owned())).collect();
        let mut all = Vec::new();
        if ids.is_empty() {
            all = context.client.all_batches_narrowed(&common, &narrowing).await?;
        }
        for some in ids.chunks(JOB_IDS_MAX) {
            all.extend(context.client.all_batches_narrowed(&[&common, some].concat(), &narrowing).await?);
        }
        all.sort_by_cached_key(|listed| (listed.job_id.as_str().parse::<u64>().ok(), listed.job_id.clone()));
        all.dedup_by(|left, right| left.job_id == right.job_id);

        let admits =
            |wanted: &[String], value: &str| wanted.is_empty() || wanted.iter().any(|one| one == value);
        let is_wanted = |job: &Job| {
            admits(&self.names, job.listed.name.as_deref().unwrap_or_default())
                && admits(&owners, job.user())
                && admits(&self.partitions, job.listed.queue.as_str())
        };
        Ok(all.into_iter().map(Job::new).filter(is_wanted).map(Rc::new).collect())
    }

    /// The parameters that leave out jobs and members which the command would not use.
    fn narrowing(&self) -> Vec<(&'static str, String)> {
        let statuses = self.task_statuses().iter();
        let mut parameters: Vec<_> =
            statuses.map(|status| ("task_status", status.as_str().to_owned())).collect();
        if let [queue] = &self.partitions[..]
            && QueueName::new(queue).is_ok()
        {
            parameters.push(("queue", queue.clone()));
        }

        if let Some(fields) = &self.fields {
            let mut fields = [&fields[..], &ROW_FIELDS[..]].concat();
            if !self.names.is_empty() {
                fields.push(BatchField::Name);
            }
            if !self.users.0.is_empty() {
                fields.push(BatchField::Owner);
            }
            parameters.extend(BatchFields::from_iter(fields).parameters());
        }
        parameters
    }

    /// A job has a selected row only if it has one of these statuses. Empty if any job can have one.
    fn task_statuses(&self) -> &'static [BatchStatus] {
        let may_be_pending = self.states.is_empty() || self.states.contains(&State::Pending);
        match self.states[..] {
            [State::Pending] => &[BatchStatus::Waiting],
            [State::Running] => &[BatchStatus::Running],
            _ if may_be_pending && self.machines.is_empty() => &[],
            // A job whose tasks all wait has one pending row, without a machine.
            _ => &[BatchStatus::Running, BatchStatus::Succeeded, BatchStatus::Failed, BatchStatus::Cancelled],
        }
    }

    /// For each named job, its named tasks. `None` if the whole job is named.
    fn named_tasks(&self) -> BTreeMap<&str, Option<BTreeSet<u32>>> {
        let mut named = BTreeMap::new();
        for JobName { job, tasks } in &self.ids {
            let known = named.entry(job.as_str()).or_insert_with(|| Some(BTreeSet::new()));
            match (known.as_mut(), tasks) {
                (Some(known), Some(tasks)) => known.extend(tasks.iter().copied()),
                _ => *known = None,
            }
        }
        named
    }

    /// The statuses that the server selects an array's tasks by, in the order of a task's life. `None` for
    /// all.
    fn statuses_of(&self, job: &Job) -> Option<Vec<BatchStatus>> {
        let is_only_open = self.ended_since.is_none() && job.listed.ended_at.is_none();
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
    async fn tasks_of(
        &self,
        job: &Job,
        named: Option<&BTreeSet<u32>>,
        context: &Context,
    ) -> Result<Vec<BatchTask>, Failure> {
        let (id, client) = (job.listed.job_id.as_str(), &context.client);
        let mut tasks = Vec::new();
        if let Some(named) = named
            && named.len() <= SINGLE_TASKS_MAX
        {
            for &index in named {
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
        let named_tasks = self.named_tasks();
        let jobs = self.jobs(context).await?;
        let mut rows = Vec::with_capacity(jobs.len());
        for job in jobs {
            let named = named_tasks.get(job.listed.job_id.as_str()).and_then(Option::as_ref);
            if named.is_none() || job.is_array() {
                rows.extend(rows_of(&job, self, named, context).await?);
            }
        }
        rows.retain(|row| {
            self.machines.is_empty() || row.machines.iter().any(|machine| self.machines.contains(machine))
        });
        Ok(rows)
    }
}

/// With `named`, only the rows of those tasks.
async fn rows_of(
    job: &Rc<Job>,
    selection: &Selection,
    named: Option<&BTreeSet<u32>>,
    context: &Context,
) -> Result<Vec<Row>, Failure> {
    let is_wanted = |task: u32| named.is_none_or(|named| named.contains(&task));
    let ListedBatch { progress, tasks, .. } = &job.listed;
    if progress.waiting == progress.tasks {
        let mut all = job.indexes();
        all.retain(|task| is_wanted(*task));
        return Ok(if all.is_empty() { Vec::new() } else { vec![Row::unstarted(job, all, State::Pending)] });
    }

    let mut tasks =
        if tasks.is_empty() { selection.tasks_of(job, named, context).await? } else { tasks.clone() };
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
