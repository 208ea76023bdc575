//! `slotkeeper jobs list`.

use super::state_text;
use crate::api::batches::BatchStatus;
use crate::api::jobs::{JobState, JobView};
use crate::cli::context::Context;
use crate::cli::failure::Failure;
use crate::cli::table::Table;
use crate::cli::watch::{self, WatchOption};
use crate::client::JobFilter;

/// List jobs
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct List {
    /// Filter by queue
    #[arg(long)]
    queue: Option<String>,
    /// Filter by state; a job with a batch is running until the batch ends, and finished afterwards
    #[arg(long, value_enum)]
    state: Option<State>,
    #[command(flatten)]
    watch: WatchOption,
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
    fn includes(self, job: &JobView) -> bool {
        let status = match self {
            Self::Running => return job.is_active(),
            Self::Finished => return !job.is_active(),
            Self::Waiting => BatchStatus::Waiting,
            Self::Succeeded => BatchStatus::Succeeded,
            Self::Failed => BatchStatus::Failed,
            Self::Cancelled => BatchStatus::Cancelled,
        };
        job.batch.as_ref().is_some_and(|batch| batch.status == status)
    }
}

pub(super) async fn run(list: &List, context: &Context) -> Result<(), Failure> {
    watch::show(context, list.watch, |context| async move {
        let state = list.state.filter(|state| *state != State::Finished).map(|_| JobState::Running);
        let filter = JobFilter { queue: list.queue.clone(), state, ..JobFilter::default() };
        let mut jobs = context.client.all_job_views(filter).await?;
        jobs.retain(|job| list.state.is_none_or(|state| state.includes(job)));
        context.printer.list(&jobs, |jobs| table(jobs).render());
        Ok(())
    })
    .await
}

fn table(jobs: &[JobView]) -> Table {
    let mut header = vec!["JOB", "STATE", "QUEUE", "PRIORITY", "SLOTS", "PENDING", "CREATED"];
    if jobs.iter().any(|job| job.owner.is_some() || job.name.is_some()) {
        header.extend(["OWNER", "NAME"]);
    }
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
        table.row(&cells[..header.len()]);
    }
    table
}
