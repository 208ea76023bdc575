//! The jobs that one command acts on: by their ids, or by a filter.

use std::collections::BTreeMap;

use slotkeeper_api::ids::JobId;
use slotkeeper_api::moment::Moment;
use slotkeeper_api::workload::batches::BatchStatus;
use slotkeeper_api::workload::jobs::{Job, JobState};
use slotkeeper_api::workload::listings::{BatchField, BatchFields, JOB_IDS_MAX, ListedBatch};

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::workload::runs;
use crate::workload::waves::Waves;

/// All of these must hold.
#[derive(Debug, Clone, Default, clap::Args)]
pub(crate) struct Filter {
    /// Only jobs of this queue
    #[arg(long)]
    queue: Option<String>,
    /// Only jobs in this state; a batch that has ended is finished, and `jobs list` also counts a waiting one
    /// as running
    #[arg(long, value_enum)]
    state: Option<State>,
    /// Only jobs with this name
    #[arg(long)]
    name: Option<String>,
    /// Only jobs of this owner
    #[arg(long)]
    owner: Option<String>,
    /// Only your own jobs
    #[arg(long, conflicts_with = "owner")]
    mine: bool,
    /// Leave out jobs that ended before this: a duration such as `7d`, or a date in UTC such as `2026-01-31`
    #[arg(long, value_name = "WHEN")]
    since: Option<Moment>,
    /// Only jobs that ended before this duration or date
    #[arg(long, value_name = "WHEN")]
    before: Option<Moment>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum State {
    Running,
    Finished,
    Waiting,
    Succeeded,
    Failed,
    Cancelled,
}

impl State {
    /// `None` for the states that a job without a batch can have too.
    fn batch_status(self) -> Option<BatchStatus> {
        match self {
            Self::Running | Self::Finished => None,
            Self::Waiting => Some(BatchStatus::Waiting),
            Self::Succeeded => Some(BatchStatus::Succeeded),
            Self::Failed => Some(BatchStatus::Failed),
            Self::Cancelled => Some(BatchStatus::Cancelled),
        }
    }

    fn has_ended(self) -> bool {
        !matches!(self, Self::Running | Self::Waiting)
    }

    fn includes(self, job: &Job) -> bool {
        match self.batch_status() {
            Some(BatchStatus::Waiting) => job.is_waiting(),
            Some(status) => job.batch.as_ref().is_some_and(|batch| batch.status == status && !batch.skipped),
            None if self == Self::Running => job.is_active(),
            None => !job.is_active(),
        }
    }
}

impl Filter {
    /// The matching jobs, sorted by id. With `skips_lost`, a lost history file is no error.
    pub(super) async fn jobs(&self, context: &Context, skips_lost: bool) -> Result<Vec<Job>, Failure> {
        let state = match self.state {
            None | Some(State::Finished) => None,
            // The API calls a job running until the job is deleted or expires.
            Some(_) => Some("running".to_owned()),
        };
        let owner = if self.mine { Some(own_name(context).await?) } else { self.owner.clone() };
        let parameters = [
            ("queue", self.queue.clone()),
            ("state", state),
            ("ended", self.state.map(|state| state.has_ended().to_string())),
            ("status", self.state.and_then(State::batch_status).map(|status| status.as_str().to_owned())),
            ("owner", owner),
            ("job_name", self.name.clone()),
            ("since", self.since.map(|since| since.to_string())),
            ("before", self.before.map(|before| before.to_string())),
            ("skip_lost", skips_lost.then(|| "true".to_owned())),
        ];

        let mut jobs = context.client.jobs_matching(&parameters).await?;
        jobs.retain(|job| self.state.is_none_or(|state| state.includes(job)));

        // Job 9 comes before job 10.
        jobs.sort_by_cached_key(|job| (job.job_id.as_str().parse::<u64>().ok(), job.job_id.clone()));
        jobs.dedup_by(|left, right| left.job_id == right.job_id);
        Ok(jobs)
    }
}

async fn own_name(context: &Context) -> Result<String, Failure> {
    let own = context.client.whoami().await?;
    if own.token_id.is_empty() {
        return Err(Failure::usage(
            "`--mine` needs a token, and this cluster gives jobs no owner without one",
        ));
    }
    Ok(own.user.unwrap_or(own.name))
}

/// Ids, or a filter.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Selection {
    /// Ids of jobs or pipelines; without any, the options choose among the jobs with a batch
    #[arg(value_name = "JOB", required_unless_present = "Filter", conflicts_with = "Filter")]
    #[arg(value_parser = plain_text)]
    ids: Vec<String>,
    #[command(flatten)]
    filter: Filter,
}

fn plain_text(id: &str) -> Result<String, &'static str> {
    if id.contains(char::is_control) { Err("an id has no control character") } else { Ok(id.to_owned()) }
}

impl Selection {
    /// The id, if exactly one was given.
    pub(crate) fn only(&self) -> Option<&str> {
        match self.ids.as_slice() {
            [id] => Some(id.as_str()),
            _ => None,
        }
    }

    pub(crate) fn is_filter(&self) -> bool {
        self.ids.is_empty()
    }

