//! The processes of a job, their logs and their files. Each answer is one bounded piece from an agent, or
//! else from the store.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use slotkeeper_api::ProblemCode;
use slotkeeper_api::output::{
    FileListing, LOG_WAIT_MS_MAX, LogPiece, PATH_BYTES_MAX, PROCESSES_PER_PAGE, Processes,
};
use slotkeeper_api::relay::{Finding, Question, Topic};
use slotkeeper_api::units::DurationText;
use slotkeeper_api::work_files::in_work_dir;
use slotkeeper_model::domain::{AllocationId, AttemptRecord, JobId, Rejection, TaskManagerId};

use crate::http::access::Actor;
use crate::http::relay::job::{self, JobWork};
use crate::http::relay::{self, Permit, ask};
use crate::http::request::extract::{PathParameters, QueryParameters};
use crate::http::response::error::Refusal;
use crate::http::routes::routes;
use crate::http::{App, store};

routes! {
    list_processes: Read, Job;
    get_process_log: Read, Job;
    list_process_files: Read, Job;
    get_process_file: Read, Job;
}

/// The launched processes of a job, running or ended, as their agents know them.
#[utoipa::path(get, path = "/v1/jobs/{job_id}/processes", tag = "Jobs", params(
        ("job_id" = String, Path, description = "The job"),
        ("task" = Option<u32>, Query, description = "Leaves out the processes of other tasks"),
        ("after" = Option<u64>, Query, description = "Only processes with a higher fencing token")),
    responses((status = 200, body = Processes)))]
pub(crate) async fn list_processes(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    mut query: QueryParameters,
) -> Result<Response, Refusal> {
    let job_id: JobId = path.get("job_id")?;
    let (task, after) = (query.take::<u32>("task")?, query.take::<u64>("after")?.unwrap_or(0));
    query.finish()?;
    let permit = relay::permit(&app, &actor)?;
    Ok(json(&processes(&app, job_id, task, after, &permit).await?, permit))
}

/// The succeeded attempts whose results neither the store nor an agent has. A machine that is merely slow
/// to answer has lost nothing.
pub(super) async fn lost_results(
    app: &App,
    actor: &Actor,
    job: &JobId,
    task: Option<u32>,
) -> Result<BTreeSet<AllocationId>, Refusal> {
    let mut lost = JobWork::of(&app.state(), job)?.succeeded_with_results(task);
    let mut next = Some(0);
    while let Some(after) = next
        && !lost.is_empty()
    {
        let page = processes(app, job.clone(), task, after, &relay::permit(app, actor)?).await?;
        for kept in page.items.iter().filter(|process| !process.removed && !process.work_removed) {
            lost.remove(&kept.allocation_id);
        }
        lost.retain(|_, agent| !(page.unreachable.contains(agent) && job::is_present(&app.state(), agent)));

        if page.store_unreachable && !lost.is_empty() {
            let problem = "the store does not answer, so it is not known which results are lost";
            return Err(Refusal::new(ProblemCode::StoreUnavailable, problem));
        }
        next = page.next_after;
    }
    Ok(lost.into_keys().collect())
}

/// Whether the agent of an ended attempt may still upload its results.
pub(super) async fn awaits_upload(
    app: &App,
    actor: &Actor,
    job: &JobId,
    record: &AttemptRecord,
) -> Result<bool, Refusal> {
    let page = processes(app, job.clone(), Some(record.task), 0, &relay::permit(app, actor)?).await?;
    Ok(match page.items.iter().find(|process| process.allocation_id == record.allocation) {
        Some(process) => !process.stored && !process.removed,
        None => page.unreachable.iter().any(|agent| job::is_present(&app.state(), agent)),
    })
}

