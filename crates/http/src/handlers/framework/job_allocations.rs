//! `/v1/jobs/{job_id}/allocations`: requests, lists and releases a job's slots.

use axum::extract::State;
use slotkeeper_api::convert;
use slotkeeper_api::framework::allocations::AllocationDetails;
use slotkeeper_api::framework::allocations::{AllocationsGranted, Release, Released, SlotRequest};
use slotkeeper_api::render;
use slotkeeper_api::{Page, ProblemCode};
use slotkeeper_leader::Intent;
use slotkeeper_state::{AllocationId, Command, JobId, Outcome, Rejection, Reply, RequestKey, limits};
use slotkeeper_state::{JobMasterId, JobWrite};

use super::allocations;
use crate::App;
use crate::access::Actor;
use crate::access::shares::SharedLimit;
use crate::handlers::workload::jobs;
use crate::request::extract::{JsonBody, Key, PathParameters, QueryParameters};
use crate::request::pagination::PageOf;
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;

routes! {
    allocate: Leader, Job;
    list_job_allocations: Read, Job;
    release_allocation: Leader, Job;
    release_allocations: Leader, Job;
}

/// Asks for slots.
///
/// All of them or none, unless `mode` is `best_effort`. With `wait`, the request waits for capacity; a change
/// of the leader ends the wait with a retryable 503. If slots are still missing after the wait, the response
/// is 409 `insufficient_resources` with reasons.
#[utoipa::path(post, path = "/v1/jobs/{job_id}/allocations", tag = "Allocations", request_body = SlotRequest,
    responses((status = 200, body = AllocationsGranted)))]
pub(crate) async fn allocate(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    Key(key): Key,
    JsonBody(request): JsonBody<SlotRequest>,
) -> Result<Answer<AllocationsGranted>, Refusal> {
    let job: JobId = path.get("job_id")?;
    app.check_strategy("strategy", request.strategy.as_ref())?;

    let waiting_since = request.waiting_since_revision.map(slotkeeper_state::Revision);

    let mut dir = None;
    if request.dir_id.is_some() {
        // Boxed, so that the many requests without a folder need no memory for this future.
        dir =
            Box::pin(crate::access::folders::named_by(&app, &actor, &job, request.dir_id.as_deref())).await?;
    }

    let mut secrets = Default::default();
    if !request.env_files.is_empty() {
        let (known, person) = crate::handlers::workload::batches::job_with_person(&app, &job)?;
        secrets = crate::store::secrets_in(&known.queue, person.as_ref(), &request.env_files)?;
    }

    let request = convert::allocation(job.clone(), request, dir, secrets)?;
    if request.work.is_some() {
        crate::handlers::workload::launchers::check_launch(&app.state(), &job, request.work.as_deref())?;
    }

    // The guard counts a waiting request against its caller's share of the limit.
    let waits = request.wait_ms > 0;
    let limit = SharedLimit { what: "waiting requests", max: app.services.leader.waiting_length() };
    let _share = if waits { Some(limit.open(&app, &actor)?) } else { None };

    let result = app
        .outcome_of(key, Intent::Allocate(request), waiting_since)
        .await
        .and_then(|outcome| render_outcome(&outcome));
    let refusal = match result {
        Ok(answer) => return Ok(answer),
        Err(refusal) => refusal,
    };

    if refusal.code() == ProblemCode::InsufficientResources {
        app.hold_refusal(&job).await;
    }
    // If a leader change ended the wait, tell the client rather than restart the wait.
    Err(if waits { refusal.after_wait() } else { refusal })
}

fn render_outcome(
    &Outcome { ref result, revision, replayed }: &Outcome,
) -> Result<Answer<AllocationsGranted>, Refusal> {
    match &**result {
        Ok(Reply::Allocated { allocations, missing, reasons }) => {
            let body = AllocationsGranted {
                allocations: render::allocations(allocations),
                missing: *missing,
                reasons: render::reasons(reasons),
                revision,
            };
            Ok(Answer::written(revision, replayed, body))
        }
        Ok(reply) => Err(crate::app::unexpected(reply)),
        Err(rejection) => Err(Refusal::by_state(rejection, revision, replayed)),
    }
}

