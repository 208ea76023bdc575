//! Submits a pipeline, and lets the verbs for jobs take its id.

use std::path::PathBuf;
use std::time::Instant;

use slotkeeper_api::ProblemCode;
use slotkeeper_api::ids::JobId;
use slotkeeper_api::workload::batches::{Batch, BatchStatus};
use slotkeeper_api::workload::pipelines::{Pipeline, PipelineRequest};
use slotkeeper_base::terminal::printable;
use slotkeeper_client::ClientError;

use super::submission::{Submission, prepare_all};
use super::submit::warn_if_not_notified;
use super::wait::Subjects;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::table::Table;
use crate::values::source::refused_field;
use crate::workload::jobs::selection;
use crate::workload::secrets;

/// The answer of a verb that takes a job or a pipeline.
#[derive(serde::Serialize)]
#[serde(untagged)]
pub(super) enum Changed {
    Batch(Box<Batch>),
    Pipeline(Pipeline),
}

impl Changed {
    pub(super) fn with_summary(self) -> (Self, String) {
        let sentence = match &self {
            Self::Batch(batch) => super::summary(batch),
            Self::Pipeline(pipeline) => summary(pipeline),
        };
        (self, sentence)
    }
}

pub(super) fn check_documents(all: &[Submission]) -> Result<(), Failure> {
    if let Some(position) = all.iter().position(|given| given.id.is_none()) {
        let problem = format!("document {} has none, and each stage of a pipeline needs one", position + 1);
        return Err(all[position].source.invalid("name", &problem));
    }

    let is_scheduled = all[0].timing.every.is_some();
    for Submission { timing, source, .. } in &all[1..] {
        let keys = [
            ("every", timing.every.is_some()),
            ("zone", timing.zone.is_some()),
            ("begin", is_scheduled && timing.begin.is_some()),
        ];
        if let Some((key, _)) = keys.into_iter().find(|(_, is_given)| *is_given) {
            return Err(
                source.invalid(key, "it applies to the whole pipeline, so write it in the first stage")
            );
        }
    }
    Ok(())
}

/// An option applies to all stages, so it must not replace a secret that is meant for only some of them.
pub(super) fn check_secret_option(variable: &str, all: &[Submission]) -> Result<(), Failure> {
    if all.iter().all(|given| given.env_files.get(variable) == all[0].env_files.get(variable)) {
        return Ok(());
    }
    let problem =
        format!("`--env-file` applies to all stages, but they do not share `{}`", printable(variable));
    Err(Failure::usage(problem).with_hint("name the file in `env_files` of the stage that needs it"))
}

/// The files that the secrets of the other stages came from, if `job` is a stage of a pipeline with an id.
pub(super) async fn secret_paths_of_stages(job: &str, context: &Context) -> Result<Vec<PathBuf>, Failure> {
    let mut paths = Vec::new();
    // The id of a stage's job is `PIPELINE-STAGE`, and both parts can have hyphens.
    for (end, _) in job.match_indices('-') {
        let stages = match context.client.pipeline(&job[..end]).await {
            Err(ClientError::Refused(problem)) if problem.status < 500 => continue,
            Err(ClientError::Unsendable(_)) => continue,
            found => found?.stages,
        };
        for stage in stages {
            match context.client.batch(stage.job_id.as_str()).await {
                Err(ClientError::Refused(problem)) if problem.status == 404 => {}
                batch => paths.extend(secrets::recorded_paths(&batch?.env_files)),
            }
        }
    }
    Ok(paths)
}

/// As `Source::failure`, with the line in the document of the refused stage.
pub(super) fn failure(
    error: ClientError,
    all: &[Submission],
    convert: fn(ClientError) -> Failure,
) -> Failure {
    let place = refused_field(&error).and_then(|field| {
        let in_stage = field.strip_prefix("stages[").and_then(|rest| rest.split_once("]."));
        let (position, field) = in_stage.unwrap_or(("0", field));
        all.get(position.parse::<usize>().ok()?)?.source.place_of(field)
    });

    let mut failure = convert(error);
    failure.causes.extend(place);
    failure
}

fn refusal(error: ClientError) -> Failure {
    match error.code() {
        Some(ProblemCode::BatchConflict) => Failure::from(error).with_hint(
            "nothing was submitted; give the pipeline a new id, as in `slotkeeper submit NEW --spec FILE`",
        ),
        _ => error.into(),
    }
}

pub(super) async fn submit(
    id: Option<JobId>,
    all: &[Submission],
    waits: bool,
    context: &Context,
) -> Result<(), Failure> {
    let request = PipelineRequest { pipeline_id: id, stages: prepare_all(all, Vec::new(), context).await? };
    let submitted =
        context.client.submit_pipeline(&request).await.map_err(|error| failure(error, all, refusal))?;
    let jobs: Vec<_> = submitted.stages.iter().map(|batch| batch.job_id.clone()).collect();

    // A later stage repeats the warning of the stage that it waits for.
    for batch in submitted
        .stages
        .iter()
        .filter(|batch| batch.never_fits.as_ref().is_some_and(|found| found.job_id == batch.job_id))
    {
        let cause = super::never_fits_text(batch).unwrap_or_default();
        context.printer.talk(&format!("warning: job {}: {cause}", batch.job_id));
    }
    warn_if_not_notified(all.iter().map(|given| &given.request), context).await;

    if waits {
        let ended = wait_for_stages(&jobs, Instant::now(), context).await?;
        context.printer.done(&ended, "the pipeline has succeeded");
        return Ok(());
    }
    let ids: Vec<_> = jobs.iter().map(JobId::as_str).collect();
    let handle = submitted.pipeline_id.as_ref().map_or(ids.join(" "), ToString::to_string);
    let sentence =
        format!("the jobs {} are submitted; `slotkeeper wait job {handle}` waits for them", ids.join(", "));
    context.printer.done(&submitted, &sentence);
    Ok(())
}

