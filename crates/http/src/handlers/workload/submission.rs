//! `POST /v1/jobs`: a job with its number, its input files and its batch, in one write.

use std::sync::Arc;

use axum::extract::State;
use slotkeeper_api::framework::allocations::{AllocationsGranted, SlotRequest};
use slotkeeper_api::workload::batches::Batch;
use slotkeeper_api::workload::submission::{Submission, Submitted};
use slotkeeper_api::{ProblemCode, convert, render};
use slotkeeper_leader::Intent;
use slotkeeper_state::{
    Command, FilesId, IdempotencyKey, JobDetailsPatch, JobId, JobPatch, JobSubmission, JobWrite, Name,
    QueueName, RequestKey, Revision, Upload,
};

use super::{launchers, services};
use crate::access::shares::Taken;
use crate::access::{Actor, rules, shares};
use crate::handlers::framework::job_allocations;
use crate::request::extract::{JsonBody, Key, PathParameters};
use crate::response::Answer;
use crate::response::error::{self, Refusal};
use crate::routes::routes;
use crate::{App, history, store};

routes! {
    submit_job: Leader, Submit;
    check_job: Leader, Submit;
}

/// Creates a job with its input files and its batch: all of it, or nothing.
///
/// The body may have 2 MiB. If a job that is not deleted has the id: 409 `batch_conflict`.
///
/// A batch with `replicas` is a service. If a service has the id, it is updated, and the status is 200.
#[utoipa::path(post, path = "/v1/jobs", tag = "Batches", request_body = Submission,
    responses((status = 201, body = Submitted), (status = 200, body = Submitted)))]
pub(crate) async fn submit_job(
    State(app): State<App>,
    actor: Actor,
    Key(key): Key,
    JsonBody(mut request): JsonBody<Submission>,
) -> Result<Answer<Submitted>, Refusal> {
    let service = request.batch.as_ref().filter(|batch| batch.replicas.is_some());
    if let Some(visible_to) = service.map(|service| service.visible_to.clone()) {
        return submit_service(&app, &actor, key, request, visible_to).await;
    }

    let launcher = complete_launches(&app, &actor, &mut request)?;
    let slots = request.allocation.take();
    let master = master_and_lease(&request)?;
    let submission = validate(&app, &actor, request, &[]).await?;

    let JobSubmission { id, files, .. } = &submission;
    let requested_id = id.clone();
    let slots = slots.map(|mut slots| {
        slots.files_id =
            if files.is_empty() { None } else { Some(hex::encode(FilesId::from_files(files).0)) };
        (slots, key.as_ref().map(derive_allocation_key))
    });

    // The first write creates the job with its files and its batch.
    let _shares = take_shares(&app, &actor, &submission)?;
    let written = app.submit(key, Intent::Command(Command::SubmitJob(submission))).await?;
    let id_from_number = || JobId::new(&written.reply.as_job_number()?.to_string()).ok();
    let id = requested_id.or_else(id_from_number).ok_or_else(|| crate::app::unexpected(&written.reply))?;

    let (batch, could_fit) = created_batch(&app, &actor, &id).await?;
    let mut body = Submitted::new(id, batch, could_fit);
    body.launcher = launcher;
    body.is_named_as_schedule = super::schedules::visible(&app.state(), &actor, &body.job_id).is_ok();
    let lacks_store = store::open(&app).is_err_and(|refusal| refusal.code() == ProblemCode::NoStore);
    body.has_store = Some(!lacks_store);

    // The job's master and its slots each need a further write.
    let mut revision = written.revision;
    if let Some(patch) = master {
        revision = patch_new_job(&app, &actor, &body.job_id, patch)
            .await
            .map_err(|refusal| if is_transient(&refusal) { error::outcome_unknown() } else { refusal })?;
    }
    if let Some((slots, key)) = slots {
        match allocate(&app, &actor, &body.job_id, key, slots).await {
            Ok(granted) => {
                body.allocations = granted.body().allocations.clone();
                revision = granted.body().revision;
            }
            Err(refusal) if is_transient(&refusal) => return Err(error::outcome_unknown()),
            // The caller's own request for the slots names the cause.
            Err(_) => {}
        }
    }
    Ok(Answer::written(revision, written.replayed, body).created(true))
}