async fn processes(
    app: &App,
    job_id: JobId,
    task: Option<u32>,
    after: u64,
    permit: &Arc<Permit>,
) -> Result<Processes, Refusal> {
    let mut page = Processes::default();
    let (holders, ended, after) = {
        let state = app.state();
        let work = JobWork::of(&state, &job_id)?;
        if work.is_deleted() {
            return Err(deleted(&job_id));
        }
        (page.may_start, page.complete_up_to) = (work.may_start(task), work.started_up_to());
        (work.holders(after), work.ended_outside_batch(after), after.max(work.earlier_tokens()))
    };
    let question = Question { job_id, after, topic: Topic::Processes { task } };
    let mut answers = FuturesUnordered::new();
    for agent in holders.iter().cloned() {
        let asked = ask(app.clone(), agent.clone(), question.clone(), Arc::clone(permit));
        answers.push(async move { (agent, asked.await) });
    }
    while let Some((agent, answer)) = answers.next().await {
        match answer {
            Ok(Finding::Processes(mut found)) => {
                found.iter_mut().for_each(|process| process.task_manager_id = agent.clone());
                page.items.append(&mut found);
                page.items.sort_by_key(|process| process.fencing_token);
                page.items.truncate(PROCESSES_PER_PAGE);
            }
            Err(refusal) if refusal.code() != ProblemCode::AgentUnreachable => return Err(refusal),
            _ => page.unreachable.push(agent),
        }
    }
    page.unreachable.sort();
    add_stored(app, &question, task, &mut page).await?;
    page.next_after = page.items.get(PROCESSES_PER_PAGE - 1).map(|last| last.fencing_token);
    let is_absent = |(token, agent): &&(u64, TaskManagerId)| {
        task.is_none()
            && page.next_after.is_none_or(|last| *token <= last)
            && holders.contains(agent)
            && page.unreachable.binary_search(agent).is_err()
            && page.items.binary_search_by_key(token, |process| process.fencing_token).is_err()
    };
    page.without_process = ended.iter().filter(is_absent).count() as u64;
    let state = app.state();
    // A work directory can also hold what another cluster has launched.
    page.items.retain(|process| state.was_ever_allocated(process.allocation_id));
    // The processes of a `run` in the same job would pass for later attempts.
    if state.jobs().get(&question.job_id).is_some_and(|job| job.batch.is_some()) {
        page.items.retain(|process| process.task.is_some_and(|task| task.batch));
    }
    if page.unreachable.iter().any(|agent| job::is_present(&state, agent)) {
        page.complete_up_to = after;
    }
    Ok(page)
}

/// Adds the processes that only the store has. An agent whose attempts are all stored is not missed.
async fn add_stored(
    app: &App,
    question: &Question,
    task: Option<u32>,
    page: &mut Processes,
) -> Result<(), Refusal> {
    let Ok(store) = store::open(app) else { return Ok(()) };
    let index = store.index(&question.job_id).await;
    page.store_unreachable = index.is_err();
    let Ok(Some((_, index))) = index else { return Ok(()) };
    let mut all: BTreeMap<_, _> =
        page.items.drain(..).map(|process| (process.fencing_token, process)).collect();
    let names_results = JobWork::of(&app.state(), &question.job_id)?.names_results();
    for mut stored in index.list(question.after, task) {
        let known = all.get(&stored.fencing_token);
        let has_lost_files = known.is_some_and(|known| known.removed || known.work_removed);
        // Without `--result`, any file may have been a result, and the store has none.
        stored.work_removed = has_lost_files && !names_results;
        if has_lost_files || known.is_none_or(|known| known.store_pending) {
            all.insert(stored.fencing_token, stored);
        }
    }
    page.items = all.into_values().take(PROCESSES_PER_PAGE).collect();
    if !page.unreachable.is_empty() {
        let missed = JobWork::of(&app.state(), &question.job_id)?.sole_holders(task, |id| index.has(id));
        page.unreachable.retain(|agent| missed.contains(agent));
    }
    Ok(())
}

/// A piece of the output of a process.
#[utoipa::path(get, path = "/v1/jobs/{job_id}/processes/{allocation_id}/logs", tag = "Jobs", params(
        ("job_id" = String, Path, description = "The job"),
        ("allocation_id" = uuid::Uuid, Path, description = "The allocation of the process"),
        ("task_manager_id" = String, Query, description = "The TaskManager of the process"),
        ("stderr" = Option<bool>, Query, description = "Standard error instead of standard output"),
        ("offset" = Option<u64>, Query, description = "The `next_offset` of the previous piece; default 0"),
        ("tail" = Option<u64>, Query, description = "Starts at most this many lines before the end"),
        ("wait" = Option<String>, Query, description = "How long to wait for output, at most `5s`; default `0s`")),
    responses((status = 200, body = LogPiece)))]
