//! `slotkeeper submit` for a file or a command with `replicas`.

use super::submission::Submission;
use super::submit::warn_if_not_notified;
use crate::context::Context;
use crate::failure::Failure;
use crate::workload::{secrets, services};

pub(super) async fn submit(given: Submission, waits: bool, context: &Context) -> Result<(), Failure> {
    let Some(id) = &given.id else {
        return Err(Failure::usage("a service needs a name, so that the next submission updates it")
            .with_hint("write it after `submit`, or as `name` in the file"));
    };
    let secret_files = secrets::local_paths(given.env_files.values());
    let checked = given.check(&secret_files, context)?;
    let work = given.upload(checked, Some(id), &secret_files, context).await?;

    let mut submission = given.job.submission(Some(id), Some(&work));
    submission.choose_launcher = given.command.launcher.is_none();
    let submitted = context.client.submit_job(&submission).await;
    let replicas = match submitted.map_err(|error| given.source.failure(error, Failure::from))?.service {
        Some(replicas) => replicas,
        None => context.client.replicas(id.as_str()).await?,
    };

    warn_if_not_notified([&given.request].into_iter(), context).await;
    services::finish(&replicas, waits, context).await
}
