//! `/v1/jobs/{job_id}/requirements`: declares and reads a job's requirements.

use std::collections::BTreeMap;

use axum::extract::State;
use slotkeeper_api::convert;
use slotkeeper_api::framework::requirements::{
    Declaration, DeclarationEffect, RequirementStatus, Requirements,
};
use slotkeeper_api::render;
use slotkeeper_leader::Intent;
use slotkeeper_state::{Command, JobId, PutRequirements, Rejection, Reply, Requirement, Revision};

use crate::App;
use crate::access::names::UnknownJobs;
use crate::access::{Actor, folders};
use crate::request::extract::{JsonBody, Key, PathParameters, QueryParameters};
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;

routes! {
    put_requirements: Leader, Job;
    get_requirements: Read, Job;
    check_requirements: Leader, Job;
}

/// Replaces all requirements of a job, under an increasing version.
///
/// The response has the counts from before any placement and empty `reasons`, so the same idempotency key
/// always gives the same response. `GET` shows the progress. The scheduler tries to place pending slots until
/// the declaration is replaced. A lower version gets 409 `stale_version`.
#[utoipa::path(put, path = "/v1/jobs/{job_id}/requirements", tag = "Requirements", request_body = Declaration,
    responses((status = 200, body = Requirements)))]
pub(crate) async fn put_requirements(
    State(app): State<App>,
    path: PathParameters,
    actor: Actor,
    Key(key): Key,
    JsonBody(request): JsonBody<Declaration>,
) -> Result<Answer<Requirements>, Refusal> {
    let job_id: JobId = path.get("job_id")?;
    let declaration = validate(&app, &actor, &job_id, request).await?;
    let lines = declaration.requirements.clone();

    let written = app.submit(key, Intent::Command(Command::PutRequirements(declaration))).await?;
    let Reply::RequirementsPut { version, requirements } = &written.reply else {
        return Err(crate::app::unexpected(&written.reply));
    };
    let requirements = taken_lines(&lines, requirements);
    let body = Requirements { job_id, version: *version, requirements };
    Ok(Answer::written(written.revision, written.replayed, body))
}

/// Says which slots a declaration would end at once, and changes nothing.
#[utoipa::path(post, path = "/v1/jobs/{job_id}/requirement-checks", tag = "Requirements", request_body = Declaration,
    responses((status = 200, body = DeclarationEffect)))]
pub(crate) async fn check_requirements(
    State(app): State<App>,
    path: PathParameters,
    actor: Actor,
    JsonBody(request): JsonBody<Declaration>,
) -> Result<Answer<DeclarationEffect>, Refusal> {
    let job_id: JobId = path.get("job_id")?;
    let declaration = validate(&app, &actor, &job_id, request).await?;

    let state = app.state();
    let job =
        state.jobs().get(&job_id).ok_or_else(|| Refusal::from(&Rejection::UnknownJob(job_id.clone())))?;
    let mut ends = BTreeMap::new();
    for id in state.ended_by(job, &declaration.requirements) {
        if let Some(name) = state.allocations().get(&id).and_then(|slot| slot.requirement.clone()) {
            *ends.entry(name).or_default() += 1;
        }
    }
    Ok(Answer::read(state.revision(), DeclarationEffect { ends }))
}

async fn validate(
    app: &App,
    actor: &Actor,
    job_id: &JobId,
    mut request: Declaration,
) -> Result<PutRequirements, Refusal> {
    convert::check_count(
        "requirements",
        request.requirements.len(),
        slotkeeper_state::limits::REQUIREMENTS_PER_JOB_MAX,
    )?;
    convert::check_count(
        "release",
        request.release.len(),
        slotkeeper_state::limits::ALLOCATIONS_PER_REQUEST_MAX,
    )?;
    let mut dirs = Vec::new();
    for (index, line) in request.requirements.iter_mut().enumerate() {
        line.restore_dir_id();
        app.check_strategy(&format!("requirements[{index}].strategy"), line.strategy.as_ref())?;
        dirs.push(folders::named_by(app, actor, job_id, line.dir_id.as_deref()).await?);
    }

    let declaration = convert::declaration(job_id.clone(), request, dirs)?;
    for line in &declaration.requirements {
        crate::handlers::workload::launchers::check_launch(&app.state(), job_id, line.work.as_deref())?;
    }
    Ok(declaration)
}

/// Shows a job's requirements with their granted and pending slots.
#[utoipa::path(get, path = "/v1/jobs/{job_id}/requirements", tag = "Requirements",
    responses((status = 200, body = Requirements)))]
pub(crate) async fn get_requirements(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    query: QueryParameters,
) -> Result<Answer<Requirements>, Refusal> {
    query.finish()?;
    let job_id: JobId = path.get("job_id")?;
    let (revision, mut body) = shown(&app, &job_id).await?;
    for line in &mut body.requirements {
        actor.hide_private(&app.state(), &job_id, line.launch.as_mut());
        if let Some(detail) = &mut line.detail {
            actor.hide_names(&app.state(), detail, UnknownJobs::Hide);
        }
    }
    Ok(Answer::read(revision, body))
}

/// Combines the request's requirements with the reply's counts. It must not read the state, because a replay
/// under the same idempotency key must give the same response.
fn taken_lines(
    lines: &[Requirement],
    counts: &[slotkeeper_state::RequirementStatus],
) -> Vec<RequirementStatus> {
    let by_name: BTreeMap<_, _> = lines.iter().map(|line| (&line.name, line)).collect();
    let taken = counts.iter().filter_map(|counts| {
        let line = by_name.get(&counts.name)?;
        Some(render::requirements::status(line, (counts.granted, counts.pending), &[]))
    });
    taken.collect()
}

async fn shown(app: &App, job_id: &JobId) -> Result<(Revision, Requirements), Refusal> {
    let (revision, job) = {
        let state = app.state();
        let unknown = || Refusal::from(&Rejection::UnknownJob(job_id.clone()));
        (state.revision(), state.jobs().get(job_id).cloned().ok_or_else(unknown)?)
    };
    let leader = &app.services.leader;
    let is_explained = job.pending() > 0 && leader.is_serving();
    let explanation = if is_explained { leader.explain_job_at_once(job_id.clone()).await } else { None };
    let requirements = job.requirements.iter().map(|(name, line)| {
        let mut missing = explanation.iter().flat_map(|found| &found.missing).filter(|_| line.pending() > 0);
        let missing = missing.find(|missing| missing.requirement.as_ref() == Some(name));
        let reasons = match missing {
            Some(missing) => missing.reasons.clone(),
            // A stale read on a follower, which has no scheduler.
            None if line.pending() > 0 && explanation.is_none() => {
                leader.explain(&app.state(), &Default::default(), (job_id, name))
            }
            None => Vec::new(),
        };
        RequirementStatus {
            moves: render::requirements::moves(line),
            cause: missing.map(|missing| missing.cause.code().to_owned()),
            detail: missing.map(|missing| missing.detail.clone()),
            ..render::requirements::status(&line.requirement, (line.held(), line.pending()), &reasons)
        }
    });
    let requirements = requirements.collect();
    let body = Requirements { job_id: job_id.clone(), version: job.requirements_version, requirements };
    Ok((revision, body))
}
