//! What `flink apply` and `flink rollback` do for a batch application, whose job has no state to resume from.

use serde::Deserialize;

use super::cluster::Cluster;
use super::controller::Controller;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;

/// The members of the controller's record `state` that the servers do not pass on.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct FailureRecord {
    /// The restarts since the newest request, including one that is scheduled.
    pub(super) failures: u32,
    has_finished_job: bool,
}

impl FailureRecord {
    pub(super) async fn read(controller: &Controller<'_>) -> Result<Self, Failure> {
        let state = controller.record(&controller.name.controller(), "state").await?;
        Ok(state.map(|(record, _)| record).unwrap_or_default())
    }
}

/// An unchanged file starts a failed application again, which must not repeat the output of a finished job.
pub(super) async fn refuse_to_repeat(controller: &Controller<'_>) -> Result<(), Failure> {
    let Some(cluster) = &controller.cluster else { return Ok(()) };
    let has_failed = cluster.application().is_some_and(|known| known.phase == "failed");
    if !has_failed || !FailureRecord::read(controller).await?.has_finished_job {
        return Ok(());
    }

    let name = controller.name;
    let message = format!("nothing has changed, and `{name}` has failed after one of its jobs had finished");
    let hint = format!("`slotkeeper flink restart {name}` runs all its jobs again");
    Err(Failure { causes: cluster.errors(), ..Failure::new(Exit::Refused, message).with_hint(hint) })
}

/// Between two batch jobs of one program, the cluster lists only finished jobs.
fn is_running(cluster: &Cluster) -> bool {
    let jobs = &cluster.status.jobs;
    cluster.application().is_none_or(|known| !known.is_idle())
        && !jobs.is_empty()
        && jobs.iter().all(|job| job.batch)
}

/// Asks before a change stops a running batch job. Returns whether the user has allowed that.
pub(super) fn confirm_stop(controller: &Controller<'_>, stops_job: bool) -> Result<bool, Failure> {
    let context = controller.context;
    if !stops_job || !controller.cluster.as_ref().is_some_and(is_running) {
        return Ok(context.is_confirmed());
    }

    context.confirm(&format!(
        "The batch job of `{}` is still running. Stop it, so that its next start repeats all its work?",
        controller.name
    ))?;
    Ok(true)
}

/// Status 0 must not be taken for the job's result.
pub(super) fn say_if_running(cluster: &Cluster, context: &Context) {
    if is_running(cluster) {
        context.printer.talk(
            "the batch job is still running; `slotkeeper flink apply FILE --until finished` waits for its result",
        );
    }
}
