//! `/v1/jobs`: creates, reads and deletes jobs, and renews their leases.

use std::sync::Arc;

use axum::extract::State;
use slotkeeper_api::units::DurationText;
use slotkeeper_api::workload::batch_controls::JobNumber;
use slotkeeper_api::workload::batches::BatchStatus;
use slotkeeper_api::workload::jobs::{
    Job, JobDeleted, JobHeartbeat, JobHeartbeatAnswer, JobState, PatchJob, PutJob,
};
use slotkeeper_api::{Page, render};
use slotkeeper_leader::Intent;
use slotkeeper_state::apply::check_job_name;
use slotkeeper_state::election::{ElectionName, Term};
use slotkeeper_state::{
    Command, JobDetailsPatch, JobId, JobPatch, JobWrite, Name, QueueName, Rejection, Reply, RequestKey,
};

use crate::App;
use crate::access::{Actor, rules};
use crate::history::listing::{self, JobFilter};
use crate::request::extract::{JsonBody, Key, NoBody, Nothing, PathParameters, QueryParameters};
use crate::request::pagination::PageOf;
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;

routes! {
    list_jobs: Read, Listing;
    get_job: Read, Job;
    put_job: Leader, PutJob;
    patch_job: Leader, PutJob;
    delete_job: Leader, Job;
    heartbeat_job: Leader, Job;
    next_job_number: Leader, Submit;
}

/// The shortest lease of a job: below it the network alone would end jobs.
const LEASE_MS_MIN: u64 = 100;

/// Puts a job: creates it (201), or changes the configuration of a running one (200).
///
/// With `election` and `term`, the put is a takeover. It is refused with 409 `stale_term` unless the election
/// has a holder in that term. Of a running job, it changes only `job_master_id`, and `lease` if the request
/// has one.
#[utoipa::path(put, path = "/v1/jobs/{job_id}", tag = "Jobs", request_body = PutJob,
    params(("job_master_id" = Option<String>, Query, description = "Refuse with `stale_job_master` unless this is the job's master"),
        ("election" = Option<String>, Query, description = "The election that the new job master has won"),
        ("term" = Option<u64>, Query, description = "The term in which it has won")),
    responses((status = 201, body = Job), (status = 200, body = Job)))]
pub(crate) async fn put_job(
    State(app): State<App>,
    path: PathParameters,
    mut query: QueryParameters,
    caller: (Key, Actor),
    JsonBody(request): JsonBody<PutJob>,
) -> Result<Answer<Job>, Refusal> {
    let (Key(key), actor) = caller;
    let id: JobId = path.get("job_id")?;
    let takeover = take_election(&app, &actor, &mut query)?;
    let master = fence(query)?;
    if takeover.is_some() && (master.is_some() || request.job_master_id.is_none()) {
        return Err(Refusal::invalid("job_master_id", "a takeover has it in the body, and not in the query"));
    }

    let lease_ms = lease_ms(request.lease)?;
    let PutJob { queue, priority, job_master_id, name, private_env, .. } = request;
    let owner = actor.0.as_ref().and_then(|token| app.state().owner_behind(token));
    if private_env && actor.is_tenant() {
        let state = app.state();
        if state.jobs().get(&id).is_some_and(|job| job.is_registered()) && !actor.owns(&state, &id) {
            return Err(Refusal::invalid("private_env", "only the job's owner hides its variables"));
        }
    }
    // `POST /v1/jobs` can take the id at any time.
    let must_be_new = actor.is_tenant() && rules::is_new_id(&app.state(), &actor, &id)?;
    let details = JobDetailsPatch {
        must_be_new,
        is_owned_by_user: owner.as_ref().is_some_and(|owner| owner.is_user),
        owner: owner.map(|owner| owner.name),
        hides_env: private_env,
        name: checked_name(name)?,
    };
    let queue = queue.unwrap_or_else(|| actor.default_queue(&app.state()));
    let command = match master {
        None => {
            Command::PutJob { id: id.clone(), queue, priority, job_master_id, lease_ms, details, takeover }
        }
        master => {
            let patch = JobPatch {
                queue: Some(queue),
                priority: Some(priority),
                job_master_id: Some(job_master_id),
                lease_ms: Some(lease_ms),
                details,
            };
            Command::WriteJob { id: id.clone(), job_master_id: master, write: JobWrite::Patch(patch) }
        }
    };
    write(&app, key, &id, command).await
}

/// The election and the term that a takeover names in its query.
fn take_election(
    app: &App,
    actor: &Actor,
    query: &mut QueryParameters,
) -> Result<Option<(ElectionName, Term)>, Refusal> {
    let (name, term) = match (query.take::<ElectionName>("election")?, query.take::<u64>("term")?) {
        (Some(name), Some(term)) => (name, Term(term)),
        (None, None) => return Ok(None),
        (Some(_), None) => return Err(Refusal::invalid("term", "a takeover needs it beside `election`")),
        (None, Some(_)) => return Err(Refusal::invalid("election", "a takeover needs it beside `term`")),
    };
    if !actor.sees_election(&app.state(), &name) {
        return Err(Refusal::invalid("election", format!("you have no election `{name}`; campaign first")));
    }
    Ok(Some((name, term)))
}

