//! `slotkeeper jobs set`.

use slotkeeper_api::ids::{JobMasterId, QueueName};
use slotkeeper_api::units::DurationText;
use slotkeeper_api::workload::batch_controls::{BatchPatch, JobTimeLimit};
use slotkeeper_api::workload::batches::BatchStatus;
use slotkeeper_api::workload::job_options::TimeLimit;
use slotkeeper_api::workload::jobs::PatchJob;
use slotkeeper_api::workload::pipelines::Pipeline;
use slotkeeper_base::clock::{Clock as _, SystemClock};

use super::details;
use crate::context::Context;
use crate::failure::Failure;
use crate::workload::batch::pipeline;
use crate::workload::runs::{self, Named, StageFailures};
use crate::workload::services;

/// Change the named fields of a running job
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("fields").required(true).multiple(true))]
pub(crate) struct Set {
    /// Job id; with only `--queue` and `--priority`, also the id of a pipeline
    #[arg(value_name = "JOB")]
    id: String,
    /// Move the job to this queue; it must hold no slots
    #[arg(long, group = "fields")]
    queue: Option<QueueName>,
    /// Higher goes first
    #[arg(long, group = "fields", allow_negative_numbers = true)]
    priority: Option<i32>,
    /// The most tasks of its batch that run at a time; a lower number stops no task
    #[arg(
        long,
        group = "fields",
        value_name = "COUNT",
        allow_negative_numbers = true,
        conflicts_with = "if_job_master_id"
    )]
    parallel: Option<u32>,
    /// The number of a service's replicas; it holds until the file has another number
    #[arg(long, group = "fields", value_name = "COUNT", allow_negative_numbers = true)]
    replicas: Option<u32>,
    /// The time limit of its running and later tasks, counted from each start, or `none`
    #[arg(long, group = "fields", value_name = "TIME", value_parser = time_limit, conflicts_with = "if_job_master_id")]
    time: Option<JobTimeLimit>,
    /// Make this the job's master
    #[arg(long, group = "fields", value_name = "ID")]
    job_master_id: Option<JobMasterId>,
    /// Terminate the job after this long without a heartbeat of its master
    #[arg(long, group = "fields", value_name = "DURATION", value_parser = DurationText::parse)]
    lease: Option<DurationText>,
    /// Remove the lease
    #[arg(long, group = "fields", conflicts_with = "lease")]
    no_lease: bool,
    /// Remove the job master and the lease
    #[arg(long, group = "fields", conflicts_with_all = ["job_master_id", "lease"])]
    no_job_master: bool,
    /// A name for people, which need not be unique
    #[arg(long, group = "fields")]
    name: Option<String>,
    /// Remove the name
    #[arg(long, group = "fields", conflicts_with = "name")]
    no_name: bool,
    /// Change nothing unless this is the job's current master
    #[arg(long, value_name = "ID")]
    if_job_master_id: Option<JobMasterId>,
}

fn time_limit(text: &str) -> Result<JobTimeLimit, String> {
    let is_unlimited = ["none", "unlimited"].contains(&text.to_lowercase().as_str());
    let mut limit = JobTimeLimit::default();
    limit.time = if is_unlimited { None } else { Some(TimeLimit::parse(text)?) };
    Ok(limit)
}

/// Asks before a time limit stops a task at once. A user who types `30m` may mean 30 more minutes.
async fn confirm_stop(id: &str, limit: DurationText, context: &Context) -> Result<(), Failure> {
    let job = context.client.job(id).await?;
    let started_at = if job.batch.is_some() {
        let running = context.client.all_batch_tasks(id, Some(BatchStatus::Running)).await?;
        running.iter().filter_map(|task| Some(task.last_attempt.as_ref()?.started_at.unix_ms)).min()
    } else {
        // The start of a `run` is not recorded, and cannot be earlier than its submission.
        (job.slots_allocated > 0).then_some(job.created_at.unix_ms)
    };

    let now_ms = SystemClock.wall_ms();
    if started_at.is_none_or(|started_at| started_at.saturating_add(limit.ms) > now_ms) {
        return Ok(());
    }
    context.confirm(&format!(
        "the limit counts from the start, so it stops the tasks of `{id}` that are older than {limit} at once. Go on?"
    ))
}

