//! `slotkeeper jobs explain`.

use slotkeeper_api::explain::JobExplanation;
use slotkeeper_api::ids::AllocationId;

use crate::cli::context::Context;
use crate::cli::failure::Failure;
use crate::cli::output::table::{Details, Table};
use crate::cli::output::watch::{self, WatchOption};

/// Show why each missing slot of a job is missing
#[derive(Debug, clap::Args)]
pub(crate) struct Explain {
    /// Job id
    #[arg(value_name = "JOB")]
    id: String,
    #[command(flatten)]
    watch: WatchOption,
}

pub(super) async fn run(explain: &Explain, context: &Context) -> Result<(), Failure> {
    watch::show(context, explain.watch, |context| async move {
        context.printer.data(&context.client.explain_job(&explain.id).await?, text);
        Ok(())
    })
    .await
}

fn text(job: &JobExplanation) -> String {
    let listed = |ids: &[AllocationId]| {
        (!ids.is_empty()).then(|| ids.iter().map(AllocationId::to_string).collect::<Vec<_>>().join(" "))
    };
    let details = Details::default()
        .with("job", &job.job_id)
        .with("queue", &job.queue)
        .with("priority", job.priority)
        .with("slots", format!("{} required = {} held + {} missing", job.required, job.held, job.missing))
        .with_some("preempting", listed(&job.preempting))
        .with_some("would preempt", listed(&job.would_preempt))
        .render();
    if job.causes.is_empty() {
        return details;
    }
    format!("{details}\n{}", causes(job))
}

pub(super) fn causes(job: &JobExplanation) -> String {
    let mut table = Table::new(&["REQUIREMENT", "MISSING", "POSITION", "CAUSE", "DETAIL"]);
    for missing in &job.causes {
        table.row([
            missing.requirement.as_ref().map_or("(request)".to_owned(), ToString::to_string),
            missing.slots.to_string(),
            missing.position.to_string(),
            missing.cause.clone(),
            missing.detail.clone(),
        ]);
    }
    table.render()
}
