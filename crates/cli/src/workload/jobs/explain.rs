//! `slotkeeper jobs explain`.

use serde::Serialize;
use slotkeeper_api::access::hidden;
use slotkeeper_api::ids::AllocationId;
use slotkeeper_api::workload::explain::{ExpectedStart, JobExplanation};
use slotkeeper_api::workload::pipelines::Pipeline;

use crate::context::Context;
use crate::failure::Failure;
use crate::output::table::{Details, Table};
use crate::output::watch::{self, WatchOption};
use crate::workload::batch::pipeline;
use crate::workload::runs::{self, Named, StageFailures};

/// Show why each missing slot of a job is missing, and when the job is expected to start
#[derive(Debug, clap::Args)]
pub(crate) struct Explain {
    /// Id of a job, or of a pipeline for its unfinished stages
    #[arg(value_name = "JOB")]
    id: String,
    #[command(flatten)]
    watch: WatchOption,
}

#[derive(Serialize)]
struct Explained {
    #[serde(flatten)]
    job: JobExplanation,
    #[serde(skip_serializing_if = "Option::is_none")]
    expected_start: Option<ExpectedStart>,
}

#[derive(Serialize)]
struct ExplainedRun {
    #[serde(flatten)]
    run: Pipeline,
    /// One for each stage that has not ended.
    explanations: Vec<Explained>,
}

pub(super) async fn run(explain: &Explain, context: &Context) -> Result<(), Failure> {
    watch::show(context, explain.watch, |context| async move {
        match runs::resolve(&explain.id, fetch(&explain.id, &context).await, &context).await? {
            Named::Job(explained) => context.printer.data(&explained, text),
            Named::Run(run) => explain_run(run, &context).await?,
        }
        Ok(())
    })
    .await
}

async fn fetch(id: &str, context: &Context) -> Result<Explained, Failure> {
    let job = context.client.explain_job(id).await?;
    // The explanation is useful without the estimate.
    let expected = if job.missing > 0 { context.client.expected_start(id).await.ok() } else { None };
    Ok(Explained { job, expected_start: expected.filter(|expected| expected.basis.is_some()) })
}

async fn explain_run(run: Pipeline, context: &Context) -> Result<(), Failure> {
    let mut failures = StageFailures::default();
    let mut explanations = Vec::new();
    for stage in run.stages.iter().filter(|stage| runs::is_unfinished(stage)) {
        explanations.extend(failures.keep(stage, fetch(stage.job_id.as_str(), context).await));
    }

    let problem = format!("not all stages of pipeline `{}` are explained", run.pipeline_id);
    context.printer.data(&ExplainedRun { run, explanations }, |shown| {
        let mut parts = vec![pipeline::described(&shown.run)];
        parts.extend(shown.explanations.iter().map(text));
        parts.join("\n")
    });
    failures.check(&problem)
}

pub(crate) fn start_text(expected: &ExpectedStart) -> String {
    let Some(at) = expected.start_at else {
        return match expected.basis.as_deref() {
            Some("backlog") => "unknown, because more than 1,000 tasks are ahead".to_owned(),
            _ => "unknown, because a service or another slot without a time limit is in the way".to_owned(),
        };
    };
    let basis = match expected.basis.as_deref() {
        Some("limits") => "by time limits",
        Some("begin") => "by its `--begin`",
        _ => "by estimates, because not all tasks have a time limit",
    };
    let wait_seconds = (at.unix_ms / 1000).saturating_sub(slotkeeper_slurm_daemon::text::now());
    let wait = slotkeeper_slurm_daemon::text::duration_text(wait_seconds, false);
    format!("{at} (in {wait}), {basis}")
}

fn text(Explained { job, expected_start }: &Explained) -> String {
    let in_the_way =
        expected_start.as_ref().map(|start| hidden::job_list(&start.in_the_way)).unwrap_or_default();
    let listed = |ids: &[AllocationId]| {
        (!ids.is_empty()).then(|| ids.iter().map(AllocationId::to_string).collect::<Vec<_>>().join(" "))
    };
    let details = Details::default()
        .with("job", &job.job_id)
        .with("queue", &job.queue)
        .with("priority", job.priority)
        .with("slots", format!("{} required = {} held + {} missing", job.required, job.held, job.missing))
        .with_some("expected start", expected_start.as_ref().map(start_text))
        .with_some("in the way", (!in_the_way.is_empty()).then_some(in_the_way))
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
