//! `/v1/store`: clients upload folders. Agents fetch them, and upload the results of their tasks.

use axum::extract::State;
use axum::response::Response;
use bytes::Bytes;
use slotkeeper_api::ProblemCode;
use slotkeeper_api::cluster::store::{
    ChunkStatus, Dir, DirAccess, DirChunk, ForgetLost, LOST_FILES_MAX, NewDir, Pack, StoreStatus, UNDECLARED,
};
use slotkeeper_api::convert::check_count;
use slotkeeper_api::workload::work_files::StoredDir;
use slotkeeper_state::token::Access;
use slotkeeper_state::{AllocationId, HistoryCommand, JobId, Name, QueueName, Rejection, TaskManagerId};
use slotkeeper_store::service::dirs::{self, Sender};
use slotkeeper_store::service::results::{Content, Source};

use crate::access::{Actor, folders, ownership};
use crate::request::extract::{JsonBody, PathParameters, QueryParameters};
use crate::response::Answer;
use crate::response::counted::{BINARY, counted};
use crate::response::error::Refusal;
use crate::routes::routes;
use crate::{App, history, store};

routes! {
    get_store: Read, Any;
    forget_lost: Leader, Admin;
    get_chunk_status: Read, Submit;
    put_chunk: Leader, Submit;
    put_dir: Leader, Submit;
    get_chunk_of_job: Read, Job;
    get_dir_of_allocation: Read, WorkerOnly;
    get_chunk_of_allocation: Read, WorkerOnly;
    get_result_chunk_status: Read, WorkerOnly;
    put_result_chunk: Leader, Worker;
    put_pack: Leader, Worker;
}

fn answer<T>(app: &App, body: T) -> Answer<T> {
    Answer::read(app.services.replica.revision(), body)
}

/// The queue that the caller's job is going to have.
pub(crate) fn queue_of(app: &App, actor: &Actor, mut query: QueryParameters) -> Result<QueueName, Refusal> {
    let queue = query.take("queue")?.unwrap_or_else(|| actor.default_queue(&app.state()));
    query.finish()?;
    let state = app.state();
    if !state.queues().contains_key(&queue) || !actor.sees_queue(&state, &queue) {
        return Err(Refusal::from(&Rejection::UnknownQueue(queue)));
    }
    Ok(queue)
}

fn sender(app: &App, actor: &Actor) -> Sender {
    if actor.is_tenant() { Sender::Tenant(actor.person(&app.state())) } else { Sender::Operator }
}

async fn payer_of(app: &App, actor: &Actor, mut query: QueryParameters) -> Result<QueueName, Refusal> {
    let Some(id) = query.take::<JobId>("job")? else { return queue_of(app, actor, query) };
    query.finish()?;

    match history::with_job(app, &id, async { app.state().jobs().get(&id).cloned() }).await? {
        Some(job) if job.is_registered() && actor.sees_queue(&app.state(), &job.queue) => {
            Ok(job.queue.clone())
        }
        _ => Err(Refusal::from(&Rejection::UnknownJob(id))),
    }
}

/// Whether the cluster has a store, and how full it is.
#[utoipa::path(get, path = "/v1/store", tag = "Store", params(
        ("bytes" = Option<u64>, Query, description = "Refuses as an upload of this size would be refused"),
        ("job" = Option<String>, Query, description = "The job of that upload"),
        ("queue" = Option<String>, Query, description = "Or its queue; the default is that of a new job")),
    responses((status = 200, body = StoreStatus)))]