/// Names, masters and leases belong to single jobs.
fn fits_all_stages(patch: &PatchJob) -> bool {
    patch.job_master_id.is_none() && patch.lease.is_none() && patch.name.is_none()
}

/// Also changes the stages that have ended, because a retry may start them again.
async fn set_stages(run: &Pipeline, patch: &PatchJob, context: &Context) -> Result<(), Failure> {
    let client = runs::client_for_changes(run, context)?;
    let mut failures = StageFailures::default();
    for stage in &run.stages {
        match client.patch_job(stage.job_id.as_str(), patch, None).await.map_err(Failure::of_what_stands) {
            Err(failure) if failure.is_unknown_job() => {}
            answer => drop(failures.keep(stage, answer)),
        }
    }

    failures.check(&format!("not all stages of pipeline `{}` are changed", run.pipeline_id))?;
    context.printer.data(run, pipeline::described);
    Ok(())
}

pub(super) async fn run(set: &Set, context: &Context) -> Result<(), Failure> {
    // Only a job master can renew a lease, so without one the job would end.
    if set.lease.is_some()
        && set.job_master_id.is_none()
        && context.client.job(&set.id).await?.job_master_id.is_none()
    {
        return Err(Failure::usage(format!("job `{}` has no job master to renew a lease", set.id))
            .with_hint("add `--job-master-id`"));
    }

    let mut patch = PatchJob::default();
    patch.queue = set.queue.clone();
    patch.priority = set.priority;
    patch.job_master_id = if set.no_job_master { Some(None) } else { set.job_master_id.clone().map(Some) };
    patch.lease = if set.no_job_master || set.no_lease { Some(None) } else { set.lease.map(Some) };
    patch.name = if set.no_name { Some(None) } else { set.name.clone().map(Some) };

    let fence = set.if_job_master_id.as_ref().map(JobMasterId::as_str);
    let changes_job = patch != PatchJob::default();
    if let Some(replicas) = set.replicas {
        if changes_job || fence.is_some() || set.parallel.is_some() || set.time.is_some() {
            return Err(Failure::usage("`--replicas` needs a command of its own"));
        }
        return services::finish(&context.client.scale_service(&set.id, replicas).await?, false, context)
            .await;
    }
    if let Some(limit) = &set.time {
        // A second write could be refused after the first has stopped tasks.
        if changes_job || set.parallel.is_some() {
            return Err(Failure::usage("`--time` needs a command of its own"));
        }
        if let Some(time) = limit.time {
            confirm_stop(&set.id, time.0, context).await?;
        }
        context.client.set_time_limit(&set.id, limit).await?;
        context.printer.talk(&match limit.time {
            Some(time) => format!("the time limit is {}, counted from the start of each task", time.0),
            None => "the tasks have no time limit".to_owned(),
        });
    }
    if set.parallel.is_some() {
        if changes_job && context.idempotency_key.is_some() {
            return Err(Failure::usage("with `--idempotency-key`, `--parallel` needs a command of its own"));
        }
        let mut patch = BatchPatch::default();
        patch.parallel = set.parallel;
        context.client.patch_batch(&set.id, &patch).await?;
    }
    let mut job = if changes_job {
        match context.client.patch_job(&set.id, &patch, fence).await {
            answer if fits_all_stages(&patch) && fence.is_none() => {
                match runs::resolve(&set.id, answer, context).await? {
                    Named::Job(job) => job,
                    Named::Run(run) => return set_stages(&run, &patch, context).await,
                }
            }
            answer => answer?,
        }
    } else {
        context.client.job(&set.id).await?
    };
    if context.printer.is_for_people() {
        // The answer to a write lacks the batch, which has the true state.
        job.batch = context.client.job(&set.id).await.ok().and_then(|read| read.batch);
    }
    context.printer.data(&job, |job| details(job).render());
    Ok(())
}
