//! What a new version of a schedule keeps of the earlier one: the owner, the queues and equal uploads.
//!
//! So a definition that is submitted again, by anyone and from any checkout, changes nothing. A service keeps
//! its uploads in the same way.

use std::sync::Arc;

use slotkeeper_api::workload::launch_terms::LaunchTerms;
use slotkeeper_api::workload::schedules::ScheduleRequest;
use slotkeeper_api::workload::work_files::StoredDir;
use slotkeeper_state::schedules::ScheduleSpec;
use slotkeeper_state::{FilesId, InputFile, JobSubmission, Launch};
use slotkeeper_store::service::OpenStore;

use crate::access::{Actor, folders};
use crate::response::error::Refusal;
use crate::{App, store};

/// A stage that names no queue stays in its own, and a new stage joins the first.
pub(super) fn keep_queues(request: &mut ScheduleRequest, earlier: &ScheduleSpec) {
    for job in request.job.iter_mut().chain(&mut request.stages) {
        let before = earlier.jobs().find(|before| before.id == job.job_id).unwrap_or(&earlier.submission);
        job.queue.get_or_insert_with(|| before.queue.clone());
    }
}

pub(super) fn keep_owner(spec: &mut ScheduleSpec, earlier: &ScheduleSpec) {
    for job in spec.jobs_mut() {
        job.details.owner.clone_from(&earlier.submission.details.owner);
        job.details.is_owned_by_user = earlier.submission.details.is_owned_by_user;
    }
}

pub(super) async fn keep_uploads(app: &App, actor: &Actor, spec: &mut ScheduleSpec, earlier: &ScheduleSpec) {
    let is_owner = actor.is_owner(&app.state(), earlier.owner());
    let store = store::open(app).ok();

    for job in spec.jobs_mut() {
        // An upload belongs to one queue.
        let before = earlier.jobs().find(|before| before.id == job.id && before.queue == job.queue);
        if let Some(before) = before {
            keep_input_files(job, &before.files);
        }

        let (Some(store), Some(before), Some(launch)) =
            (&store, before.and_then(|job| job.launch()), job.launch_mut())
        else {
            continue;
        };
        keep_folders(store, launch, before).await;
        keep_secrets(store, launch, before, is_owner).await;
    }
}

/// Clients send the files in the order of their dates, which differs between two checkouts.
pub(super) fn keep_input_files(job: &mut JobSubmission, before: &Arc<[InputFile]>) {
    let are_same = job.files.len() == before.len() && before.iter().all(|file| job.files.contains(file));
    if are_same
        && !job.files.is_empty()
        && let Some((spec, _)) = &mut job.batch
        && let Some(work) = &mut Arc::make_mut(spec).requirement.work
    {
        Arc::make_mut(work).files = Some(FilesId::from_files(before));
        job.files = Arc::clone(before);
    }
}

/// An upload that the store cannot read counts as changed, so the new one replaces it.
pub(super) async fn keep_folders(store: &OpenStore, launch: &mut Launch, before: &Launch) {
    let earlier = LaunchTerms(&before.env);
    let earlier_dir = earlier.files().ok().and_then(|files| files.dir);
    if let Ok(mut files) = LaunchTerms(&launch.env).files()
        && let (Some(new), Some(earlier)) = (&files.dir, &earlier_dir)
        && store.has_same_files(new, earlier).await.unwrap_or(false)
    {
        files.dir = earlier_dir;
        LaunchTerms(&mut launch.env).set_files(&files);
    }

    if let (Some(new), Some(earlier)) = (LaunchTerms(&launch.env).table(), earlier.table())
        && new.format == earlier.format
        && store.has_same_files(&new.dir, &earlier.dir).await.unwrap_or(false)
    {
        launch
            .env
            .extend(before.env.get(Launch::TABLE).map(|table| (Launch::TABLE.to_owned(), table.clone())));
    }
}

pub(super) async fn keep_secrets(
    store: &OpenStore,
    launch: &mut Launch,
    before: &Launch,
    takes_new_paths: bool,
) {
    let mut secrets = LaunchTerms(&launch.env).secrets();
    for (name, mut earlier) in LaunchTerms(&before.env).secrets() {
        let Some(new) = secrets.remove(&name) else { continue };
        let values = (store.secret(&name, &new.dir).await, store.secret(&name, &earlier.dir).await);
        if !matches!(values, (Ok(new), Ok(earlier)) if new == earlier) {
            continue;
        }

        // The owner's later uploads leave out the file at this path.
        if takes_new_paths {
            earlier.path = new.path;
        }
        LaunchTerms(&mut launch.env).set_secret(&name, &earlier);
    }
}

/// The whole queue can use what an operator without a user has uploaded, and colleagues see the ids in a
/// schedule. So the schedule gets copies that belong to its owner.
pub(super) async fn give_new_uploads_to_owner(
    app: &App,
    spec: &mut ScheduleSpec,
    earlier: &ScheduleSpec,
) -> Result<(), Refusal> {
    let Some(owner) = spec.owner().filter(|owner| owner.is_user).map(|owner| owner.name) else {
        return Ok(());
    };
    let needs_copy = |dir: &StoredDir| {
        let id = dir.id.to_string();
        let mut variables =
            earlier.jobs().filter_map(JobSubmission::launch).flat_map(|launch| launch.env.values());
        folders::is_bound_to_owner(dir, None) && !variables.any(|value| value.contains(&id))
    };

    for launch in spec.jobs_mut().filter_map(JobSubmission::launch_mut).collect::<Vec<_>>() {
        if let Ok(mut files) = LaunchTerms(&launch.env).files()
            && let Some(dir) = files.dir.as_mut().filter(|dir| needs_copy(dir))
        {
            dir.id = store::open(app)?.copy_dir(dir, &owner).await?;
            LaunchTerms(&mut launch.env).set_files(&files);
        }

        if let Some(mut table) = LaunchTerms(&launch.env).table().filter(|table| needs_copy(&table.dir)) {
            table.dir.id = store::open(app)?.copy_dir(&table.dir, &owner).await?;
            launch.env.insert(Launch::TABLE.to_owned(), serde_json::json!(table).to_string());
        }

        for (name, mut secret) in LaunchTerms(&launch.env).secrets() {
            if needs_copy(&secret.dir) {
                let store = store::open(app)?;
                let value = store.secret(&name, &secret.dir).await?;
                secret.dir.id =
                    store.put_secret(secret.dir.queue.clone(), Some(owner.clone()), &value).await?.dir_id;
                LaunchTerms(&mut launch.env).set_secret(&name, &secret);
            }
        }
    }
    Ok(())
}
