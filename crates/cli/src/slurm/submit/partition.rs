//! Submits a job to one partition, and takes it back if it can never run there.

use slotkeeper_api::ProblemCode;
use slotkeeper_api::framework::constraints::Constraint;
use slotkeeper_api::ids::{JobId, QueueName};
use slotkeeper_api::workload::batches::{BatchRequest, InputFile};
use slotkeeper_api::workload::job_options::TimeLimit;
use slotkeeper_api::workload::launchers::LauncherOffers;
use slotkeeper_api::workload::listings::Machine;
use slotkeeper_api::workload::submission::Submitted;
use slotkeeper_base::terminal::printable;
use slotkeeper_client::ClientError;
use slotkeeper_slurm_daemon::{node_folder, text};

use super::demand::Demand;
use super::size::{self, Size};
use super::{Script, add_dependencies, constraints, describe, launch, mail, request, variables};
use crate::context::Context;
use crate::failure::Failure;
use crate::slurm::getopt::ParsedOptions;
use crate::slurm::refused;
use crate::workload::job_options::placeholder_launcher;
use crate::workload::new_job::{NewJob, submit_directly};

const PARTITION_VARIABLE: &str = "SLURM_JOB_PARTITION";

pub(super) async fn submit_to(
    partition: Option<&str>,
    mut job: NewJob,
    (given, demand): (&ParsedOptions, &Demand),
    script: Option<&Script>,
    context: &Context,
) -> Result<JobId, Failure> {
    job.queue =
        partition.map(|name| QueueName::new(name).map_err(|_| invalid_partition(name))).transpose()?;
    if given.read("time", text::time_limit)? == Some(0) {
        refuse_if_time_is_limited(&job, context).await?;
    }

    // The tasks of an array may share an exclusive machine, so only a number keeps them apart.
    let names_all_memory =
        demand.wants_all_memory() && (given.has("array") || has_default_memory(&job, context).await?);
    let demand = &Demand { names_all_memory, ..demand.clone() };

    let constraints = constraints(given, demand)?;
    let mut machines = Vec::new();
    if size::needs_machines(given, demand)? {
        let (queue, offers) = offers(&job, context).await?;
        offers.command_launcher().map_err(refused)?;
        machines = machines_for(&queue, &constraints, context).await?;
    }
    let size = Size::of(given, demand, &machines)?;

    let description = describe(given, &size, script)?;
    let mut variables = variables(given, &size, job.name.as_deref().unwrap_or_default(), script.is_some())?;
    let unresolved = launch(placeholder_launcher(), &description, variables.clone(), script)?;
    let mut request = request(given, &size, unresolved, constraints.clone())?;
    add_dependencies(given, &job, &mut request, context).await?;
    let mut work = (request, script.map(|script| script.files.clone()).unwrap_or_default());

    // `srun` and `salloc` need the partition among the packed variables, which the server cannot change.
    let mut submitted = None;
    if script.is_some() {
        let mut submission = job.submission(None, Some(&work));
        submission.choose_launcher = true;
        submission.queue_variable = Some(PARTITION_VARIABLE.to_owned());
        submitted = submit_directly(&submission, context).await.map_err(failure)?;
    }
    let Submitted { job_id: id, could_fit, .. } = match submitted {
        Some(submitted) => submitted,
        None => {
            let (queue, offers) = offers(&job, context).await?;
            variables.set(PARTITION_VARIABLE, queue);
            work.0.launch =
                launch(offers.command_launcher().map_err(refused)?, &description, variables, script)?;
            send_with_allowed_grace(&job, work, context).await?
        }
    };

    if could_fit != Some(true) && !may_get_machines(&job, &size, &constraints, context).await {
        refuse_if_never_fits(id.as_str(), given, context).await?;
    }
    given.warn_of_ignored();
    mail::warn_of_missing_mail(given, context).await;
    Ok(id)
}