    /// A filter that matches nothing is an error, because it is more often a mistake than not.
    pub(crate) async fn ids(&self, context: &Context) -> Result<Vec<String>, Failure> {
        if context.idempotency_key.is_some() && self.only().is_none() {
            return Err(Failure::usage("`--idempotency-key` is for one job"));
        }
        if !self.is_filter() {
            return Ok(self.ids.clone());
        }

        // A lost history file is an error, because the command would act on only some of the jobs.
        let skips_lost = false;
        let jobs = self.filter.jobs(context, skips_lost).await?;
        let selected = jobs.iter().filter(|job| self.acts_on(job));
        let ids: Vec<_> = selected.map(|job| job.job_id.to_string()).collect();
        if ids.is_empty() {
            return Err(Failure::new(Exit::Refused, "no job with a batch matches the filter"));
        }
        Ok(ids)
    }

    /// Whether a command acts on a job that matches the filter.
    fn acts_on(&self, job: &Job) -> bool {
        if job.state != JobState::Running || job.batch.is_none() {
            return false;
        }
        match self.filter.state {
            // `jobs list` counts a waiting batch as running, but a user would not expect it to be cancelled.
            Some(State::Running) => !State::Waiting.includes(job),
            _ => true,
        }
    }
}

/// `job 7`, or `the 12 jobs 1, 2, ...`.
pub(crate) fn named(ids: &[String]) -> String {
    const NAMED_MAX: usize = 10;
    let more = if ids.len() > NAMED_MAX { ", ..." } else { "" };
    match ids {
        [only] => format!("job `{only}`"),
        _ => format!("the {} jobs {}{more}", ids.len(), ids[..ids.len().min(NAMED_MAX)].join(", ")),
    }
}

/// How a command goes through its jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pace {
    /// For a command that waits, or that lets jobs start. Those get their slots in the given order.
    OneByOne,
    /// For a command that stops jobs. Neighbours with the same [`Standing`] go together.
    InWaves,
}

/// Jobs with the same standing can be stopped in any order. None of them awaits the end of another, and
/// none waits for a slot that another would free.
#[derive(PartialEq)]
struct Standing {
    has_waiting_tasks: bool,
    dependencies: Vec<JobId>,
}

impl Standing {
    /// `None` for a batch that both holds slots and waits for some.
    fn new(batch: ListedBatch) -> Option<Self> {
        let has_waiting_tasks = batch.progress.waiting > 0;
        if has_waiting_tasks && batch.progress.running > 0 {
            return None;
        }
        let dependencies = batch.dependencies.into_iter().map(|other| other.job_id).collect();
        Some(Self { has_waiting_tasks, dependencies })
    }
}

/// Leaves out pipelines, jobs without a batch, and the job that runs this command, whose stop ends it.
async fn standings(ids: &[String], context: &Context) -> BTreeMap<String, Standing> {
    let own_job = std::env::var("SLOTKEEPER_JOB_ID").ok();
    let others = ids.iter().filter(|id| JobId::new(id).is_ok() && own_job.as_ref() != Some(*id));
    let named: Vec<_> = others.map(|id| ("job_ids", id.clone())).collect();
    let also_ended = [("since", "1970-01-01".to_owned()), ("skip_lost", "true".to_owned())];
    let fields = BatchFields::from_iter([BatchField::Dependencies]).parameters();

    let mut standings = BTreeMap::new();
    for some in named.chunks(JOB_IDS_MAX) {
        // The remaining jobs then go one by one, and their writes report what is wrong.
        let parameters = [some, &also_ended[..]].concat();
        let Ok(batches) = context.client.all_batches_narrowed(&parameters, &fields).await else { break };
        for batch in batches {
            let id = batch.job_id.to_string();
            standings.extend(Standing::new(batch).map(|standing| (id, standing)));
        }
    }
    standings
}

/// Runs `act` for each job, also after a failure. For programs, several answers are printed as one list.
pub(crate) async fn for_each<T: serde::Serialize>(
    selection: &Selection,
    ids: &[String],
    pace: Pace,
    context: &Context,
    act: impl AsyncFn(&str) -> Result<(T, String), Failure>,
) -> Result<(), Failure> {
    if let Some(id) = selection.only() {
        let (answer, sentence) = act(id).await?;
        context.printer.done(&answer, &sentence);
        return Ok(());
    }

    // The first two waves are too small to repay the request for the standings.
    let mut standings =
        if pace == Pace::InWaves && ids.len() > 3 { standings(ids, context).await } else { BTreeMap::new() };
    // A repeated id finds no standing, and so follows its first write.
    let mut waves = Waves::new(ids, |id| standings.remove(id), context.deadline);

    let mut answers = Vec::new();
    let mut failures = Vec::new();
    while let Some(wave) = waves.next(async |id: &String| act(id).await).await {
        for (id, outcome) in wave {
            match outcome {
                Ok((_, sentence)) if context.printer.is_for_people() => context.printer.talk(&sentence),
                Ok((answer, _)) => answers.push(answer),
                Err(failure) => {
                    let failure = runs::name_stages(failure, context).await;
                    context.printer.failure(&failure);
                    failures.push((id.clone(), failure.exit));
                }
            }
        }
    }
    if !context.printer.is_for_people() {
        context.printer.data(&answers, |_| String::new());
    }

    // The first failure decides the exit status.
    let Some(&(_, exit)) = failures.first() else { return Ok(()) };
    let failed: Vec<_> = failures.into_iter().map(|(id, _)| id).collect();
    Err(Failure::new(exit, format!("this has not succeeded for {}", named(&failed))))
}
