//! `/v1/pipelines`: submits several jobs in one write, and reads, cancels and retries them together.

use std::sync::Arc;

use axum::extract::State;
use slotkeeper_api::ProblemCode;
use slotkeeper_api::workload::batch_controls::Retry;
use slotkeeper_api::workload::batches::BatchRequest;
use slotkeeper_api::workload::pipelines::{
    AwaitedStage, Pipeline, PipelineRequest, PipelineRetry, PipelineStage, PipelineSubmitted,
};
use slotkeeper_api::workload::submission::Submission;
use slotkeeper_leader::Intent;
use slotkeeper_state::apply::{check_conditions, check_stages};
use slotkeeper_state::runs::{Run, stage_id};
use slotkeeper_state::{
    BatchAction, BatchCommand, BatchJob, BatchPhase, Command, FeatureLevel, JobId, JobSubmission, Rejection,
    TaskRetry,
};

use super::{batch_controls, pipeline_secrets, submission};
use crate::access::names::UnknownJobs;
use crate::access::{Actor, ownership};
use crate::request::extract::{JsonBody, Key, NoBody, PathParameters, QueryParameters};
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;
use crate::{App, history};

routes! {
    submit_pipeline: Leader, Submit;
    get_pipeline: Read, Listing;
    cancel_pipeline: Leader, Submit;
    retry_pipeline: Leader, Submit;
}

/// Creates an ordinary job for each stage: all of them, or none.
///
/// The body may have 2 MiB. If an id is in use: 409 `batch_conflict`.
#[utoipa::path(post, path = "/v1/pipelines", tag = "Batches", request_body = PipelineRequest,
    responses((status = 201, body = PipelineSubmitted)))]
pub(crate) async fn submit_pipeline(
    State(app): State<App>,
    actor: Actor,
    Key(key): Key,
    JsonBody(PipelineRequest { pipeline_id, stages }): JsonBody<PipelineRequest>,
) -> Result<Answer<PipelineSubmitted>, Refusal> {
    let mut ids = Vec::new();
    for name in stages.iter().filter_map(|stage| stage.job_id.as_ref()) {
        let id = pipeline_id.as_ref().map_or(Some(name.clone()), |pipeline| stage_id(pipeline, name));
        ids.push(id.ok_or_else(|| {
            Refusal::invalid("stages", format!("the job id of stage `{name}` is too long"))
        })?);
    }
    let stages = validate_stages(&app, &actor, stages, &ids).await?;

    let shares = stages.iter().map(|stage| submission::take_shares(&app, &actor, stage));
    let _shares = shares.collect::<Result<Vec<_>, _>>()?;
    let command = Command::SubmitPipeline(pipeline_id.clone(), stages);
    let written = app.submit(key, Intent::Command(command)).await?;

    let mut body = PipelineSubmitted { pipeline_id, stages: Vec::new() };
    for id in &ids {
        body.stages.extend(submission::created_batch(&app, &actor, id).await?.0);
    }
    Ok(Answer::written(written.revision, written.replayed, body).created(true))
}

/// `ids` has the job of each stage. It is empty for a schedule, whose runs get ids of their own.
pub(crate) async fn validate_stages(
    app: &App,
    actor: &Actor,
    stages: Vec<Submission>,
    ids: &[JobId],
) -> Result<Vec<JobSubmission>, Refusal> {
    let names: Vec<_> = stages.iter().map(|stage| (stage.job_id.as_ref(), awaited_names(stage))).collect();
    check_stages(&names).map_err(|rejection| Refusal::from(&rejection))?;

    let mut checked = Vec::new();
    for (position, mut stage) in stages.into_iter().enumerate() {
        let has_slots_or_master =
            stage.allocation.is_some() || stage.job_master_id.is_some() || stage.lease.is_some();
        if stage.batch.is_none() || has_slots_or_master {
            let problem = "each has a `batch`, and no `allocation`, `job_master_id` or `lease`";
            return Err(Refusal::invalid("stages", problem));
        }

        let name = std::mem::replace(&mut stage.job_id, ids.get(position).cloned());
        let in_stage = |refusal: Refusal| refusal.in_stage(position, name.as_ref().map_or("", JobId::as_str));
        submission::complete_launches(app, actor, &mut stage).map_err(in_stage)?;
        let job = submission::validate(app, actor, stage, &checked).await.map_err(in_stage)?;
        checked.push(JobSubmission { id: name, ..job });
    }
    check_conditions(&checked).map_err(|rejection| Refusal::from(&rejection))?;
    Ok(checked)
}

fn awaited_names(stage: &Submission) -> Vec<&JobId> {
    let lists = stage.batch.iter().flat_map(|batch| {
        [&batch.after, &batch.after_any, &batch.after_failure, &batch.after_any_failure, &batch.input_from]
    });
    lists.flatten().collect()
}

