//! Services: their submission, their replicas and endpoints, and the checks that agents report.

use axum::extract::State;
use slotkeeper_api::ProblemCode;
use slotkeeper_api::capacity::task_managers::Confirmed;
use slotkeeper_api::monitoring::overview::Alarm;
use slotkeeper_api::render::replicas;
use slotkeeper_api::workload::batches::BatchRequest;
use slotkeeper_api::workload::services::{CheckReport, Endpoints, Replicas, Scale};
use slotkeeper_api::workload::submission::Submission;
use slotkeeper_leader::Intent;
use slotkeeper_state::{
    BatchSpec, CheckResult, Command, Job, JobId, JobSubmission, QueueName, Rejection, Reply, RequestKey,
    Revision, ServiceCommand, Trouble,
};

use super::{job_waits, schedule_versions};
use crate::access::{Actor, ownership};
use crate::request::extract::{JsonBody, Key, NoBody, PathParameters, QueryParameters};
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;
use crate::{App, store};

routes! {
    get_replicas: Read, Job;
    get_endpoints: Read, Endpoints;
    scale_service: Leader, Job;
    restart_service: Leader, Job;
    roll_service_back: Leader, Job;
    report_checks: Leader, Worker;
}

/// - Alarm `crash_loop`: A replica has [failed](../guides/services.md#failures) four times in a row.
///   `slotkeeper jobs get JOB` shows the cause. The alarm ends about a minute after the failures stop, or
///   with a new version.
pub(crate) const CRASH_LOOP_ALARM: &str = "crash_loop";
/// - Alarm `update_failed`: A service's update was rolled back, or a requirement's
///   [moves](../operating/queues.md#planned-moves) have halted. The alarm ends with the next `submit`, `jobs
///   restart` or `jobs rollback`.
pub(crate) const UPDATE_ALARM: &str = "update_failed";

fn job_of<'a>(state: &'a slotkeeper_state::State, id: &JobId) -> Result<&'a Job, Refusal> {
    let job = state.jobs().get(id).ok_or_else(|| Refusal::from(&Rejection::UnknownJob(id.clone())))?;
    Ok(job)
}

pub(super) fn shown(app: &App, actor: &Actor, id: &JobId) -> Result<(Revision, Replicas), Refusal> {
    let state = app.state();
    let job = job_of(&state, id)?;
    if job.batch.is_some() {
        return Err(Refusal::new(ProblemCode::NotFound, format!("job `{id}` has tasks, and no replicas")));
    }

    let mut body = replicas::replicas(&state, id, job, state.time_at(app.services.clock.wall_ms()));
    body.stderr_tail.take_if(|_| !ownership::sees_files(&state, actor, id));
    Ok((state.revision(), body))
}

/// Shows the replicas of a service or of any requirements, and the progress of an update.
#[utoipa::path(get, path = "/v1/jobs/{job_id}/replicas", tag = "Services",
    responses((status = 200, body = Replicas)))]
pub(crate) async fn get_replicas(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    query: QueryParameters,
) -> Result<Answer<Replicas>, Refusal> {
    query.finish()?;
    let (revision, body) = shown(&app, &actor, &path.get("job_id")?)?;
    Ok(Answer::read(revision, body))
}

/// Lists the replicas of a service that are ready for requests.
///
/// A replica leaves the list at least five seconds before it is told to stop. A server that hears no leader
/// gives its last list. The tenants of the queues in `visible_to` may read it too.
#[utoipa::path(get, path = "/v1/jobs/{job_id}/endpoints", tag = "Services",
    params(
        ("after" = Option<u64>, Query, description = "The `revision` of the list that the caller has."),
        ("wait" = Option<String>, Query, description = "How long to wait for a newer list; at most 60s."),
    ),
    responses((status = 200, body = Endpoints)))]
pub(crate) async fn get_endpoints(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    mut query: QueryParameters,
) -> Result<Answer<Endpoints>, Refusal> {
    let id: JobId = path.get("job_id")?;
    let after = query.take::<u64>("after")?.map(Revision);
    job_waits::for_endpoints(&app, &actor, &id, after, job_waits::wait_of(query)?).await;

    let state = app.state();
    let line = job_of(&state, &id)?.service_line();
    let no_service = || Refusal::new(ProblemCode::NotFound, format!("job `{id}` is no running service"));
    let (line, revision) = line.zip(job_waits::endpoints_revision(&state, &id)).ok_or_else(no_service)?;
    let last_known = !app.services.cluster.hears_leader();
    Ok(Answer::read(
        state.revision(),
        Endpoints { items: replicas::endpoints(&state, line), revision, last_known },
    ))
}

async fn control(
    app: &App,
    actor: &Actor,
    key: Option<RequestKey>,
    path: &PathParameters,
    command: impl FnOnce(JobId) -> ServiceCommand,
) -> Result<Answer<Replicas>, Refusal> {
    let id: JobId = path.get("job_id")?;
    let written = app.submit(key, Intent::Command(Command::Service(command(id.clone())))).await;
    let written = written.map_err(|refusal| refusal.for_actor(app, actor))?;
    Ok(Answer::written(written.revision, written.replayed, shown(app, actor, &id)?.1))
}

/// Changes the number of a service's replicas. Those that take no requests end first.
#[utoipa::path(patch, path = "/v1/jobs/{job_id}/replicas", tag = "Services", request_body = Scale,
    responses((status = 200, body = Replicas)))]
pub(crate) async fn scale_service(
    State(app): State<App>,
    path: PathParameters,
    Key(key): Key,
    actor: Actor,
    JsonBody(Scale { replicas }): JsonBody<Scale>,
) -> Result<Answer<Replicas>, Refusal> {
    control(&app, &actor, key, &path, |id| ServiceCommand::Scale(id, replicas)).await
}

