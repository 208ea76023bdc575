//! `slotkeeper jobs list`.

use slotkeeper_api::workload::jobs::Job;

use super::selection::Filter;
use super::state_text;
use crate::context::Context;
use crate::failure::{Failure, list_despite_lost_files};
use crate::output::table::Table;
use crate::output::watch::{self, WatchOption};

/// List jobs
#[derive(Debug, clap::Args)]
pub(crate) struct List {
    #[command(flatten)]
    filter: Filter,
    #[command(flatten)]
    watch: WatchOption,
}

pub(super) async fn run(list: &List, context: &Context) -> Result<(), Failure> {
    watch::show(context, list.watch, |context| async move {
        let (jobs, completeness) =
            list_despite_lost_files(async |skips_lost| list.filter.jobs(&context, skips_lost).await).await?;
        context.printer.list(&jobs, |jobs| table(jobs).render());
        completeness
    })
    .await
}

fn table(jobs: &[Job]) -> Table {
    let mut header = vec!["JOB", "STATE", "QUEUE", "PRIORITY", "SLOTS", "PENDING", "CREATED"];
    if jobs.iter().any(|job| job.owner.is_some() || job.name.is_some()) {
        header.extend(["OWNER", "NAME"]);
    }
    let plain_columns = header.len();
    let has_batches = jobs.iter().any(|job| job.batch.is_some());
    header.extend(has_batches.then_some("SUCCEEDED"));

    let mut table = Table::new(&header);
    for job in jobs {
        let cells = [
            job.job_id.to_string(),
            state_text(job).to_owned(),
            job.queue.to_string(),
            job.priority.to_string(),
            job.slots_allocated.to_string(),
            job.slots_pending.to_string(),
            job.created_at.to_string(),
            job.owner.clone().unwrap_or_default(),
            job.name.clone().unwrap_or_default(),
        ];
        let progress = job.batch.as_ref().map(|batch| format!("{}/{}", batch.succeeded, batch.tasks));
        table.row(
            cells.into_iter().take(plain_columns).chain(has_batches.then(|| progress.unwrap_or_default())),
        );
    }
    table
}