/// A pipeline that was submitted with an id, or a run of a schedule with stages.
#[utoipa::path(get, path = "/v1/pipelines/{pipeline_id}", tag = "Batches",
    responses((status = 200, body = Pipeline)))]
pub(crate) async fn get_pipeline(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    query: QueryParameters,
) -> Result<Answer<Pipeline>, Refusal> {
    query.finish()?;
    let run = visible(&app, &actor, &path).await?;

    let body = shown(&app, &actor, &run).await?;
    Ok(Answer::read(app.state().revision(), body))
}

/// Cancels all stages that have not finished. Repeating the call changes nothing.
#[utoipa::path(post, path = "/v1/pipelines/{pipeline_id}/cancel", tag = "Batches",
    responses((status = 200, body = Pipeline)))]
pub(crate) async fn cancel_pipeline(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    _body: NoBody,
) -> Result<Answer<Pipeline>, Refusal> {
    let (run, jobs) = changeable(&app, &actor, &path).await?;

    // The last stage goes first, so that the end of an earlier one starts no stage with `after_any`.
    for job in jobs.into_iter().rev() {
        let batch = app.state().jobs().get(&job).and_then(|job| job.batch.clone());
        let runs_again = |batch: &BatchJob| batch.controls.resumes_itself && !batch.stage_status().is_skipped;
        if batch.is_some_and(|batch| batch.ended_at.is_none() || runs_again(&batch)) {
            let cancel = Command::Batch(BatchCommand { job, action: BatchAction::Cancel });
            app.submit(None, Intent::Command(cancel)).await?;
        }
    }
    written(&app, &actor, &run).await
}

/// Runs the failed and cancelled tasks of all stages again, and then each stage that comes after one of them.
#[utoipa::path(post, path = "/v1/pipelines/{pipeline_id}/retry", tag = "Batches",
    request_body = Option<PipelineRetry>,
    responses((status = 200, body = Pipeline)))]
pub(crate) async fn retry_pipeline(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    JsonBody(retry): JsonBody<PipelineRetry>,
) -> Result<Answer<Pipeline>, Refusal> {
    let (run, jobs) = changeable(&app, &actor, &path).await?;
    if let Some(gone) = run.jobs().into_iter().find(|job| !jobs.contains(job)) {
        let mut problem =
            format!("job `{gone}` is deleted; retry single stages, or submit the pipeline again");
        actor.hide_names(&app.state(), &mut problem, UnknownJobs::Hide);
        return Err(Refusal::invalid("pipeline_id", problem));
    }

    for job in &jobs {
        history::unpack(&app, job).await?;
    }
    pipeline_secrets::replace(&app, &jobs, &retry.env_files).await?;

    for (stage, job) in run.stages.iter().zip(&jobs) {
        history::unpack(&app, job).await?;
        let is_not_needed = || {
            app.state().batch_in_memory(job).is_some_and(|batch| {
                batch.stage_in_the_way().is_some()
                    || (stage.is_conditional && batch.impossible_dependency().is_some())
            })
        };

        // An earlier stage that was just retried can end before this write.
        if !is_not_needed()
            && let Err(refusal) = batch_controls::retry(&app, &actor, None, job, Retry::default()).await
            && !is_not_needed()
        {
            return Err(refusal);
        }
    }
    written(&app, &actor, &run).await
}

/// The retry of a stage repeats the stages after it. So this returns all stages, and the jobs whose results
/// they read, to the working state.
pub(super) async fn prepare_later_stages(app: &App, retry: &TaskRetry) -> Result<(), Refusal> {
    let Some(run) = app.state().run_of_job(&retry.job).filter(|run| !run.stages.is_empty()) else {
        return Ok(());
    };
    let current = app.state().feature_level();
    let may_change_results =
        !retry.lost.is_empty() || app.state().batch_phase(&retry.job) != Some(BatchPhase::Succeeded);

    for job in run.jobs() {
        history::unpack(app, &job).await?;
        let Some(batch) = app.state().batch_in_memory(&job) else { continue };
        batch_controls::unpack_sources(app, batch.launch()).await?;

        // Below level 8, that stage would keep the result of its earlier input.
        let has_used_it =
            batch.has_started() && batch.dependencies().any(|own| own.dependency.job == retry.job);
        if has_used_it && may_change_results && current < FeatureLevel::EIGHT {
            return Err(Refusal::from(&Rejection::UpgradeNotFinalized {
                needed: FeatureLevel::EIGHT,
                current,
            }));
        }
    }
    Ok(())
}