/// Takes the next number as the id for a new job. The cluster never gives it again.
#[utoipa::path(post, path = "/v1/job-numbers", tag = "Jobs", responses((status = 200, body = JobNumber)))]
pub(crate) async fn next_job_number(
    State(app): State<App>,
    Key(key): Key,
    JsonBody(Nothing {}): JsonBody<Nothing>,
) -> Result<Answer<JobNumber>, Refusal> {
    let written = app.submit(key, Intent::Command(Command::NextJobNumber)).await?;
    let Some(number) = written.reply.as_job_number() else {
        return Err(crate::app::unexpected(&written.reply));
    };
    let job_id = JobId::new(&number.to_string()).expect("a number is a valid id");
    Ok(Answer::written(written.revision, written.replayed, JobNumber { job_id }))
}

/// Changes the named fields of a running job.
#[utoipa::path(patch, path = "/v1/jobs/{job_id}", tag = "Jobs", request_body = PatchJob,
    params(("job_master_id" = Option<String>, Query, description = "Refuse with `stale_job_master` unless this is the job's master")),
    responses((status = 200, body = Job)))]
pub(crate) async fn patch_job(
    State(app): State<App>,
    path: PathParameters,
    query: QueryParameters,
    Key(key): Key,
    JsonBody(request): JsonBody<PatchJob>,
) -> Result<Answer<Job>, Refusal> {
    let id: JobId = path.get("job_id")?;
    let PatchJob { queue, priority, job_master_id, lease, name, .. } = request;
    let details = JobDetailsPatch { name: checked_name(name)?, ..JobDetailsPatch::default() };
    let patch =
        JobPatch { queue, priority, job_master_id, lease_ms: lease.map(lease_ms).transpose()?, details };
    let command =
        Command::WriteJob { id: id.clone(), job_master_id: fence(query)?, write: JobWrite::Patch(patch) };
    write(&app, key, &id, command).await
}

/// The job master that a write names in its query.
pub(crate) fn fence(mut query: QueryParameters) -> Result<Option<slotkeeper_state::JobMasterId>, Refusal> {
    let master = query.take("job_master_id")?;
    query.finish()?;
    Ok(master)
}

pub(crate) fn take_owner(query: &mut QueryParameters) -> Result<Option<Name>, Refusal> {
    query.take_with("owner", |text| Name::of_person(text).map_err(|error| error.to_string()))
}

pub(crate) fn lease_ms(lease: Option<DurationText>) -> Result<Option<u64>, Refusal> {
    if lease.is_some_and(|lease| lease.ms < LEASE_MS_MIN) {
        return Err(Refusal::invalid("lease", format!("at least {LEASE_MS_MIN}ms")));
    }
    Ok(lease.map(|lease| lease.ms))
}

/// Refuses a bad name before it costs a log entry. `apply` checks again.
fn checked_name(name: Option<Option<String>>) -> Result<Option<Option<Arc<str>>>, Refusal> {
    name.iter()
        .flatten()
        .try_for_each(|name| check_job_name(name))
        .map_err(|rejection| Refusal::from(&rejection))?;
    Ok(name.map(|name| name.map(Arc::from)))
}

async fn write(
    app: &App,
    key: Option<RequestKey>,
    id: &JobId,
    command: Command,
) -> Result<Answer<Job>, Refusal> {
    let written = app.submit(key, Intent::Command(command)).await?;
    let Reply::JobPut { created, job } = written.reply else {
        return Err(crate::app::unexpected(&written.reply));
    };
    let body = render::written_job(&app.state(), id, &job);
    Ok(Answer::written(written.revision, written.replayed, body).created(created))
}

/// Lists jobs, finished ones included as long as they are remembered.
#[utoipa::path(get, path = "/v1/jobs", tag = "Jobs", params(
        ("queue" = Option<String>, Query, description = "Only in this queue"),
        ("owner" = Option<String>, Query, description = "Only of this owner"),
        ("state" = Option<JobState>, Query, description = "Only in this state"),
        ("ended" = Option<bool>, Query, description = "Only those that have finished or whose batch or `run` has ended, or only the others"),
        ("status" = Option<BatchStatus>, Query, description = "Only with this status"),
        ("job_name" = Option<String>, Query, description = "Only with this name"),
        ("id_prefix" = Option<String>, Query, description = "Only with an id that begins with this text"),
        ("since" = Option<String>, Query, description = "Without those that ended before this date, or longer ago than this duration"),
        ("before" = Option<String>, Query, description = "Only those that ended before this date, or longer ago than this duration"),
        ("skip_lost" = Option<bool>, Query, description = "Leave out the jobs of lost history files, instead of failing"),
        ("limit" = Option<u32>, Query, description = "Items of a page, 1 to 1000, default 100"),
        ("cursor" = Option<String>, Query, description = "`next_cursor` of the page before")),
    responses((status = 200, body = Page<Job>)))]