pub(crate) async fn get_store(
    State(app): State<App>,
    actor: Actor,
    mut query: QueryParameters,
) -> Result<Answer<StoreStatus>, Refusal> {
    match query.take("bytes")? {
        Some(bytes) => store::open(&app)?.check_room(&payer_of(&app, &actor, query).await?, bytes)?,
        None => query.finish()?,
    }

    match store::open(&app) {
        Err(refusal) if refusal.code() == ProblemCode::NoStore => Ok(answer(&app, StoreStatus::default())),
        opened => {
            let mut status = opened?.status();
            status.queued_uploads = app.transfers.queued();
            // A key names a job or a queue.
            if !matches!(actor.access(), Access::Admin) {
                status.damaged_objects.clear();
            }
            if matches!(actor.access(), Access::Tenant(_) | Access::Worker(_)) {
                status.copies.iter_mut().for_each(|copy| copy.problem = None);
            }
            Ok(answer(&app, status))
        }
    }
}

/// Gives up lost files of the history. That deletes their jobs, with logs and results.
///
/// It takes the files in order, and stops with a refusal at one that is intact. It ignores unknown keys, so
/// the request can be repeated.
#[utoipa::path(post, path = "/v1/store/forget-lost", tag = "Store", request_body = ForgetLost,
    responses((status = 200, body = StoreStatus)))]
pub(crate) async fn forget_lost(
    State(app): State<App>,
    JsonBody(ForgetLost { keys }): JsonBody<ForgetLost>,
) -> Result<Answer<StoreStatus>, Refusal> {
    check_count("keys", keys.len(), LOST_FILES_MAX)?;
    let store = store::open(&app)?;

    for key in &keys {
        if let Some(number) = store.confirm_lost(key).await? {
            history::submit(&app, HistoryCommand::Forget(number)).await?;
        }
    }
    Ok(answer(&app, store.status()))
}

/// Whether the caller can name a chunk without uploading it. A tenant must have sent it within the last hour.
#[utoipa::path(get, path = "/v1/store/chunks/{chunk_id}", tag = "Store", params(
        ("chunk_id" = String, Path, description = "The SHA-256 of the chunk"),
        ("queue" = Option<String>, Query, description = "The queue of the job; the default is that of a new job")),
    responses((status = 200, body = ChunkStatus)))]
pub(crate) async fn get_chunk_status(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    query: QueryParameters,
) -> Result<Answer<ChunkStatus>, Refusal> {
    let queue = queue_of(&app, &actor, query)?;
    let stored =
        store::open(&app)?.has_dir_chunk(&queue, &sender(&app, &actor), path.get("chunk_id")?).await?;
    Ok(answer(&app, ChunkStatus { stored }))
}

/// Stores up to 2 MiB of a folder's tar stream. A folder must name the chunk within an hour.
#[utoipa::path(put, path = "/v1/store/chunks/{chunk_id}", tag = "Store",
    request_body(content = Vec<u8>, content_type = "application/octet-stream"), params(
        ("chunk_id" = String, Path, description = "The SHA-256 of the body"),
        ("queue" = Option<String>, Query, description = "The queue of the job; the default is that of a new job")),
    responses((status = 200, body = ChunkStatus)))]
pub(crate) async fn put_chunk(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    query: QueryParameters,
    body: Bytes,
) -> Result<Answer<ChunkStatus>, Refusal> {
    let queue = queue_of(&app, &actor, query)?;
    store::open(&app)?.put_dir_chunk(queue, &sender(&app, &actor), path.get("chunk_id")?, body).await?;
    Ok(answer(&app, ChunkStatus { stored: true }))
}

/// Makes a folder of stored chunks. A batch or a request of that queue must name it within an hour.
///
/// The chunks are a tar stream of files, directories and symbolic links. Each directory comes before its
/// entries. A JSON list with `[MODE, SECONDS, NANOSECONDS]` for each entry may follow its two closing blocks.
#[utoipa::path(post, path = "/v1/store/dirs", tag = "Store", request_body = NewDir,
    params(("queue" = Option<String>, Query, description = "The queue of the job; the default is that of a new job")),
    responses((status = 200, body = Dir)))]