/// Returns a pipeline that has succeeded, with its summary. With `is_alone`, programs also get any other.
pub(crate) async fn wait(
    pipeline: &Pipeline,
    (began, subjects): (Instant, Subjects),
    context: &Context,
) -> Result<(Pipeline, String), Failure> {
    let jobs: Vec<_> = pipeline.stages.iter().map(|stage| stage.job_id.clone()).collect();
    if jobs.iter().any(slotkeeper_api::access::hidden::is_job) {
        let problem =
            format!("pipeline {} has a stage in a queue that you may not see", pipeline.pipeline_id);
        return Err(Failure::new(Exit::Refused, problem).with_hint("wait for single stages"));
    }
    let waited = wait_for_stages(&jobs, began, context).await;

    let ended = context.client.pipeline(pipeline.pipeline_id.as_str()).await?;
    if waited.is_err() && subjects == Subjects::One && !context.printer.is_for_people() {
        context.printer.done(&ended, &summary(&ended));
    }
    waited?;

    if ended.status.as_deref() != Some(BatchStatus::Succeeded.as_str()) {
        let problem = format!("a stage has changed during the wait; {}", summary(&ended));
        return Err(Failure::new(Exit::Refused, problem).with_hint("wait again"));
    }
    let sentence = format!("pipeline {} has succeeded", ended.pipeline_id);
    Ok((ended, sentence))
}

/// Succeeds only if each stage has succeeded, or has waited for a failure that did not come.
async fn wait_for_stages(
    jobs: &[JobId],
    began: Instant,
    context: &Context,
) -> Result<Vec<super::wait::Ended>, Failure> {
    let mut succeeded = Vec::new();
    let mut not_needed: Vec<&JobId> = Vec::new();
    let mut failed = Vec::new();
    let mut failed_or_skipped: Vec<&JobId> = Vec::new();
    for job in jobs {
        // The stages that it depends on have finished by now.
        let batch = context.client.batch(job.as_str()).await?;
        if is_not_needed(&batch, &not_needed) {
            not_needed.push(job);
            continue;
        }
        if batch.blocked_by.as_ref().is_some_and(|other| failed_or_skipped.contains(&&other.job_id)) {
            context.printer.talk(&format!("job {job} is skipped"));
            failed_or_skipped.push(job);
            continue;
        }

        match super::wait::run(job.as_str(), (began, super::wait::Subjects::Several), context).await {
            Ok((ended, sentence)) => {
                context.printer.talk(&sentence);
                succeeded.push(ended);
            }
            Err(failure) if failure.exit != Exit::Refused => return Err(failure),
            Err(failure) => {
                context.printer.failure(&failure);
                failed.push(job.to_string());
                failed_or_skipped.push(job);
            }
        }
    }

    if not_needed.len() == jobs.len() {
        return Err(Failure::new(
            Exit::Refused,
            "no stage has run, because the awaited failure did not come",
        ));
    }
    if failed.is_empty() {
        return Ok(succeeded);
    }
    Err(Failure::new(
        Exit::Refused,
        format!("the pipeline has not succeeded, because of {}", selection::named(&failed)),
    ))
}

fn is_not_needed(batch: &Batch, not_needed: &[&JobId]) -> bool {
    let mut unmet =
        batch.dependencies.iter().filter(|other| matches!(other.state.as_str(), "impossible" | "blocked"));
    unmet.any(|other| {
        let awaits_failure = matches!(other.condition.as_str(), "after_failure" | "after_any_failure");
        (awaits_failure && other.status == Some(BatchStatus::Succeeded))
            || not_needed.contains(&&other.job_id)
    })
}

/// `pipeline nightly-7: extract succeeded, report running`.
fn summary(pipeline: &Pipeline) -> String {
    let stages = pipeline
        .stages
        .iter()
        .map(|stage| format!("{} {}", stage.stage, stage.status.as_deref().unwrap_or("unknown")));
    format!("pipeline {}: {}", pipeline.pipeline_id, stages.collect::<Vec<_>>().join(", "))
}

pub(crate) fn described(pipeline: &Pipeline) -> String {
    let mut table = Table::new(&["STAGE", "JOB", "STATUS"]);
    for stage in &pipeline.stages {
        table.row([stage.stage.clone(), stage.job_id.to_string(), stage.status.clone().unwrap_or_default()]);
    }
    let details = crate::output::table::Details::default()
        .with("pipeline", &pipeline.pipeline_id)
        .with_some("status", pipeline.status.as_ref());
    format!("{}\n{}", details.render(), table.render())
}
