//! The logs, the files and the standard input of a process. Each request carries one bounded piece.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use slotkeeper_api::ProblemCode;
use slotkeeper_api::units::DurationText;
use slotkeeper_api::workload::bulk_reads::{ProcessPart, ProcessRead, ReadAnswer};
use slotkeeper_api::workload::launch_terms::LaunchTerms;
use slotkeeper_api::workload::output::{
    FILES_PER_PAGE, FileKind, FileListing, LOG_PIECE_BYTES, LOG_WAIT_MS_MAX, LogPiece, PATH_BYTES_MAX,
    StdinPiece, StdinProgress,
};
use slotkeeper_api::workload::relay::{Finding, Question, Topic};
use slotkeeper_api::workload::work_files::in_work_dir;
use slotkeeper_state::{Allocation, AllocationId, JobId, Rejection, TaskManagerId};
use slotkeeper_store::service::OpenStore;

use crate::access::{Actor, ownership};
use crate::relay::job::{self, JobWork};
use crate::relay::{self, Permit, ask};
use crate::request::extract::{JsonBody, PathParameters, QueryParameters};
use crate::response::counted::{BINARY, counted, counted_json};
use crate::response::error::Refusal;
use crate::routes::routes;
use crate::{App, store};

routes! {
    get_process_log: Read, Job;
    list_process_files: Read, Job;
    get_process_file: Read, Job;
    put_process_stdin: Leader, Job;
}

/// A piece of the output of a process.
#[utoipa::path(get, path = "/v1/jobs/{job_id}/processes/{allocation_id}/logs", tag = "Jobs", params(
        ("allocation_id" = uuid::Uuid, Path, description = "The allocation of the process"),
        ("task_manager_id" = String, Query, description = "The TaskManager of the process"),
        ("stderr" = Option<bool>, Query, description = "Standard error instead of standard output"),
        ("setup" = Option<bool>, Query, description = "The output of the set-up instead"),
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
    let mut asked = named_read(&path, &mut query, ProcessPart::Logs)?;
    asked.stderr = query.take("stderr")?.unwrap_or(false);
    asked.setup = query.take("setup")?.unwrap_or(false);
    asked.offset = query.take("offset")?.unwrap_or(0);
    asked.tail = query.take("tail")?;
    let wait_ms = wait_ms(&mut query)?;
    query.finish()?;
    respond(&app, &actor, &path, &asked, wait_ms).await
}

/// A file in the working directory of a process, or a directory there with its entries.
///
/// Colleagues and viewers get only the declared results.
#[utoipa::path(get, path = "/v1/jobs/{job_id}/processes/{allocation_id}/files", tag = "Jobs", params(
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
    let mut asked = named_read(&path, &mut query, ProcessPart::Files)?;
    asked.path = query.take("path")?.unwrap_or_default();
    asked.cursor = query.take("cursor")?;
    query.finish()?;
    respond(&app, &actor, &path, &asked, 0).await
}

/// Up to 512 KiB of a file in the working directory of a process.
///
/// Colleagues and viewers get only the declared results.
#[utoipa::path(get, path = "/v1/jobs/{job_id}/processes/{allocation_id}/content", tag = "Jobs", params(
        ("allocation_id" = uuid::Uuid, Path, description = "The allocation of the process"),
        ("task_manager_id" = String, Query, description = "The TaskManager of the process"),
        ("path" = String, Query, description = "Relative to the working directory"),
        ("offset" = Option<u64>, Query, description = "The first byte; default 0"),
        ("version" = Option<u64>, Query, description = "Refuses a file that has another version"),
        ("wait" = Option<String>, Query, description = "How long to wait for a running process to write more, at most `5s`; default `0s`")),
    responses((status = 200, content_type = "application/octet-stream", body = Vec<u8>, description = "The bytes; none at the end")))]
pub(crate) async fn get_process_file(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    mut query: QueryParameters,
) -> Result<Response, Refusal> {
    let mut asked = named_read(&path, &mut query, ProcessPart::Content)?;
    asked.path = query.take("path")?.unwrap_or_default();
    asked.offset = query.take("offset")?.unwrap_or(0);
    asked.version = query.take("version")?;
    let wait_ms = wait_ms(&mut query)?;
    query.finish()?;
    respond(&app, &actor, &path, &asked, wait_ms).await
}

fn wait_ms(query: &mut QueryParameters) -> Result<u64, Refusal> {
    let wait_ms = query.take_with("wait", DurationText::parse)?.unwrap_or_default().ms;
    if wait_ms > LOG_WAIT_MS_MAX { Err(Refusal::invalid("wait", "at most 5s")) } else { Ok(wait_ms) }
}

/// Passes a piece of standard input to a process whose request had `stdin`. It is safe to repeat.
#[utoipa::path(put, path = "/v1/jobs/{job_id}/processes/{allocation_id}/stdin", tag = "Jobs",
    request_body = StdinPiece,
    params(("allocation_id" = uuid::Uuid, Path, description = "The allocation of the process")),
    responses((status = 200, body = StdinProgress)))]
