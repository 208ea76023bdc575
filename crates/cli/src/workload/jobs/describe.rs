//! `slotkeeper jobs describe`.

use slotkeeper_api::workload::jobs::{Job, JobState};

use super::{explain, get};
use crate::context::Context;
use crate::failure::Failure;
use crate::workload::batch::pipeline;
use crate::workload::runs::{self, Named, StageFailures};

pub(super) async fn run(given: &str, context: &Context) -> Result<(), Failure> {
    let id = crate::prefix::job(given, context).await?;
    let run = match runs::resolve(&id, context.client.job(&id).await, context).await? {
        Named::Job(job) => return describe(job, context).await,
        Named::Run(run) => run,
    };

    // Other formats hold one document.
    context.printer.data(&run, pipeline::described);
    if !context.printer.is_for_people() {
        return Ok(());
    }

    let mut failures = StageFailures::default();
    for stage in &run.stages {
        let described = async {
            let job = context.client.job(runs::job_id(stage)?).await?;
            context.printer.data(&(), |()| format!("\nstage {}:\n", stage.stage));
            describe(job, context).await
        };
        failures.keep(stage, described.await);
    }
    failures.check(&format!("not all stages of pipeline `{id}` are shown"))
}

async fn describe(job: Job, context: &Context) -> Result<(), Failure> {
    let id = job.job_id.clone();
    let is_running = job.state == JobState::Running;
    get::show(job, context).await?;

    // Other formats hold one document; `jobs explain` has this one.
    if context.printer.is_for_people() && is_running {
        let explained = context.client.explain_job(id.as_str()).await?;
        if explained.missing > 0 {
            context.printer.data(&explained, |job| format!("\n{}", explain::causes(job)));
        }
    }
    Ok(())
}