async fn submit_service(
    app: &App,
    actor: &Actor,
    key: Option<RequestKey>,
    mut request: Submission,
    visible_to: Vec<QueueName>,
) -> Result<Answer<Submitted>, Refusal> {
    let (id, is_new) = services::prepare(app, actor, &mut request)?;
    let launcher = complete_launches(app, actor, &mut request)?;
    let submission = validate_any(app, actor, request, &[]).await?;

    let _place =
        if is_new && actor.is_tenant() { Some(shares::take_job(app, &submission.queue)?) } else { None };
    let _upload = take_upload(app, actor, &submission)?;
    let command = services::command(app, submission, visible_to).await?;
    let written = app.submit(key, Intent::Command(command)).await;
    let written = written.map_err(|refusal| refusal.for_actor(app, actor))?;

    // After a replay, the id may be another tenant's.
    rules::is_new_id(&app.state(), actor, &id)?;
    let mut body = Submitted::new(id, None, None);
    body.service = Some(services::shown(app, actor, &body.job_id)?.1);
    body.launcher = launcher;
    Ok(Answer::written(written.revision, written.replayed, body).created(is_new))
}

/// Checks the `batch` and the `files` of a job against the fixed limits, and creates nothing.
///
/// A client calls it before it uploads the job's folder, table or secrets.
#[utoipa::path(post, path = "/v1/job-checks", tag = "Batches", request_body = Submission,
    responses((status = 200, body = Object)))]
pub(crate) async fn check_job(
    State(app): State<App>,
    JsonBody(request): JsonBody<Submission>,
) -> Result<Answer<serde_json::Value>, Refusal> {
    if let Some(batch) = &request.batch {
        convert::batch::check_limits(batch, &request.files)?;
    }
    Ok(Answer::read(app.state().revision(), serde_json::json!({})))
}

/// The guards count the job and its files against the caller's shares until the write is applied.
pub(crate) fn take_shares(
    app: &App,
    actor: &Actor,
    job: &JobSubmission,
) -> Result<[Option<Taken>; 2], Refusal> {
    let place = if actor.is_tenant() { Some(shares::take_job(app, &job.queue)?) } else { None };
    Ok([place, take_upload(app, actor, job)?])
}

fn take_upload(app: &App, actor: &Actor, job: &JobSubmission) -> Result<Option<Taken>, Refusal> {
    let JobSubmission { queue, files, .. } = job;
    if files.is_empty() {
        return Ok(None);
    }
    shares::take_upload(app, actor, queue, FilesId::from_files(files), Upload::bytes_of(files))
}

/// The batch of a new job, and whether it would fit the empty fleet.
pub(crate) async fn created_batch(
    app: &App,
    actor: &Actor,
    id: &JobId,
) -> Result<(Option<Batch>, Option<bool>), Refusal> {
    let never_fits = super::batches::never_fits(app, actor, id).await.ok();
    let could_fit = never_fits.as_ref().map(|found| found.as_ref().is_none_or(|found| found.job_id != *id));

    let batch = history::with_job(app, id, async {
        let state = app.state();
        // After a replay, the id may be another tenant's.
        let job = state.jobs().get(id).filter(|job| actor.sees_queue(&state, &job.queue))?;
        let mut batch = render::batches::batch(&state, id, job.batch.as_ref()?);
        actor.hide_in_batch(&state, &mut batch);
        batch.never_fits = never_fits.flatten();
        Some(batch)
    })
    .await?;
    Ok((batch, could_fit))
}

/// After such a refusal of a later write, a retry replays the job's creation, and learns the outcome.
fn is_transient(refusal: &Refusal) -> bool {
    matches!(refusal.code().status(), 429 | 500..)
}

fn master_and_lease(request: &Submission) -> Result<Option<JobPatch>, Refusal> {
    let lease_ms = super::jobs::lease_ms(request.lease)?;
    let Some(master) = request.job_master_id.clone() else {
        return match lease_ms {
            Some(_) => Err(Refusal::invalid("lease", "it needs `job_master_id`")),
            None => Ok(None),
        };
    };
    Ok(Some(JobPatch { job_master_id: Some(Some(master)), lease_ms: Some(lease_ms), ..JobPatch::default() }))
}

async fn patch_new_job(app: &App, actor: &Actor, id: &JobId, patch: JobPatch) -> Result<Revision, Refusal> {
    // After a replay, the id may be another tenant's.
    rules::is_new_id(&app.state(), actor, id)?;
    let command = Command::WriteJob { id: id.clone(), job_master_id: None, write: JobWrite::Patch(patch) };
    Ok(app.submit(None, Intent::Command(command)).await?.revision)
}