/// Replaces all replicas of a service in turn.
#[utoipa::path(post, path = "/v1/jobs/{job_id}/restart", tag = "Services",
    responses((status = 200, body = Replicas)))]
pub(crate) async fn restart_service(
    State(app): State<App>,
    path: PathParameters,
    Key(key): Key,
    actor: Actor,
    _body: NoBody,
) -> Result<Answer<Replicas>, Refusal> {
    control(&app, &actor, key, &path, ServiceCommand::Restart).await
}

/// Abandons the update under way, or else returns to the version before the last update.
///
/// After an automatic rollback, it only ends the alarm.
#[utoipa::path(post, path = "/v1/jobs/{job_id}/rollback", tag = "Services",
    responses((status = 200, body = Replicas)))]
pub(crate) async fn roll_service_back(
    State(app): State<App>,
    path: PathParameters,
    Key(key): Key,
    actor: Actor,
    _body: NoBody,
) -> Result<Answer<Replicas>, Refusal> {
    control(&app, &actor, key, &path, ServiceCommand::RollBack).await
}

/// An agent reports the changes in the health of its replicas.
#[utoipa::path(post, path = "/v1/task-managers/{id}/checks", tag = "TaskManagers", request_body = CheckReport,
    responses((status = 200, body = Confirmed)))]
pub(crate) async fn report_checks(
    State(app): State<App>,
    path: PathParameters,
    Key(key): Key,
    JsonBody(CheckReport { epoch, checks }): JsonBody<CheckReport>,
) -> Result<Answer<Confirmed>, Refusal> {
    let results = checks.into_iter().map(|check| CheckResult {
        allocation: check.allocation_id,
        problem: check.problem.map(Into::into),
        is_overdue: check.overdue,
    });
    let command = ServiceCommand::Report(path.get("id")?, epoch, results.collect());

    let written = app.submit(key, Intent::Command(Command::Service(command))).await?;
    let Reply::Confirmed { active, failed, unknown } = written.reply else {
        return Err(crate::app::unexpected(&written.reply));
    };
    let revision = written.revision;
    Ok(Answer::written(revision, written.replayed, Confirmed { active, failed, unknown, revision }))
}

pub(super) fn refuse_replicas(request: &BatchRequest) -> Result<(), Refusal> {
    match request.replicas {
        Some(_) => {
            Err(Refusal::invalid("replicas", "a service is a job of its own, without a schedule or stages"))
        }
        None => Ok(()),
    }
}

/// Checks what only a service needs. An update that names no queue stays in its own. Returns the id, and
/// whether the service is new.
pub(super) fn prepare(app: &App, actor: &Actor, request: &mut Submission) -> Result<(JobId, bool), Refusal> {
    let id = request.job_id.as_ref().ok_or_else(|| Refusal::invalid("job_id", "a service needs a name"))?;
    if request.allocation.is_some() || request.job_master_id.is_some() {
        return Err(Refusal::invalid("replicas", "a service has no `allocation` and no job master"));
    }

    let state = app.state();
    let running =
        state.jobs().get(id).filter(|job| job.service_line().is_some() && actor.sees_job(&state, id));
    if let Some(job) = running {
        request.queue.get_or_insert_with(|| job.queue.clone());
    }
    Ok((id.clone(), running.is_none()))
}

/// The command for a service that was validated as a batch. Uploads with the contents of the current version
/// are replaced by those of that version, so that an unchanged file changes nothing.
pub(super) async fn command(
    app: &App,
    mut job: JobSubmission,
    visible_to: Vec<QueueName>,
) -> Result<Command, Refusal> {
    let running = job.id.as_ref().and_then(|id| app.state().jobs().get(id).cloned());
    let current = running.and_then(|running| {
        let work = running.service_line()?.requirement.work.clone()?;
        let files = work.files.and_then(|id| Some(running.uploads.get(&id)?.files.clone()));
        Some((work, files))
    });

    if let Some((work, files)) = current {
        if let Some(files) = files {
            schedule_versions::keep_input_files(&mut job, &files);
        }
        if let (Ok(store), Some(before), Some(launch)) = (store::open(app), &work.launch, job.launch_mut()) {
            schedule_versions::keep_folders(&store, launch, before).await;
            let takes_new_paths = false;
            schedule_versions::keep_secrets(&store, launch, before, takes_new_paths).await;
        }
    }

    let (spec, _) = job.batch.take().ok_or_else(|| Refusal::invalid("batch", "a service needs one"))?;
    let BatchSpec { requirement, .. } = std::sync::Arc::unwrap_or_clone(spec);
    Ok(Command::Service(ServiceCommand::Submit(Box::new((job, requirement, visible_to)))))
}

/// One alarm for each job that `actor` may see, and whose replicas keep failing or whose update has failed.
pub(crate) fn alarms(app: &App, state: &slotkeeper_state::State, actor: &Actor) -> Vec<Alarm> {
    const NAMED_MAX: usize = 20;
    let troubles = state.troubles(state.time_at(app.services.clock.wall_ms()));
    let alarms = troubles.filter(|(id, _)| actor.sees_job(state, id)).filter_map(|(id, trouble)| {
        let code = match trouble {
            Trouble::RolledBack { .. } | Trouble::Halted(_) => UPDATE_ALARM,
            Trouble::CrashLoop(_) => CRASH_LOOP_ALARM,
            Trouble::NeverReady(_) => return None,
        };
        let detail =
            format!("job `{id}`: {}; see `slotkeeper jobs get {id}`", replicas::trouble_text(trouble));
        Some(Alarm { code: code.to_owned(), detail })
    });
    alarms.take(NAMED_MAX).collect()
}
