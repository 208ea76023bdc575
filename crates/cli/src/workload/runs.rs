//! Lets the commands for jobs take the id of a run: a pipeline, or a run of a schedule with stages.
//!
//! A command first treats the id as a job's, and passes the answer to [`resolve`]. An ordinary job therefore
//! costs no further request. A command that needs one job fails through [`name_stages`].

use slotkeeper_api::access::hidden;
use slotkeeper_api::ids::JobId;
use slotkeeper_api::workload::pipelines::{Pipeline, PipelineStage};
use slotkeeper_client::{Client, ClientError};

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;

/// What an id has turned out to name.
pub(crate) enum Named<T> {
    /// With the answer for that job.
    Job(T),
    Run(Pipeline),
}

/// The run with this id, if the caller may see one.
pub(crate) async fn find(id: &str, context: &Context) -> Result<Option<Pipeline>, Failure> {
    match context.client.pipeline(id).await {
        Err(ClientError::Refused(problem)) if matches!(problem.status, 400 | 403 | 404) => Ok(None),
        Err(ClientError::Unsendable(_)) => Ok(None),
        answer => Ok(Some(answer?)),
    }
}

/// Looks for a run only if `as_job`, the answer for the job `id`, says that there is no such job.
pub(crate) async fn resolve<T>(
    id: &str,
    as_job: Result<T, impl Into<Failure>>,
    context: &Context,
) -> Result<Named<T>, Failure> {
    let failure = match as_job {
        Ok(answer) => return Ok(Named::Job(answer)),
        Err(error) => error.into(),
    };
    if !failure.is_unknown_job() {
        return Err(failure);
    }
    find(id, context).await?.map(Named::Run).ok_or(failure)
}

/// If the job that `failure` calls unknown is a run, says so and names the jobs of its stages.
pub(crate) async fn name_stages(failure: Failure, context: &Context) -> Failure {
    let Some(id) = failure.unknown_job() else { return failure };
    match find(id, context).await {
        Ok(Some(run)) => Failure { causes: failure.causes, ..needs_one_job(&run, "a single job is needed") },
        _ => failure,
    }
}

fn needs_one_job(run: &Pipeline, cause: &str) -> Failure {
    let jobs: Vec<_> = run.stages.iter().filter_map(|stage| job_id(stage).ok()).collect();
    let message = format!("`{}` is a pipeline, and {cause}", run.pipeline_id);
    Failure::new(Exit::Refused, format!("{message}; name one of its jobs: {}", jobs.join(", ")))
}

/// The job of the only stage that runs, for `exec` and `port-forward`.
pub(crate) fn running_job(run: &Pipeline, context: &Context) -> Result<JobId, Failure> {
    let running: Vec<_> = run.stages.iter().filter(|stage| is_running(stage)).collect();
    match running[..] {
        [] => Err(needs_one_job(run, "no stage runs")),
        [only] => {
            context.printer.talk(&format!("note: stage {} is the only one that runs", only.stage));
            Ok(only.job_id.clone())
        }
        _ => Err(needs_one_job(run, "several stages run")),
    }
}

pub(crate) fn is_running(stage: &PipelineStage) -> bool {
    stage.status.as_deref() == Some("running")
}

pub(crate) fn is_unfinished(stage: &PipelineStage) -> bool {
    matches!(stage.status.as_deref(), Some("waiting" | "running"))
}

/// Fails for a stage that the caller may not see.
pub(crate) fn job_id(stage: &PipelineStage) -> Result<&str, Failure> {
    if hidden::is_job(&stage.job_id) {
        return Err(Failure::new(Exit::Refused, "you may not see the queue of a stage"));
    }
    Ok(stage.job_id.as_str())
}

/// The client for a change of each stage. It has no idempotency key, because one key fits only one write.
///
/// # Errors
/// If the change would reach only some stages.
pub(crate) fn client_for_changes(run: &Pipeline, context: &Context) -> Result<Client, Failure> {
    if run.stages.iter().any(|stage| job_id(stage).is_err()) {
        return Err(needs_one_job(run, "a stage is in a queue that you may not see"));
    }
    match context.idempotency_key {
        Some(_) => context.client_of(context.servers.clone()),
        None => Ok(context.client.clone()),
    }
}

/// `text` as a message about `stage`, if there is one.
pub(crate) fn about(stage: Option<&str>, text: &str) -> String {
    stage.map_or_else(|| text.to_owned(), |stage| format!("stage {stage}: {text}"))
}

/// The failures of a command that goes on with the other stages.
#[derive(Default)]
pub(crate) struct StageFailures(Vec<(String, Failure)>);

impl StageFailures {
    /// Returns the value of `result`, or keeps its failure.
    pub(crate) fn keep<T>(&mut self, stage: &PipelineStage, result: Result<T, Failure>) -> Option<T> {
        result.map_err(|failure| self.0.push((stage.stage.clone(), failure))).ok()
    }

    /// Fails with `message` if any stage has failed. The first failure decides the exit status and the hint.
    pub(crate) fn check(self, message: &str) -> Result<(), Failure> {
        let Some((_, first)) = self.0.first() else { return Ok(()) };
        let mut whole = Failure { hint: first.hint.clone(), ..Failure::new(first.exit, message) };

        for (stage, failure) in &self.0 {
            let texts = std::iter::once(&failure.message).chain(&failure.causes);
            whole.causes.extend(texts.map(|text| about(Some(stage), text)));
        }
        Err(whole)
    }
}