pub(crate) async fn get_process_log(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    mut query: QueryParameters,
) -> Result<Response, Refusal> {
    let stderr = query.take("stderr")?.unwrap_or(false);
    let (offset, tail) = (query.take("offset")?.unwrap_or(0), query.take("tail")?);
    let wait_ms = query.take_with("wait", DurationText::parse)?.unwrap_or_default().ms;
    if wait_ms > LOG_WAIT_MS_MAX {
        return Err(Refusal::invalid("wait", "at most 5s"));
    }
    read(&app, &actor, &path, query, |id| Topic::Log { id, stderr, offset, tail, wait_ms }).await
}

/// A file in the working directory of a process, or a directory there with its entries.
#[utoipa::path(get, path = "/v1/jobs/{job_id}/processes/{allocation_id}/files", tag = "Jobs", params(
        ("job_id" = String, Path, description = "The job"),
        ("allocation_id" = uuid::Uuid, Path, description = "The allocation of the process"),
        ("task_manager_id" = String, Query, description = "The TaskManager of the process"),
        ("path" = Option<String>, Query, description = "Relative to the working directory, which is the default"),
        ("cursor" = Option<String>, Query, description = "The `next_cursor` of the previous page")),
    responses((status = 200, body = FileListing)))]
pub(crate) async fn list_process_files(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    mut query: QueryParameters,
) -> Result<Response, Refusal> {
    let (file, cursor) = (file_path(&app, &path, &mut query)?, query.take("cursor")?);
    read(&app, &actor, &path, query, |id| Topic::Files { id, path: file, cursor }).await
}

/// Up to 512 KiB of a file in the working directory of a process.
#[utoipa::path(get, path = "/v1/jobs/{job_id}/processes/{allocation_id}/content", tag = "Jobs", params(
        ("job_id" = String, Path, description = "The job"),
        ("allocation_id" = uuid::Uuid, Path, description = "The allocation of the process"),
        ("task_manager_id" = String, Query, description = "The TaskManager of the process"),
        ("path" = String, Query, description = "Relative to the working directory"),
        ("offset" = Option<u64>, Query, description = "The first byte; default 0"),
        ("version" = Option<u64>, Query, description = "Refuses a file that has another version")),
    responses((status = 200, content_type = "application/octet-stream", body = Vec<u8>, description = "The bytes; none at the end")))]
pub(crate) async fn get_process_file(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    mut query: QueryParameters,
) -> Result<Response, Refusal> {
    let file = file_path(&app, &path, &mut query)?;
    let (offset, version) = (query.take("offset")?.unwrap_or(0), query.take("version")?);
    read(&app, &actor, &path, query, |id| Topic::Content { id, path: file, offset, version }).await
}

fn file_path(app: &App, route: &PathParameters, query: &mut QueryParameters) -> Result<String, Refusal> {
    let mut path: String = query.take("path")?.unwrap_or_default();
    if path.starts_with('/') && !app.state().job_details(&route.get("job_id")?).images.is_empty() {
        path = in_work_dir(&path);
    }

    if path.len() > PATH_BYTES_MAX || path.starts_with('/') || path.contains('\0') {
        let rule = format!(
            "it is relative to the working directory, and has at most {PATH_BYTES_MAX} bytes and no NUL"
        );
        return Err(Refusal::invalid("path", rule));
    }
    Ok(path)
}

