//! `slotkeeper jobs delete`.

use crate::api::ids::JobMasterId;
use crate::cli::context::Context;
use crate::cli::failure::Failure;

/// End a job and release its slots
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct Delete {
    /// Job id
    #[arg(value_name = "JOB")]
    id: String,
    /// Do nothing unless this is the job's current master
    #[arg(long, value_name = "ID")]
    job_master_id: Option<JobMasterId>,
}

pub(super) async fn run(delete: &Delete, context: &Context) -> Result<(), Failure> {
    let asks = !context.yes && std::io::IsTerminal::is_terminal(&std::io::stdin());
    if asks && context.client.job(&delete.id).await.is_ok_and(|job| job.batch.is_some()) {
        context.printer.talk(
            "This also deletes the logs and results of its batch; `slotkeeper jobs cancel` keeps them.",
        );
    }
    context.confirm(&format!("End job `{}` and release all that it holds?", delete.id))?;
    let master = delete.job_master_id.as_ref().map(JobMasterId::as_str);
    let deleted = context.client.delete_job_as(&delete.id, master).await?;
    let sentence = format!("job `{}` is ended (revision {})", deleted.job_id, deleted.revision);
    context.printer.done(&deleted, &sentence);
    Ok(())
}