pub(crate) async fn list_jobs(
    State(app): State<App>,
    actor: Actor,
    mut query: QueryParameters,
) -> Result<Answer<Page<Job>>, Refusal> {
    let page = PageOf::take(&mut query)?;
    let queue = query.take::<QueueName>("queue")?;
    let wanted = query.take_with("state", |text| match text {
        "running" => Ok(JobState::Running),
        "finished" => Ok(JobState::Finished),
        _ => Err("it is running or finished".to_owned()),
    })?;
    let id_prefix = query.take::<JobId>("id_prefix")?;
    let ended = query.take::<bool>("ended")?;
    let status = query.take_with("status", BatchStatus::parse)?;
    // A job without a batch can wait too, which the filter of batches would miss.
    let only_waiting = status == Some(BatchStatus::Waiting);
    let filter = JobFilter {
        queue,
        owner: take_owner(&mut query)?,
        name: query.take("job_name")?,
        status: if only_waiting { None } else { status },
        since_ms: listing::take_date(&app, &mut query, "since")?,
        before_ms: listing::take_date(&app, &mut query, "before")?,
        skips_lost: query.take("skip_lost")?.unwrap_or(false),
        has_history: ended != Some(false)
            && wanted != Some(JobState::Finished)
            && status.is_none_or(BatchStatus::is_final),
        ..JobFilter::default()
    };
    query.finish()?;

    let requests = app.waiting_requests(&app.state());
    listing::list(&app, &actor, &page, &filter, |_, id, record| {
        if wanted.is_some_and(|wanted| render::job_state(record.phase) != wanted)
            || id_prefix.as_ref().is_some_and(|prefix| !id.as_str().starts_with(prefix.as_str()))
        {
            return None;
        }

        let job = render::job(id, record, &requests);
        let is_wanted =
            ended.is_none_or(|ended| ended != job.is_active()) && (!only_waiting || job.is_waiting());
        is_wanted.then_some((job, 0))
    })
    .await
}

/// One job.
#[utoipa::path(get, path = "/v1/jobs/{job_id}", tag = "Jobs",
    responses((status = 200, body = Job)))]
pub(crate) async fn get_job(
    State(app): State<App>,
    path: PathParameters,
    query: QueryParameters,
) -> Result<Answer<Job>, Refusal> {
    query.finish()?;
    let id: JobId = path.get("job_id")?;
    let state = app.state();
    let job = state.jobs().get(&id).ok_or_else(|| Refusal::from(&Rejection::UnknownJob(id.clone())))?;
    Ok(Answer::read(state.revision(), render::job(&id, job, &app.waiting_requests(&state))))
}

/// Ends a job: everything that it held is released.
#[utoipa::path(delete, path = "/v1/jobs/{job_id}", tag = "Jobs",
    params(("job_master_id" = Option<String>, Query, description = "Refuse with `stale_job_master` unless this is the job's master")),
    responses((status = 200, body = JobDeleted)))]
pub(crate) async fn delete_job(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    query: QueryParameters,
    Key(key): Key,
    _body: NoBody,
) -> Result<Answer<JobDeleted>, Refusal> {
    let id: JobId = path.get("job_id")?;
    let command = match fence(query)? {
        None => Command::DeleteJob { id: id.clone() },
        job_master_id => Command::WriteJob { id: id.clone(), job_master_id, write: JobWrite::Delete },
    };
    let written = app.submit(key, Intent::Command(command)).await;
    let written = written.map_err(|refusal| refusal.for_actor(&app, &actor))?;
    let body = JobDeleted { job_id: id, revision: written.revision };
    Ok(Answer::written(written.revision, written.replayed, body))
}

/// Renews a job's lease. A job ends when its lease expires.
#[utoipa::path(post, path = "/v1/jobs/{job_id}/heartbeat", tag = "Jobs", request_body = JobHeartbeat,
    responses((status = 200, body = JobHeartbeatAnswer)))]
pub(crate) async fn heartbeat_job(
    State(app): State<App>,
    path: PathParameters,
    JsonBody(request): JsonBody<JobHeartbeat>,
) -> Result<Answer<JobHeartbeatAnswer>, Refusal> {
    let job_id: JobId = path.get("job_id")?;
    app.services.leader.job_heartbeat(&job_id, Some(&request.job_master_id)).await?;
    let state = app.state();
    let lease_ms = state.jobs().get(&job_id).and_then(|job| job.lease_ms);
    Ok(Answer::read(state.revision(), JobHeartbeatAnswer { job_id, lease_ms }))
}
