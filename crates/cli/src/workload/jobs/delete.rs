//! `slotkeeper jobs delete`.

use slotkeeper_api::ids::JobMasterId;

use super::selection::{self, Selection};
use crate::context::Context;
use crate::failure::Failure;

/// Terminate jobs and release their slots
#[derive(Debug, clap::Args)]
pub(crate) struct Delete {
    #[command(flatten)]
    jobs: Selection,
    /// Do nothing unless this is the job's current master
    #[arg(long, value_name = "ID")]
    job_master_id: Option<JobMasterId>,
}

pub(super) async fn run(delete: &Delete, context: &Context) -> Result<(), Failure> {
    let asks = !context.yes && std::io::IsTerminal::is_terminal(&std::io::stdin());
    let ids = delete.jobs.ids(context).await?;
    if asks && (ids.len() > 1 || context.client.job(&ids[0]).await.is_ok_and(|job| job.batch.is_some())) {
        context
            .printer
            .talk("This also deletes the logs and results of a batch; `slotkeeper jobs cancel` keeps them.");
    }
    context.confirm(&format!(
        "End {} and release all that {}?",
        selection::named(&ids),
        if ids.len() > 1 { "they hold" } else { "it holds" }
    ))?;
    let master = delete.job_master_id.as_ref().map(JobMasterId::as_str);
    let end = async |id: &str| {
        let deleted = context.client.delete_job_as(id, master).await?;
        let sentence = format!("job `{}` is terminated (revision {})", deleted.job_id, deleted.revision);
        Ok((deleted, sentence))
    };
    selection::for_each(&delete.jobs, &ids, context, end).await
}