pub(crate) async fn put_dir(
    State(app): State<App>,
    actor: Actor,
    query: QueryParameters,
    JsonBody(mut request): JsonBody<NewDir>,
) -> Result<Answer<Dir>, Refusal> {
    let queue = queue_of(&app, &actor, query)?;
    if request.access.is_none() && folders::are_private(&app) {
        request.access = Some(DirAccess::Owner);
    }

    let is_private = request.access == Some(DirAccess::Owner);
    let owner = if is_private { owner_for(&app, &actor, request.job_id.as_ref())? } else { None };
    Ok(answer(&app, store::open(&app)?.put_dir(queue, &sender(&app, &actor), request, owner).await?))
}

/// The owner of a private upload: that of `job` if it runs, and otherwise the caller.
pub(crate) fn owner_for(app: &App, actor: &Actor, job: Option<&JobId>) -> Result<Option<Name>, Refusal> {
    let state = app.state();
    let runs = |job: &JobId| state.jobs().get(job).is_some_and(|job| job.is_registered());
    if let Some(job) = job.filter(|job| runs(job) && actor.sees_job(&state, job)) {
        ownership::may_change(&state, actor, job)?;
        return Ok(state.person_of(job));
    }
    Ok(actor.person(&state))
}

/// A chunk of a folder with `access`, for those who could start the job's work from it.
#[utoipa::path(get, path = "/v1/jobs/{job_id}/dirs/{dir_id}", tag = "Store", params(
    ("dir_id" = String, Path, description = "The folder"),
    ("chunk" = Option<u32>, Query, description = "The chunk's place in the stream, from 0")),
    responses((status = 200, body = DirChunk)))]
pub(crate) async fn get_chunk_of_job(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    mut query: QueryParameters,
) -> Result<Answer<DirChunk>, Refusal> {
    let index: usize = query.take("chunk")?.unwrap_or(0);
    query.finish()?;
    let dir = readable_dir(&app, &actor, &path)?;

    let store = store::open(&app)?;
    let ids = store.dir(&dir).await?.chunk_ids;
    let id = ids.get(index).ok_or_else(|| Refusal::invalid("chunk", "the folder has fewer chunks"))?;
    let content = hex::encode(store.dir_chunk(&dir, *id).await?);
    Ok(answer(&app, DirChunk { content, is_last: index + 1 == ids.len() }))
}

fn readable_dir(app: &App, actor: &Actor, path: &PathParameters) -> Result<StoredDir, Refusal> {
    let id: JobId = path.get("job_id")?;
    let dir_id = path.get("dir_id")?;
    let state = app.state();
    let job = state.jobs().get(&id).filter(|job| job.is_registered());
    let job = job.ok_or_else(|| Refusal::from(&Rejection::UnknownJob(id.clone())))?;

    let dir = StoredDir { queue: job.queue.clone(), id: dir_id };
    if matches!(actor.access(), Access::Viewer)
        || !folders::is_open_to(&state, &dir, state.person_of(&id).as_ref())
    {
        return Err(Refusal::new(
            ProblemCode::NotFound,
            format!("job `{id}` has no such folder for this token"),
        ));
    }
    ownership::may_change(&state, actor, &id).map(|()| dir)
}

fn dir_of(app: &App, path: &PathParameters, query: QueryParameters) -> Result<StoredDir, Refusal> {
    query.finish()?;
    let agent: TaskManagerId = path.get("id")?;
    let id = AllocationId(path.get("allocation_id")?);
    let state = app.state();
    let held = state.allocations().get(&id).filter(|held| held.task_manager == agent);
    let missing = || Refusal::new(ProblemCode::NotFound, format!("`{agent}` has no folder for `{id}`"));
    let held = held.ok_or_else(missing)?;

    dirs::of_work(held.work.as_deref()).ok_or_else(missing)
}

/// The folder of an allocation that this TaskManager is to start.
#[utoipa::path(get, path = "/v1/task-managers/{id}/allocations/{allocation_id}/dir", tag = "Store", params(
        ("allocation_id" = uuid::Uuid, Path, description = "The allocation")),
    responses((status = 200, body = Dir)))]