/// Fills in what the caller would otherwise have to read first. Returns the chosen launcher.
pub(crate) fn complete_launches(
    app: &App,
    actor: &Actor,
    request: &mut Submission,
) -> Result<Option<Name>, Refusal> {
    if !request.choose_launcher && request.queue_variable.is_none() && request.allocation.is_none() {
        return Ok(None);
    }

    let state = app.state();
    if request.allocation.as_ref().is_some_and(|slots| slots.wait.ms > 0) {
        return Err(Refusal::invalid(
            "allocation.wait",
            "only `POST /v1/jobs/{job_id}/allocations` can wait",
        ));
    }

    let queue = request.queue.get_or_insert_with(|| actor.default_queue(&state));
    rules::may_use(&state, actor, Some(queue))?;
    let chosen =
        if request.choose_launcher { Some(launchers::command_launcher(&state, queue)?) } else { None };

    let batch_launch = request.batch.iter_mut().map(|batch| &mut batch.launch);
    let slot_launch = request.allocation.iter_mut().flat_map(|slots| &mut slots.launch);
    for launch in batch_launch.chain(slot_launch) {
        if let Some(chosen) = &chosen {
            launch.launcher = chosen.clone();
        }
        if let Some(name) = &request.queue_variable {
            launch.env.insert(name.clone(), queue.to_string());
        }
    }
    Ok(chosen)
}

/// The second write of a submission needs a key of its own, which is the same in each retry.
fn derive_allocation_key(first: &RequestKey) -> RequestKey {
    let hash = blake3::hash(first.key.as_str().as_bytes());
    let mut key = IdempotencyKey::new(&hash.to_hex()).expect("a hash is a valid key");
    if let Some(tenant) = first.key.tenant() {
        key = key.charged_to(&tenant);
    }
    RequestKey { key, fingerprint: first.fingerprint }
}

async fn allocate(
    app: &App,
    actor: &Actor,
    id: &JobId,
    key: Option<RequestKey>,
    slots: SlotRequest,
) -> Result<Answer<AllocationsGranted>, Refusal> {
    // After a replay, the id may be another tenant's.
    rules::is_new_id(&app.state(), actor, id)?;
    let path = PathParameters::from_pairs([("job_id", id.as_str())]);
    job_allocations::allocate(State(app.clone()), actor.clone(), path, Key(key), JsonBody(slots)).await
}

/// Checks the request and the caller's rights, and converts the request to the command's type. `earlier` has
/// the earlier stages of its pipeline.
pub(crate) async fn validate(
    app: &App,
    actor: &Actor,
    request: Submission,
    earlier: &[JobSubmission],
) -> Result<JobSubmission, Refusal> {
    request.batch.iter().try_for_each(services::refuse_replicas)?;
    validate_any(app, actor, request, earlier).await
}

/// As [`validate`], also for a service.
async fn validate_any(
    app: &App,
    actor: &Actor,
    request: Submission,
    earlier: &[JobSubmission],
) -> Result<JobSubmission, Refusal> {
    let Submission { job_id: id, queue, priority, name, private_env, files, batch, .. } = request;
    let queue = queue.unwrap_or_else(|| actor.default_queue(&app.state()));
    let must_be_new = match &id {
        Some(id) => rules::is_new_id(&app.state(), actor, id)?,
        None => true,
    };
    rules::may_use(&app.state(), actor, Some(&queue))?;

    let owner = actor.0.as_ref().and_then(|token| app.state().owner_behind(token));
    let person = owner.as_ref().filter(|owner| owner.is_user).map(|owner| owner.name.clone());
    let details = JobDetailsPatch {
        is_owned_by_user: person.is_some(),
        owner: owner.map(|owner| owner.name),
        hides_env: private_env,
        name: name.map(|name| Some(name.into())),
        must_be_new,
    };

    let files: Arc<[_]> = files.into_iter().map(convert::input_file).collect();
    let mut submission = JobSubmission { id, queue, priority, details, files, batch: None };
    let Some(mut batch) = batch else { return Ok(submission) };

    let JobSubmission { queue, files, .. } = &submission;
    if !files.is_empty() {
        slotkeeper_state::apply::check_files(files).map_err(|rejection| Refusal::from(&rejection))?;
        batch.files_id = Some(hex::encode(FilesId::from_files(files).0));
    }

    super::pipelines::expand_awaited_runs(app, actor, &mut batch, earlier);
    let inputs = super::batch_inputs::find(app, actor, (queue, person.as_ref()), &batch, earlier).await?;
    let (spec, options) = super::batches::convert(app, batch, inputs)?;

    // Earlier stages of the pipeline do not exist yet, so only the other dependencies are checked.
    let mut other_jobs = options.after.clone();
    other_jobs.retain(|awaited| earlier.iter().all(|stage| stage.id.as_ref() != Some(&awaited.job)));
    super::batches::check(app, actor, (queue, person.as_ref()), &spec, &other_jobs).await?;
    submission.batch = Some((spec.into(), options.into()));
    Ok(submission)
}