/// Replaces the id of a pipeline in the dependencies of a batch by the jobs of its stages. `earlier` are the
/// stages before the batch, whose names go first.
pub(super) fn expand_awaited_runs(
    app: &App,
    actor: &Actor,
    batch: &mut BatchRequest,
    earlier: &[JobSubmission],
) {
    let state = app.state();
    let run_with_id = |id: &JobId| {
        let is_job =
            state.batch_phase(id).is_some() || earlier.iter().any(|stage| stage.id.as_ref() == Some(id));
        let run = if is_job { None } else { state.pipeline(id) };
        run.filter(|run| run.jobs().iter().all(|job| actor.sees_job(&state, job)))
    };

    // The stages that wait for a failure are skipped when all goes well.
    let needed = |run: Arc<Run>| -> Vec<JobId> {
        let stages = run.stages.iter().zip(run.jobs());
        stages.filter(|(stage, _)| !stage.is_conditional).map(|(_, job)| job).collect()
    };
    let all = |run: Arc<Run>| run.jobs();
    let expand = |ids: &mut Vec<JobId>, jobs: &dyn Fn(Arc<Run>) -> Vec<JobId>| {
        *ids = ids
            .drain(..)
            .flat_map(|id| {
                run_with_id(&id).map(jobs).filter(|jobs| !jobs.is_empty()).unwrap_or_else(|| vec![id])
            })
            .collect();
    };

    // A pipeline has failed if any stage has. That fits `after_any_failure` unless it has other jobs.
    if batch.after_any_failure.is_empty()
        && let Some(position) = batch.after_failure.iter().position(|id| run_with_id(id).is_some())
    {
        batch.after_any_failure.push(batch.after_failure.remove(position));
    }
    expand(&mut batch.after, &needed);
    expand(&mut batch.after_any, &all);
    expand(&mut batch.after_any_failure, &needed);
}

async fn written(app: &App, actor: &Actor, run: &Run) -> Result<Answer<Pipeline>, Refusal> {
    let body = shown(app, actor, run).await?;
    Ok(Answer::written(app.state().revision(), false, body))
}

/// The pipeline, without the stages of queues that `actor` may not see.
async fn shown(app: &App, actor: &Actor, run: &Run) -> Result<Pipeline, Refusal> {
    let mut pipeline = Pipeline::of(&app.state(), run);
    for stage in &mut pipeline.stages {
        let job = stage.job_id.clone();
        history::with_job(app, &job, async { stage.add_details(&app.state(), run) }).await?;
    }
    if !actor.is_tenant() {
        return Ok(pipeline);
    }

    // The queue of a forgotten job is not known, but the pipeline's owner has written its name.
    let mut is_owner = false;
    let mut visibility = Vec::new();
    for job in run.jobs() {
        let look = async {
            let state = app.state();
            (
                actor.owns(&state, &job),
                state.origin_of(&job).map(|(queue, _)| actor.sees_queue(&state, queue)),
            )
        };
        let (owns, is_visible) = history::with_job(app, &job, look).await?;
        is_owner |= owns;
        visibility.push(is_visible);
    }

    for (stage, is_visible) in pipeline.stages.iter_mut().zip(visibility) {
        if !is_visible.unwrap_or(is_owner) {
            *stage = PipelineStage::hidden();
        }
    }

    let names: Vec<_> = pipeline.stages.iter().map(|stage| stage.stage.clone()).collect();
    pipeline.stages.iter_mut().for_each(|stage| AwaitedStage::hide_others(&mut stage.waits_for, &names));
    Ok(pipeline)
}

/// Another tenant's pipeline looks like a missing one.
async fn visible(app: &App, actor: &Actor, path: &PathParameters) -> Result<Arc<Run>, Refusal> {
    let id: JobId = path.get("pipeline_id")?;
    let run = app.state().pipeline(&id);
    for job in run.iter().flat_map(|run| run.jobs()) {
        let is_visible = async { is_known(app, &job) && actor.sees_job(&app.state(), &job) };
        if history::with_job(app, &job, is_visible).await? {
            return Ok(run.expect("it has a job"));
        }
    }
    Err(Refusal::new(ProblemCode::NotFound, format!("there is no pipeline `{id}`")))
}

/// The pipeline, and those of its jobs that are not deleted.
async fn changeable(
    app: &App,
    actor: &Actor,
    path: &PathParameters,
) -> Result<(Arc<Run>, Vec<JobId>), Refusal> {
    app.services.cluster.read_barrier().await?;
    let run = visible(app, actor, path).await?;

    let mut jobs = Vec::new();
    for job in run.jobs() {
        let check = async {
            if !is_known(app, &job) {
                return Ok(false);
            }
            let state = app.state();
            if !actor.sees_job(&state, &job) {
                return Err(Refusal::forbidden("a stage is in a queue that this token may not use"));
            }
            ownership::may_change(&state, actor, &job).map(|()| true)
        };
        if history::with_job(app, &job, check).await?? {
            jobs.push(job);
        }
    }
    Ok((run, jobs))
}

fn is_known(app: &App, job: &JobId) -> bool {
    app.state().jobs().get(job).is_some_and(|job| job.is_registered())
}