pub(crate) async fn get_dir_of_allocation(
    State(app): State<App>,
    path: PathParameters,
    query: QueryParameters,
) -> Result<Answer<Dir>, Refusal> {
    let dir = dir_of(&app, &path, query)?;
    Ok(answer(&app, store::open(&app)?.dir(&dir).await?))
}

/// A chunk of that folder.
#[utoipa::path(get, path = "/v1/task-managers/{id}/allocations/{allocation_id}/dir/{chunk_id}", tag = "Store", params(
        ("allocation_id" = uuid::Uuid, Path, description = "The allocation"),
        ("chunk_id" = String, Path, description = "The chunk")),
    responses((status = 200, content_type = "application/octet-stream", body = Vec<u8>, description = "The bytes")))]
pub(crate) async fn get_chunk_of_allocation(
    State(app): State<App>,
    path: PathParameters,
    query: QueryParameters,
) -> Result<Response, Refusal> {
    let dir = dir_of(&app, &path, query)?;
    let turn = app.transfers.download_turn().await;
    Ok(counted(BINARY, store::open(&app)?.dir_chunk(&dir, path.get("chunk_id")?).await?, turn))
}

/// Whether the store has a chunk of the logs and results of a job, so that an upload can resume.
#[utoipa::path(get, path = "/v1/task-managers/{id}/results/{job_id}/chunks/{chunk_id}", tag = "Store", params(
        ("chunk_id" = String, Path, description = "The SHA-256 of the chunk")),
    responses((status = 200, body = ChunkStatus)))]
pub(crate) async fn get_result_chunk_status(
    State(app): State<App>,
    path: PathParameters,
    query: QueryParameters,
) -> Result<Answer<ChunkStatus>, Refusal> {
    query.finish()?;
    let source = source_of(&path)?;
    let store = store::open(&app)?;
    let stored = history::with_job(&app, &source.job, store.has_result_chunk(&source, path.get("chunk_id")?))
        .await??;
    Ok(answer(&app, ChunkStatus { stored }))
}

/// An agent stores a chunk of the logs and results of a job. Only `slotkeeper agent` needs this.
#[utoipa::path(put, path = "/v1/task-managers/{id}/results/{job_id}/chunks/{chunk_id}", tag = "Store",
    request_body(content = Vec<u8>, content_type = "application/octet-stream"), params(
        ("chunk_id" = String, Path, description = "The SHA-256 of the body")),
    responses((status = 200, description = "It is stored")))]
pub(crate) async fn put_result_chunk(
    State(app): State<App>,
    path: PathParameters,
    body: Bytes,
) -> Result<(), Refusal> {
    let source = source_of(&path)?;
    let store = store::open(&app)?;
    Ok(history::with_job(&app, &source.job, store.put_result_chunk(&source, path.get("chunk_id")?, body))
        .await??)
}

/// An agent stores the index of those chunks. Readers then find its processes.
#[utoipa::path(post, path = "/v1/task-managers/{id}/results/{job_id}", tag = "Store", request_body = Pack, responses((status = 200, description = "It is stored")))]
pub(crate) async fn put_pack(
    State(app): State<App>,
    path: PathParameters,
    JsonBody(pack): JsonBody<Pack>,
) -> Result<(), Refusal> {
    let source = source_of(&path)?;
    Ok(history::with_job(&app, &source.job, store::open(&app)?.put_pack(&source, pack)).await??)
}

fn source_of(path: &PathParameters) -> Result<Source, Refusal> {
    let text: String = path.get("job_id")?;
    let (id, content) = match text.strip_suffix(UNDECLARED) {
        Some(id) => (id, Content::Undeclared),
        None => (text.as_str(), Content::Results),
    };
    let job = id.parse::<JobId>().map_err(|error| Refusal::invalid("job_id", error.to_string()))?;
    Ok(Source { agent: path.get("id")?, job, content })
}