/// Asks the agent of one process. The agent checks that the process belongs to the job.
async fn read(
    app: &App,
    actor: &Actor,
    path: &PathParameters,
    mut query: QueryParameters,
    topic: impl FnOnce(AllocationId) -> Topic,
) -> Result<Response, Refusal> {
    let (job_id, id) = (path.get::<JobId>("job_id")?, AllocationId(path.get("allocation_id")?));
    let agent = query.take::<TaskManagerId>("task_manager_id")?;
    let agent = agent.ok_or_else(|| Refusal::invalid("task_manager_id", "it is required"))?;
    query.finish()?;
    let permit = relay::permit(app, actor)?;
    let unavailable = |detail: String| Refusal::new(ProblemCode::FileUnavailable, detail);
    let (after, is_deleted, is_held) = {
        let state = app.state();
        let work = JobWork::of(&state, &job_id)?;
        if !state.was_ever_allocated(id) {
            return Err(Refusal::from(&Rejection::UnknownAllocation(id)));
        }
        let held =
            state.allocations().get(&id).filter(|held| held.job == job_id && held.task_manager == agent);
        if held.is_some_and(|held| !job::launches(held.work.as_deref())) {
            return Err(unavailable(format!("allocation {id} has no launched process")));
        }
        (work.earlier_tokens(), work.is_deleted(), held.is_some())
    };
    let question = Question { job_id: job_id.clone(), after, topic: topic(id) };
    let is_log = matches!(question.topic, Topic::Log { .. });
    let removed = |cause: &str| {
        Refusal::new(
            ProblemCode::OutputRemoved,
            format!("`{agent}` has no such files of allocation {id}: {cause}"),
        )
    };
    match ask_or_read_stored(app, &agent, id, question, &permit).await? {
        Finding::Log(piece) => Ok(json(&piece, permit)),
        Finding::Files(listing) => Ok(json(&listing, permit)),
        Finding::Content { bytes } => Ok(respond("application/octet-stream", bytes, permit)),
        Finding::Missing if is_held && is_log => Ok(json(&LogPiece::default(), permit)),
        Finding::Missing if is_held => Err(unavailable(format!("the process of {id} has not started yet"))),
        Finding::Missing if is_deleted => Err(deleted(&job_id)),
        Finding::Missing => Err(removed(
            "no process started, or they were removed \
             beyond `ended_kept`, `ended_kept_size` or `min_free_disk`",
        )),
        Finding::OverBudget => Err(removed(
            "they were removed because the disk budget `ended_kept_size` or `min_free_disk` was reached",
        )),
        Finding::Failed(problem) => Err(unavailable(problem)),
        Finding::Processes(_) | Finding::Count(_) => {
            Err(unavailable("the agent has answered another question".to_owned()))
        }
    }
}

/// The agent goes first, because it has the whole working directory.
async fn ask_or_read_stored(
    app: &App,
    agent: &TaskManagerId,
    id: AllocationId,
    question: Question,
    permit: &Arc<Permit>,
) -> Result<Finding, Refusal> {
    let answer = ask(app.clone(), agent.clone(), question.clone(), Arc::clone(permit)).await;
    let is_gone = match &answer {
        Ok(finding) => matches!(finding, Finding::Missing | Finding::OverBudget),
        Err(refusal) => refusal.code() == ProblemCode::AgentUnreachable,
    };
    let has_ended = is_gone && !app.state().allocations().contains_key(&id);
    match has_ended.then(|| store::open(app).ok()).flatten() {
        Some(store) => store.answer(&question.job_id, id, &question.topic).await?.map_or(answer, Ok),
        None => answer,
    }
}

fn deleted(job_id: &JobId) -> Refusal {
    Refusal::new(ProblemCode::OutputRemoved, format!("job `{job_id}` was deleted, and its output with it"))
}

fn json(body: &impl serde::Serialize, permit: Arc<Permit>) -> Response {
    respond("application/json", serde_json::to_vec(body).expect("an answer is plain data").into(), permit)
}

/// The read counts until the connection has taken the bytes, so that slow readers cannot pile them up.
fn respond(media_type: &'static str, bytes: Bytes, permit: Arc<Permit>) -> Response {
    struct Counted {
        bytes: Bytes,
        _permit: Arc<Permit>,
    }

    impl AsRef<[u8]> for Counted {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }

    let headers = [(header::CONTENT_TYPE, media_type), (header::X_CONTENT_TYPE_OPTIONS, "nosniff")];
    (headers, Bytes::from_owner(Counted { bytes, _permit: permit })).into_response()
}
