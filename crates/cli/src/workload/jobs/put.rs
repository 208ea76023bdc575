//! `slotkeeper jobs put`.

use std::path::PathBuf;

use serde::Deserialize;
use slotkeeper_api::ids::{JobMasterId, QueueName};
use slotkeeper_api::units::DurationText;
use slotkeeper_api::workload::jobs::{Job, JobState, PutJob};
use slotkeeper_client::ClientError;

use super::details;
use crate::context::Context;
use crate::failure::Failure;
use crate::values::document::{self, Printed, PutBack};
use crate::values::source::Source;

/// Create a job, or replace its whole configuration
#[derive(Debug, clap::Args)]
pub(crate) struct Put {
    /// Job id
    #[arg(value_name = "JOB")]
    id: String,
    /// Queue that the job is charged to [default: default]
    #[arg(long)]
    queue: Option<QueueName>,
    /// Higher goes first
    #[arg(long, default_value_t = 0, allow_negative_numbers = true)]
    priority: i32,
    /// Id of the job's master
    #[arg(long, value_name = "ID")]
    job_master_id: Option<JobMasterId>,
    /// Terminate the job after this long without a heartbeat of its job master; without it the job never expires
    #[arg(long, value_name = "DURATION", value_parser = DurationText::parse, requires = "job_master_id")]
    lease: Option<DurationText>,
    /// A name for people, which need not be unique; without it a running job keeps its name
    #[arg(long)]
    name: Option<String>,
    /// From now on, show the values of the job's variables only to you and to operators
    #[arg(long)]
    private_env: bool,
    /// Take the job over as the winner of this election; a running job changes only its master and lease
    #[arg(long, value_name = "NAME", requires = "term")]
    election: Option<String>,
    /// The term in which the job master has won the election
    #[arg(long, value_name = "NUMBER", requires = "election")]
    term: Option<u64>,
    /// JSON or YAML: the body of the API, or the output of `get`; `-` is standard input
    #[arg(long, short, value_name = "FILE", conflicts_with_all = ["queue", "priority", "job_master_id", "lease", "name"])]
    file: Option<PathBuf>,
}

/// The content of a file. `get` prints the lease as `lease_ms`.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct JobFile {
    queue: Option<QueueName>,
    priority: i32,
    job_master_id: Option<JobMasterId>,
    lease: Option<DurationText>,
    lease_ms: Option<u64>,
    #[serde(deserialize_with = "slotkeeper_api::cluster::settings::given")]
    name: Option<Option<String>>,
}

impl PutBack for JobFile {
    const REPORTED: &[&str] = &[
        "job_id",
        "owner",
        "owner_only",
        "status",
        "state",
        "end_reason",
        "finished_at",
        "epoch",
        "requirements_version",
        "slots_allocated",
        "slots_pending",
        "used",
        "created_at",
        "allocations",
        "usage",
        "images",
        "batch",
        "batch_details",
        "batch_usage",
        "missing_results",
    ];
}

pub(super) async fn run(put: &Put, context: &Context) -> Result<(), Failure> {
    let (request, source) = request(put)?;
    if let (Some(election), Some(term)) = (&put.election, put.term) {
        let job = context.client.take_over_job(&put.id, &request, election, term).await;
        let job = job.map_err(|error| source.failure(error, Failure::from))?;
        context.printer.data(&job, |job| details(job).render());
        return Ok(());
    }

    let before = match context.client.job(&put.id).await {
        Ok(job) => Some(job).filter(|job| job.state == JobState::Running),
        Err(ClientError::Refused(problem)) if problem.status == 404 => None,
        Err(error) => return Err(error.into()),
    };
    if let Some(before) = &before {
        confirm_loss(before, &request, context)?;
    }
    let job = context.client.put_job(&put.id, &request).await;
    let job = job.map_err(|error| source.failure(error, Failure::from))?;
    context.printer.data(&job, |job| details(job).render());
    for change in before.iter().flat_map(|before| side_effects(before, &job)) {
        context
            .printer
            .talk(&format!("note: job `{}` {change}; `jobs set` changes only what it names", put.id));
    }
    Ok(())
}

fn request(put: &Put) -> Result<(PutJob, Source), Failure> {
    let Some(file) = &put.file else {
        let spec = PutJob {
            queue: put.queue.clone(),
            priority: put.priority,
            job_master_id: put.job_master_id.clone(),
            lease: put.lease,
            name: put.name.clone().map(Some),
            private_env: put.private_env,
        };
        return Ok((spec, Source::default()));
    };
    let (Printed(JobFile { queue, priority, job_master_id, lease, lease_ms, name }), source) =
        document::read_with_source(file)?;
    if lease.is_some() && lease_ms.is_some() {
        return Err(Failure::usage(format!(
            "`{}`: `lease` and `lease_ms` are both set; keep one",
            file.display()
        )));
    }
    let lease = lease.or(lease_ms.map(|ms| DurationText { ms }));

    let spec = PutJob { queue, priority, job_master_id, lease, name, private_env: put.private_env };
    Ok((spec, source))
}

/// A put resets what it does not name. A change of priority must not remove the job master or the lease
/// unnoticed.
fn confirm_loss(job: &Job, request: &PutJob, context: &Context) -> Result<(), Failure> {
    let master = job.job_master_id.as_ref().filter(|_| request.job_master_id.is_none());
    let lease = job.lease_ms.filter(|_| request.lease.is_none());
    let gone: Vec<String> = master
        .map(|master| format!("its job master `{master}`"))
        .into_iter()
        .chain(lease.map(|ms| format!("its lease of {}", DurationText { ms })))
        .collect();
    if gone.is_empty() {
        return Ok(());
    }
    context.confirm(&format!("Take {} from job `{}`, which runs?", gone.join(" and "), job.job_id))
}

/// What a put has moved or reset.
fn side_effects(before: &Job, after: &Job) -> impl Iterator<Item = String> {
    let moved = (before.queue != after.queue)
        .then(|| format!("moved from queue `{}` to `{}`", before.queue, after.queue));
    let reset = (before.priority != 0 && after.priority == 0)
        .then(|| format!("went from priority {} to 0", before.priority));
    moved.into_iter().chain(reset)
}