pub(crate) async fn put_process_stdin(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    JsonBody(piece): JsonBody<StdinPiece>,
) -> Result<Response, Refusal> {
    if piece.data.len() as u64 > LOG_PIECE_BYTES {
        return Err(Refusal::invalid("data", "at most 256 KiB"));
    }
    let job_id: JobId = path.get("job_id")?;
    let id = AllocationId(path.get("allocation_id")?);
    let permit = relay::permit(&app, &actor)?;

    // A new leader must not take an allocation that it has yet to apply for one that has ended.
    app.services.cluster.read_barrier().await?;
    let after = JobWork::of(&app.state(), &job_id)?.earlier_tokens();
    let held = app.state().allocations().get(&id).filter(|held| held.job == job_id).cloned();
    let takes_stdin = |held: &Arc<Allocation>| {
        let launch = super::task_inputs::launch_of(held);
        launch.is_ok_and(|launch| LaunchTerms(&launch.env).files().is_ok_and(|files| files.stdin))
    };
    let Some(held) = held.filter(takes_stdin) else {
        return Ok(counted_json(&StdinProgress::closed_at(piece.offset), permit));
    };

    let question = Question { job_id, after, topic: Topic::Stdin { id, piece } };
    match ask(app, held.task_manager.clone(), question, Arc::clone(&permit)).await? {
        Finding::Stdin(progress) => Ok(counted_json(&progress, permit)),
        Finding::Failed(problem) => Err(Refusal::new(ProblemCode::StreamRefused, problem)),
        _ => Err(Refusal::new(ProblemCode::StreamRefused, "the agent has answered another question")),
    }
}

/// A read of the process that the request names.
fn named_read(
    path: &PathParameters,
    query: &mut QueryParameters,
    part: ProcessPart,
) -> Result<ProcessRead, Refusal> {
    let id = AllocationId(path.get("allocation_id")?);
    let agent = query.take::<TaskManagerId>("task_manager_id")?;
    let agent = agent.ok_or_else(|| Refusal::invalid("task_manager_id", "it is required"))?;
    Ok(ProcessRead::new(id, agent, part))
}

async fn respond(
    app: &App,
    actor: &Actor,
    path: &PathParameters,
    asked: &ProcessRead,
    wait_ms: u64,
) -> Result<Response, Refusal> {
    let job_id: JobId = path.get("job_id")?;
    let permit = relay::permit(app, actor)?;
    match read(app, actor, &job_id, asked, wait_ms, &permit).await? {
        ReadAnswer::Logs(piece) => Ok(counted_json(&piece, permit)),
        ReadAnswer::Files(listing) => Ok(counted_json(&listing, permit)),
        ReadAnswer::Content { bytes } => Ok(counted(BINARY, bytes, permit)),
        ReadAnswer::Problem(problem) => Err((*problem).into()),
    }
}

fn topic_for(app: &App, job_id: &JobId, asked: &ProcessRead, wait_ms: u64) -> Result<Topic, Refusal> {
    let ProcessRead { allocation_id: id, stderr, setup, offset, tail, version, .. } = *asked;
    let path = || file_path(app, job_id, &asked.path);
    Ok(match asked.part {
        ProcessPart::Logs => Topic::Log { id, stderr, setup, offset, tail, wait_ms },
        ProcessPart::Files => Topic::Files { id, path: path()?, cursor: file_cursor(asked)? },
        ProcessPart::Content => Topic::Content { id, path: path()?, offset, version, wait_ms },
    })
}

/// The cursor goes to the agent with its other questions, so it must be short.
fn file_cursor(asked: &ProcessRead) -> Result<Option<String>, Refusal> {
    if asked.cursor.as_ref().is_some_and(|name| name.len() > PATH_BYTES_MAX) {
        return Err(Refusal::invalid("cursor", "it is no `next_cursor`"));
    }
    Ok(asked.cursor.clone())
}