/// Lists the living allocations of a job, or the ended ones that are remembered.
#[utoipa::path(get, path = "/v1/jobs/{job_id}/allocations", tag = "Allocations", params(
        ("task_manager" = Option<String>, Query, description = "Only on this TaskManager"),
        ("queue" = Option<String>, Query, description = "Only in this queue"),
        ("state" = Option<allocations::ListedState>, Query, description = "Only in this state; `ended` lists the newest first"),
        ("limit" = Option<u32>, Query, description = "Items of a page, 1 to 1000, default 100"),
        ("cursor" = Option<String>, Query, description = "`next_cursor` of the page before")),
    responses((status = 200, body = Page<AllocationDetails>)))]
pub(crate) async fn list_job_allocations(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    mut query: QueryParameters,
) -> Result<Answer<Page<AllocationDetails>>, Refusal> {
    let id: JobId = path.get("job_id")?;
    let page = PageOf::<allocations::AllocationKey>::take(&mut query)?;
    let filter = allocations::Filter::take(&mut query, actor)?;
    query.finish()?;

    let state = app.state();
    if let Some(ended) = filter.ended(&state, &page, Some(&id)) {
        return Ok(Answer::read(state.revision(), ended));
    }

    let job = state.jobs().get(&id).ok_or_else(|| Refusal::from(&Rejection::UnknownJob(id.clone())))?;
    let held = job.allocations.range(page.after_allocation()).map(|id| (*id, ()));
    let body = page.fill(held, |id, ()| filter.show(&state, *id));
    Ok(Answer::read(state.revision(), body))
}

/// Releases one slot. A repeated release gets 200, and an allocation that never existed 404.
#[utoipa::path(delete, path = "/v1/jobs/{job_id}/allocations/{allocation_id}", tag = "Allocations", params(
        ("allocation_id" = uuid::Uuid, Path, description = "The allocation"),
        ("job_master_id" = Option<String>, Query, description = "Refuse with `stale_job_master` unless this is the job's master")),
    responses((status = 200, body = Released)))]
pub(crate) async fn release_allocation(
    State(app): State<App>,
    path: PathParameters,
    query: QueryParameters,
    Key(key): Key,
) -> Result<Answer<Released>, Refusal> {
    let job: JobId = path.get("job_id")?;
    let id = allocations::allocation_id(&path, "allocation_id")?;
    let answer = release(&app, key, job, jobs::fence(query)?, vec![id]).await?;

    if answer.body().unknown.contains(&id) {
        let revision = answer.body().revision;
        return Err(Refusal::by_state(&Rejection::UnknownAllocation(id), revision, answer.is_replayed()));
    }
    Ok(answer)
}

/// Releases slots. The response lists the ids that the job never held.
#[utoipa::path(post, path = "/v1/jobs/{job_id}/release", tag = "Allocations", request_body = Release,
    params(("job_master_id" = Option<String>, Query, description = "Refuse with `stale_job_master` unless this is the job's master")), responses((status = 200, body = Released)))]
pub(crate) async fn release_allocations(
    State(app): State<App>,
    path: PathParameters,
    query: QueryParameters,
    Key(key): Key,
    JsonBody(request): JsonBody<Release>,
) -> Result<Answer<Released>, Refusal> {
    let job: JobId = path.get("job_id")?;
    convert::check_count(
        "allocation_ids",
        request.allocation_ids.len(),
        limits::ALLOCATIONS_PER_REQUEST_MAX,
    )?;

    release(&app, key, job, jobs::fence(query)?, request.allocation_ids).await
}

/// Releases slots. With `master`, the state machine refuses unless that is the job's current master.
async fn release(
    app: &App,
    key: Option<RequestKey>,
    job: JobId,
    master: Option<JobMasterId>,
    allocations: Vec<AllocationId>,
) -> Result<Answer<Released>, Refusal> {
    let command = match master {
        None => Command::Release { job, allocations },
        job_master_id => Command::WriteJob { id: job, job_master_id, write: JobWrite::Release(allocations) },
    };
    let written = app.submit(key, Intent::Command(command)).await?;

    let Reply::Released { released, unknown } = written.reply else {
        return Err(crate::app::unexpected(&written.reply));
    };
    let body = Released { released, unknown, revision: written.revision };
    Ok(Answer::written(written.revision, written.replayed, body))
}
