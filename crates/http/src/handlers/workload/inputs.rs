//! Input files: a job uploads them, and an agent reads those of its allocations.

use std::sync::Arc;

use axum::extract::State;
use slotkeeper_api::workload::batches::{FilesUploaded, InputFiles, StoredFile, StoredFiles};
use slotkeeper_api::{ProblemCode, convert};
use slotkeeper_leader::Intent;
use slotkeeper_state::{AllocationId, BatchAction, BatchCommand, Command, FilesId, TaskManagerId};

use crate::App;
use crate::access::{Actor, shares};
use crate::request::extract::{JsonBody, Key, PathParameters, QueryParameters};
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;

routes! {
    upload_inputs: Leader, Job;
    get_inputs: Read, WorkerOnly;
}

/// Stores input files for a batch or a request of this job, which must name them within 10 minutes.
///
/// The body may have 2 MiB. Uploading equal files again starts the 10 minutes anew.
#[utoipa::path(post, path = "/v1/jobs/{job_id}/inputs", tag = "Batches", request_body = InputFiles,
    responses((status = 200, body = FilesUploaded)))]
pub(crate) async fn upload_inputs(
    State(app): State<App>,
    path: PathParameters,
    actor: Actor,
    Key(key): Key,
    JsonBody(request): JsonBody<InputFiles>,
) -> Result<Answer<FilesUploaded>, Refusal> {
    let files: Arc<[_]> = request.files.into_iter().map(convert::input_file).collect();
    slotkeeper_state::apply::check_files(&files).map_err(|rejection| Refusal::from(&rejection))?;
    let (job, id) = (path.get("job_id")?, FilesId::from_files(&files));
    let payer = app
        .state()
        .jobs()
        .get(&job)
        .filter(|job| !job.uploads.contains_key(&id))
        .map(|job| job.queue.clone());
    let _share = payer
        .map(|queue| {
            shares::take_upload(&app, &actor, &queue, id, slotkeeper_state::Upload::bytes_of(&files))
        })
        .transpose()?;
    let command = BatchCommand { job, action: BatchAction::Upload(files) };
    let written = app.submit(key, Intent::Command(Command::Batch(command))).await?;
    Ok(Answer::written(written.revision, written.replayed, FilesUploaded { files_id: hex::encode(id.0) }))
}

/// The input files of an allocation that this TaskManager is to start.
#[utoipa::path(get, path = "/v1/task-managers/{id}/allocations/{allocation_id}/inputs", tag = "Batches",
    params(("allocation_id" = uuid::Uuid, Path, description = "The allocation")),
    responses((status = 200, body = StoredFiles)))]
pub(crate) async fn get_inputs(
    State(app): State<App>,
    path: PathParameters,
    query: QueryParameters,
) -> Result<Answer<StoredFiles>, Refusal> {
    query.finish()?;
    let (task_manager, id): (TaskManagerId, _) = (path.get("id")?, AllocationId(path.get("allocation_id")?));
    let state = app.state();
    let slot = state.allocations().get(&id).filter(|slot| slot.task_manager == task_manager);
    let upload =
        slot.and_then(|slot| state.input_files(state.jobs().get(&slot.job)?, slot.work.as_ref()?.files?));
    let missing =
        || Refusal::new(ProblemCode::NotFound, format!("`{task_manager}` has no input files for `{id}`"));
    let files = upload.ok_or_else(missing)?.iter().map(|file| StoredFile {
        path: file.path.clone(),
        content: file.content.to_vec(),
        executable: file.is_executable,
    });
    Ok(Answer::read(state.revision(), StoredFiles { files: files.collect() }))
}
