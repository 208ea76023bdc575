//! `slotkeeper jobs cancel`, `hold`, `resume` and `signal`.

use slotkeeper_api::workload::batch_controls::{BatchPatch, Signalled};
use slotkeeper_api::workload::pipelines::Pipeline;
use slotkeeper_api::workload::stop::signal_name;
use slotkeeper_client::ClientError;

use super::pipeline::Changed;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::workload::jobs::selection::{self, Pace, Selection};
use crate::workload::runs::{self, Named, StageFailures};

/// Batches, or one task of each.
#[derive(Debug, clap::Args)]
pub(crate) struct Tasks {
    #[command(flatten)]
    jobs: Selection,
    /// Only this task
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    task: Option<u32>,
}

pub(crate) async fn cancel(Tasks { jobs, task }: &Tasks, context: &Context) -> Result<(), Failure> {
    let ids = jobs.ids(context).await?;
    if jobs.is_filter() {
        context.confirm(&format!("Cancel {}?", selection::named(&ids)))?;
    }
    let cancel = async |id: &str| {
        let answer = match task {
            Some(task) => {
                Ok(context.client.cancel_task(id, *task).await.map_err(|error| not_cancelled(id, error))?)
            }
            None => context.client.cancel_batch(id).await.map_err(|error| not_cancelled(id, error)),
        };
        let changed = match runs::resolve(id, answer, context).await? {
            Named::Job(batch) => Changed::Batch(Box::new(batch)),
            Named::Run(_) => Changed::Pipeline(context.client.cancel_pipeline(id).await?),
        };
        Ok(changed.with_summary())
    };
    selection::for_each(jobs, &ids, Pace::InWaves, context, cancel).await
}

/// The job of a `run` or of a service has no batch.
fn not_cancelled(id: &str, error: ClientError) -> Failure {
    match &error {
        ClientError::Refused(problem) if problem.detail.ends_with("has no batch") => Failure::from(error)
            .with_hint(format!(
                "`slotkeeper release {id} --all` stops the processes of a `run`, and keeps their output; \
                 `slotkeeper jobs delete {id}` ends any job"
            )),
        _ => error.into(),
    }
}

pub(crate) async fn hold(jobs: &Selection, hold: bool, context: &Context) -> Result<(), Failure> {
    let mut patch = BatchPatch::default();
    patch.hold = Some(hold);
    let pace = if hold { Pace::InWaves } else { Pace::OneByOne };
    let hold = async |id: &str| {
        let answer = context.client.patch_batch(id, &patch).await;
        match runs::resolve(id, answer, context).await? {
            Named::Job(batch) => Ok(Changed::Batch(Box::new(batch)).with_summary()),
            Named::Run(run) => hold_stages(run, &patch, context).await,
        }
    };
    selection::for_each(jobs, &jobs.ids(context).await?, pace, context, hold).await
}

async fn hold_stages(
    run: Pipeline,
    patch: &BatchPatch,
    context: &Context,
) -> Result<(Changed, String), Failure> {
    let client = runs::client_for_changes(&run, context)?;
    let holds = patch.hold == Some(true);
    let state = if holds { "on hold" } else { "resumed" };
    let id = &run.pipeline_id;

    // The last stage goes first, so that the end of an earlier one cannot start it meanwhile.
    let mut failures = StageFailures::default();
    let mut changed = Vec::new();
    for stage in run.stages.iter().rev().filter(|stage| runs::is_unfinished(stage)) {
        let job = stage.job_id.as_str();
        let answer = client.patch_batch(job, patch).await.map_err(Failure::of_what_stands);
        let has_ended =
            answer.is_err() && client.batch(job).await.is_ok_and(|batch| batch.ended_at.is_some());
        if !has_ended && failures.keep(stage, answer).is_some() {
            changed.insert(0, stage.stage.as_str());
        }
    }
    failures.check(&format!("not all stages of pipeline `{id}` are {state}"))?;

    let sentence = match changed[..] {
        [] if holds => return Err(Failure::new(Exit::Refused, format!("pipeline `{id}` has ended"))),
        [] => format!("pipeline {id} has ended"),
        _ => format!("these stages of pipeline {id} are {state}: {}", changed.join(", ")),
    };
    Ok((Changed::Pipeline(run), sentence))
}

/// Send a signal to the first process of each running task
#[derive(Debug, clap::Args)]
pub(crate) struct Signal {
    /// Id of a job, or of a pipeline for its running stages
    #[arg(value_name = "JOB")]
    id: String,
    /// HUP, INT, QUIT, USR1, USR2, ALRM, TERM, URG or XCPU
    #[arg(value_name = "SIGNAL", value_parser = signal_name)]
    name: String,
    /// Only this task
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    task: Option<u32>,
}

pub(crate) async fn signal(Signal { id, name, task }: &Signal, context: &Context) -> Result<(), Failure> {
    let answer = match context.client.signal_job(id, name, *task).await {
        // Each stage has its own task of that number.
        Err(error) if task.is_some() => return Err(error.into()),
        answer => answer,
    };
    let (sent, subject) = match runs::resolve(id, answer, context).await? {
        Named::Job(sent) => (sent, format!("job {id}")),
        Named::Run(run) => (signal_stages(&run, name, context).await?, format!("pipeline {id}")),
    };

    let sentence = format!("{} of the processes of {subject} have got SIG{name}", sent.processes);
    if !sent.unreachable.is_empty() {
        let agents: Vec<_> = sent.unreachable.iter().map(|agent| format!("`{agent}`")).collect();
        let message = format!("{sentence}, but not those on {}", agents.join(", "));
        return Err(Failure::new(Exit::Unavailable, message).with_hint("their agents must run"));
    }
    if sent.processes == 0 {
        let subject = task.map(|task| format!("task {task} of {subject}")).unwrap_or(subject);
        return Err(Failure::new(Exit::Refused, format!("{subject} has no running process")));
    }
    context.printer.done(&sent, &sentence);
    Ok(())
}

async fn signal_stages(run: &Pipeline, name: &str, context: &Context) -> Result<Signalled, Failure> {
    let client = runs::client_for_changes(run, context)?;
    let mut failures = StageFailures::default();
    let mut all = Signalled::default();
    for stage in run.stages.iter().filter(|stage| runs::is_running(stage)) {
        let answer = client.signal_job(stage.job_id.as_str(), name, None).await.map_err(Failure::from);
        if let Some(sent) = failures.keep(stage, answer) {
            all.processes += sent.processes;
            all.unreachable.extend(sent.unreachable);
        }
    }
    all.unreachable.sort();
    all.unreachable.dedup();

    failures.check(&format!("not all stages of pipeline `{}` have got SIG{name}", run.pipeline_id))?;
    Ok(all)
}