/// A job that asks for no time limit would otherwise get the queue's, and be stopped unexpectedly.
async fn refuse_if_time_is_limited(job: &NewJob, context: &Context) -> Result<(), Failure> {
    let (queue, _) = offers(job, context).await?;
    let limits = context.client.queue(queue.as_str()).await?.effective_limits;
    let hint = match (limits.time_max, limits.time_default) {
        (Some(TimeLimit(maximum)), _) => format!("the time_max of queue `{queue}` is {maximum}"),
        (None, Some(_)) => format!("queue `{queue}` has a time_default, so give `--time` a duration"),
        (None, None) => return Ok(()),
    };
    Err(refused("Requested time limit is invalid (missing or exceeds some limit)").with_hint(hint))
}

async fn has_default_memory(job: &NewJob, context: &Context) -> Result<bool, Failure> {
    let (queue, _) = offers(job, context).await?;
    Ok(context.client.queue(queue.as_str()).await?.effective_limits.memory_per_core_default.is_some())
}

/// The job's queue, and what it may use.
async fn offers(job: &NewJob, context: &Context) -> Result<(QueueName, LauncherOffers), Failure> {
    let offers = context.client.launchers(job.queue.as_ref()).await.map_err(|error| {
        match (error.code(), &job.queue) {
            (Some(ProblemCode::UnknownQueue), Some(queue)) => invalid_partition(queue.as_str()),
            _ => error.into(),
        }
    })?;
    let queue = job.queue.as_ref().or(offers.default_queue.as_ref()).cloned();
    Ok((queue.ok_or_else(|| refused("the server names no default partition"))?, offers))
}

/// An empty fleet may only be starting, and a drained or lost machine may return.
async fn may_get_machines(job: &NewJob, size: &Size, constraints: &[Constraint], context: &Context) -> bool {
    let Ok((queue, offers)) = offers(job, context).await else { return true };
    if offers.pools == 0 && offers.items.iter().all(|offer| offer.task_managers == 0) {
        return true;
    }

    let all = machines_for(&queue, constraints, context).await.unwrap_or_default();
    size.fits_on(&all) && !size.fits_on(size::in_service(&all))
}

async fn send_with_allowed_grace(
    job: &NewJob,
    mut work: (BatchRequest, Vec<InputFile>),
    context: &Context,
) -> Result<Submitted, Failure> {
    match send_job(job, &work, context).await {
        Err(failure) if failure.message.contains("stop_grace_max") => {
            work.0.stop_grace = None;
            send_job(job, &work, context).await
        }
        sent => sent,
    }
}

fn failure(error: ClientError) -> Failure {
    match error.code() {
        Some(ProblemCode::UnknownJob) => refused(format!("Job dependency problem: {error}")),
        Some(_) => error.into(),
        None => Failure::from(error).with_hint("`sacct` shows whether it was submitted"),
    }
}

async fn machines_for(
    queue: &QueueName,
    constraints: &[Constraint],
    context: &Context,
) -> Result<Vec<Machine>, Failure> {
    let mut machines = context.client.machines().await?.items;
    machines.retain(|machine| {
        machine.queues.contains(queue) && constraints.iter().all(|own| machine.satisfies(own))
    });
    Ok(machines)
}

async fn send_job(
    job: &NewJob,
    work: &(BatchRequest, Vec<InputFile>),
    context: &Context,
) -> Result<Submitted, Failure> {
    context.client.submit_job(&job.submission(None, Some(work))).await.map_err(failure)
}

async fn refuse_if_never_fits(id: &str, given: &ParsedOptions, context: &Context) -> Result<(), Failure> {
    let never_fits = context.client.batch(id).await.ok().and_then(|batch| batch.never_fits);
    let Some(found) = never_fits.filter(|found| found.job_id.as_str() == id) else { return Ok(()) };

    context.client.delete_job(id).await?;
    Err(size::unavailable(given).with_hint(printable(&found.detail)))
}

fn invalid_partition(name: &str) -> Failure {
    let hint = match node_folder() {
        Some(_) => {
            "a job's token is for its own queue; for another, `unset SLOTKEEPER_SERVERS SLOTKEEPER_TOKEN_FILE`"
        }
        None => "`sinfo` lists them",
    };
    refused(format!("invalid partition specified: {}", printable(name))).with_hint(hint)
}
