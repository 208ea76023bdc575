//! `slotkeeper jobs delete`.

use slotkeeper_api::ids::{JobId, JobMasterId};
use slotkeeper_api::workload::jobs::JobDeleted;
use slotkeeper_api::workload::pipelines::Pipeline;

use super::selection::{self, Pace, Selection};
use crate::context::Context;
use crate::failure::Failure;
use crate::workload::runs::{self, Named};

/// Terminate jobs, or all stages of pipelines, and release their slots
#[derive(Debug, clap::Args)]
pub(crate) struct Delete {
    #[command(flatten)]
    jobs: Selection,
    /// Do nothing unless this is the job's current master
    #[arg(long, value_name = "ID")]
    job_master_id: Option<JobMasterId>,
}

#[derive(serde::Serialize)]
#[serde(untagged)]
enum Deleted {
    Job(JobDeleted),
    Run { pipeline_id: JobId, stages: Vec<JobDeleted> },
}

pub(super) async fn run(delete: &Delete, context: &Context) -> Result<(), Failure> {
    let ids = delete.jobs.ids(context).await?;
    confirm(&delete.jobs, &ids, context).await?;

    let master = delete.job_master_id.as_ref().map(JobMasterId::as_str);
    let end = async |id: &str| {
        let answer = context.client.delete_job_as(id, master).await;
        match runs::resolve(id, answer, context).await? {
            Named::Job(deleted) => {
                let sentence =
                    format!("job `{}` is terminated (revision {})", deleted.job_id, deleted.revision);
                Ok((Deleted::Job(deleted), sentence))
            }
            Named::Run(run) => delete_run(run, master, context).await,
        }
    };
    selection::for_each(&delete.jobs, &ids, Pace::InWaves, context, end).await
}

/// The question names the jobs of a run, so that the user sees all that will end.
async fn confirm(selection: &Selection, ids: &[String], context: &Context) -> Result<(), Failure> {
    let asks = !context.yes && std::io::IsTerminal::is_terminal(&std::io::stdin());
    let mut jobs = Vec::new();
    let mut has_batch = selection.is_filter();
    for id in ids {
        if asks && !selection.is_filter() {
            match runs::resolve(id, context.client.job(id).await, context).await {
                Ok(Named::Run(run)) => {
                    jobs.extend(run.stages.iter().map(|stage| stage.job_id.to_string()));
                    has_batch = true;
                    continue;
                }
                Ok(Named::Job(job)) => has_batch |= job.batch.is_some(),
                // The deletion reports it.
                Err(_) => {}
            }
        }
        jobs.push(id.clone());
    }

    if asks && has_batch {
        context
            .printer
            .talk("This also deletes the logs and results of a batch; `slotkeeper jobs cancel` keeps them.");
    }
    let holders = if jobs.len() > 1 { "they hold" } else { "it holds" };
    context.confirm(&format!("End {} and release all that {holders}?", selection::named(&jobs)))
}

async fn delete_run(
    run: Pipeline,
    master: Option<&str>,
    context: &Context,
) -> Result<(Deleted, String), Failure> {
    let client = runs::client_for_changes(&run, context)?;

    // The last stage goes first, and a failure ends the loop, so that no deletion starts a later stage.
    let mut stages = Vec::new();
    for stage in run.stages.iter().rev() {
        match client.delete_job_as(stage.job_id.as_str(), master).await.map_err(Failure::of_what_stands) {
            Err(failure) if failure.is_unknown_job() => {}
            deleted => stages.push(deleted?),
        }
    }
    stages.reverse();

    let sentence = format!("all stages of pipeline `{}` are terminated", run.pipeline_id);
    Ok((Deleted::Run { pipeline_id: run.pipeline_id, stages }, sentence))
}
