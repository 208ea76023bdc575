//! The digests of a job's images, and the pulls that are under way.

use axum::extract::State;
use slotkeeper_api::workload::images::{
    JobImages, PULL_DETAIL_BYTES_MAX, PULLS_LISTED_MAX, PinnedImage, Pull, PullAnswer, PullReport, is_digest,
};
use slotkeeper_leader::Intent;
use slotkeeper_state::{AllocationId, Command, JobId, Rejection, TaskManagerId};

use crate::App;
use crate::request::extract::{JsonBody, PathParameters, QueryParameters};
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;

routes! {
    get_job_images: Read, Job;
    report_pull: Leader, Worker;
}

/// The digest of each image of a job, and the slots that wait for their image.
#[utoipa::path(get, path = "/v1/jobs/{job_id}/images", tag = "Jobs",
    responses((status = 200, body = JobImages)))]
pub(crate) async fn get_job_images(
    State(app): State<App>,
    path: PathParameters,
    query: QueryParameters,
) -> Result<Answer<JobImages>, Refusal> {
    query.finish()?;
    let id: JobId = path.get("job_id")?;
    let state = app.state();
    let job = state.jobs().get(&id).ok_or_else(|| Refusal::from(&Rejection::UnknownJob(id.clone())))?;
    let pinned = job.images.iter();
    let items =
        pinned.map(|(image, digest)| PinnedImage { image: image.to_string(), digest: digest.to_string() });
    let held = job.allocations.iter().filter_map(|id| Some((*id, state.allocations().get(id)?)));
    let pulls = held.filter(|(_, held)| held.is_pulling()).take(PULLS_LISTED_MAX).map(|(id, held)| Pull {
        allocation_id: id,
        task_manager_id: held.task_manager.clone(),
        detail: app.relay.pulls.detail(id),
    });
    Ok(Answer::read(state.revision(), JobImages { items: items.collect(), pulls: pulls.collect() }))
}

/// An agent reports on a pull, and learns the job's digest. Only the first digest of an image enters the log.
#[utoipa::path(post, path = "/v1/task-managers/{id}/pulls/{allocation_id}", tag = "TaskManagers", request_body = PullReport,
    params(("allocation_id" = uuid::Uuid, Path, description = "The allocation")),
    responses((status = 200, body = PullAnswer)))]
pub(crate) async fn report_pull(
    State(app): State<App>,
    path: PathParameters,
    JsonBody(report): JsonBody<PullReport>,
) -> Result<Answer<PullAnswer>, Refusal> {
    let agent: TaskManagerId = path.get("id")?;
    let id = AllocationId(path.get("allocation_id")?);
    if report.detail.as_ref().is_some_and(|detail| detail.len() > PULL_DETAIL_BYTES_MAX) {
        return Err(Refusal::invalid("detail", format!("at most {PULL_DETAIL_BYTES_MAX} bytes")));
    }
    if !report.digest.as_deref().is_none_or(is_digest) {
        return Err(Refusal::invalid("digest", "it is `sha256:` and 64 hexadecimal digits"));
    }
    // A new leader may not have applied the grant yet.
    app.services.cluster.read_barrier().await?;
    let pinned = || {
        let state = app.state();
        let held = state.allocations().get(&id).filter(|held| held.task_manager == agent);
        let held = held.ok_or_else(|| Refusal::from(&Rejection::UnknownAllocation(id)))?;
        Ok::<_, Refusal>(
            held.image()
                .and_then(|image| state.jobs().get(&held.job)?.images.get(image))
                .map(ToString::to_string),
        )
    };
    if let (None, Some(digest)) = (pinned()?, &report.digest) {
        let pin = Command::PinImage { allocation: id, digest: digest.as_str().into() };
        app.submit(None, Intent::Command(pin)).await?;
    }
    let digest = pinned()?;
    let state = app.state();
    app.relay.pulls.note(&state, id, report);
    let waits_for_gang = app.relay.pulls.waits_for_gang(&state, id);
    Ok(Answer::read(state.revision(), PullAnswer { digest, waits_for_gang }))
}