fn file_path(app: &App, job_id: &JobId, given: &str) -> Result<String, Refusal> {
    let mut path = given.to_owned();
    if path.starts_with('/') && app.state().jobs().get(job_id).is_some_and(|job| !job.images.is_empty()) {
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

/// Reads from one process. The agent and the store check that the process belongs to the job.
pub(super) async fn read(
    app: &App,
    actor: &Actor,
    job_id: &JobId,
    asked: &ProcessRead,
    wait_ms: u64,
    permit: &Arc<Permit>,
) -> Result<ReadAnswer, Refusal> {
    let id = asked.allocation_id;
    let agent = &asked.task_manager_id;
    let unavailable = |detail: String| Refusal::new(ProblemCode::FileUnavailable, detail);
    let mut topic = topic_for(app, job_id, asked, wait_ms)?;
    let is_log = matches!(topic, Topic::Log { .. });
    let (after, is_deleted, is_held) = {
        let state = app.state();
        let work = JobWork::of(&state, job_id)?;
        if !state.was_ever_allocated(id) {
            return Err(Refusal::from(&Rejection::UnknownAllocation(id)));
        }
        let held =
            state.allocations().get(&id).filter(|held| held.job == *job_id && held.task_manager == *agent);
        if held.is_some_and(|held| !job::launches(held.work.as_deref())) {
            return Err(unavailable(format!("allocation {id} has no launched process")));
        }

        if !is_log && !ownership::sees_files(&state, actor, job_id) {
            if work.has_private_results() {
                return Err(no_result(job_id));
            }
            topic = Topic::OnlyResults { of: Box::new(topic) };
        }
        (work.earlier_tokens(), work.is_deleted(), held.is_some())
    };

    let question = Question { job_id: job_id.clone(), after, topic };
    let removed = |cause: &str| {
        Refusal::new(
            ProblemCode::OutputRemoved,
            format!("`{agent}` has no such files of allocation {id}: {cause}"),
        )
    };
    match read_stored_or_ask(app, agent, id, question, permit).await? {
        Finding::Log(piece) => Ok(ReadAnswer::Logs(piece)),
        Finding::Files(listing) => Ok(ReadAnswer::Files(listing)),
        Finding::Content { bytes } => Ok(ReadAnswer::Content { bytes }),
        Finding::Missing if is_held && is_log => Ok(ReadAnswer::Logs(LogPiece::default())),
        Finding::Missing if is_held => Err(unavailable(format!("the process of {id} has not started yet"))),
        Finding::Missing if is_deleted => Err(deleted(job_id)),
        Finding::Missing => Err(removed(
            "no process started, or they were removed \
             beyond `ended_kept`, `ended_kept_size` or `min_free_disk`",
        )),
        Finding::OverBudget => Err(removed(
            "they were removed because the disk budget `ended_kept_size` or `min_free_disk` was reached",
        )),
        Finding::NoResult => Err(no_result(job_id)),
        Finding::Failed(problem) => Err(unavailable(problem)),
        Finding::Processes(_) | Finding::Stdin(_) | Finding::Count(_) => {
            Err(unavailable("the agent has answered another question".to_owned()))
        }
    }
}

/// The store goes first, because a power cut can damage the agent's files. Only the agent has the rest of the
/// working directory.
async fn read_stored_or_ask(
    app: &App,
    agent: &TaskManagerId,
    id: AllocationId,
    question: Question,
    permit: &Arc<Permit>,
) -> Result<Finding, Refusal> {
    let asking = ask(app.clone(), agent.clone(), question.clone(), Arc::clone(permit));
    let open_if_ended = || {
        let has_ended = !app.state().allocations().contains_key(&id);
        has_ended.then(|| store::open(app).ok()).flatten()
    };
    let read_stored = async |store: OpenStore| store.answer(&question.job_id, id, &question.topic).await;

    // A store that is away must not delay what the agent can answer.
    let mut stored = None;
    if let Some(store) = open_if_ended().filter(OpenStore::is_available) {
        stored = Some(read_stored(store).await);
    }
    let stored = match stored {
        Some(Ok(Some(Finding::Files(listing)))) if listing.file.kind == FileKind::Directory => {
            let of_agent = tokio::select! {
                biased;
                answer = asking => answer.ok(),
                () = relay::until_gone(app, agent) => None,
            };
            return Ok(Finding::Files(merged(listing, of_agent)));
        }
        Some(Ok(Some(found))) if !matches!(found, Finding::Failed(_)) => return Ok(found),
        other => other,
    };

    let answer = asking.await;
    let is_gone = match &answer {
        Ok(finding) => matches!(finding, Finding::Missing | Finding::OverBudget),
        Err(refusal) => refusal.code() == ProblemCode::AgentUnreachable,
    };
    match (stored, open_if_ended()) {
        _ if !is_gone => answer,
        (Some(Err(error)), _) => Err(error.into()),
        // The upload may have arrived meanwhile.
        (_, Some(store)) => read_stored(store).await?.map_or(answer, Ok),
        (_, None) => answer,
    }
}

/// One page of a directory with the entries of both. Where both have a name, the store's entry counts.
fn merged(stored: FileListing, of_agent: Option<Finding>) -> FileListing {
    let mut listing = match of_agent {
        Some(Finding::Files(listing)) if listing.file.kind == FileKind::Directory => listing,
        _ => return stored,
    };
    // Any file at the top may be lost. Below it, a doubt on the directory would also fall on the results.
    listing.file.unsynced &= stored.file.name.is_empty();

    let has_more = listing.next_cursor.is_some() || stored.next_cursor.is_some();
    let entries = listing.items.drain(..).chain(stored.items);
    let by_name: BTreeMap<_, _> = entries.map(|entry| (entry.name.clone(), entry)).collect();
    let has_more = has_more || by_name.len() > FILES_PER_PAGE;

    listing.items = by_name.into_values().take(FILES_PER_PAGE).collect();
    listing.next_cursor = if has_more { listing.items.last().map(|last| last.name.clone()) } else { None };
    listing
}

fn no_result(job_id: &JobId) -> Refusal {
    Refusal::forbidden(format!(
        "job `{job_id}` has no declared result there; only its owner and operators read its other files"
    ))
}

pub(crate) fn deleted(job_id: &JobId) -> Refusal {
    Refusal::new(ProblemCode::OutputRemoved, format!("job `{job_id}` was deleted, and its output with it"))
}
