//! The verbs for batches, and how a batch is shown.

mod file;
pub(super) mod submit;
pub(super) mod tasks;
pub(super) mod wait;

use super::allocations::{exit_text, stderr_text};
use super::context::Context;
use super::failure::Failure;
use super::table::{Details, printable};
use crate::api::batches::{Batch, BatchProgress, BatchStatus, FailedAttempt, UnreachableMachine};

pub(super) const LEFT_BEHIND: &str = "left processes behind, which were killed; their output may be cut off";

/// Stop the tasks of a batch, and keep the job with its output
#[derive(Debug, clap::Args)]
pub(super) struct Cancel {
    /// Job id
    #[arg(value_name = "JOB")]
    id: String,
}

pub(super) async fn cancel(Cancel { id }: &Cancel, context: &Context) -> Result<(), Failure> {
    let batch = context.client.cancel_batch(id).await?;
    context.printer.done(&batch, &summary(&batch));
    Ok(())
}

/// Such a batch waits for a machine that may come later. More often the launcher or the size is a mistake.
async fn warn_if_never_fits(id: &str, context: &Context) {
    let causes = context.client.explain_job(id).await.map(|explained| explained.causes).unwrap_or_default();
    for cause in causes.iter().filter(|cause| cause.cause == "never_fits") {
        context
            .printer
            .talk(&format!("warning: no task can start on this fleet: {}", printable(&cause.detail)));
    }
}

/// `16 of 20 tasks succeeded, 4 running`.
fn counts(progress: &BatchProgress) -> String {
    let BatchProgress { tasks, waiting, running, succeeded, failed, cancelled, .. } = *progress;
    let others = [(failed, "failed"), (cancelled, "cancelled"), (running, "running"), (waiting, "waiting")];
    let others =
        others.iter().filter(|(count, _)| *count > 0).map(|(count, word)| format!(", {count} {word}"));
    format!("{succeeded} of {tasks} tasks succeeded{}", others.collect::<String>())
}

fn summary(batch: &Batch) -> String {
    let verb = match batch.progress.status {
        BatchStatus::Succeeded | BatchStatus::Failed => "has",
        _ => "is",
    };
    format!("job {} {verb} {}: {}", batch.job_id, batch.progress.status.as_str(), counts(&batch.progress))
}

/// One line, which ends with the last line of the process's standard error.
fn failure_text(failure: &FailedAttempt) -> String {
    let FailedAttempt { task, attempt, task_manager_id, exit, .. } = failure;
    let cause = exit
        .as_ref()
        .map(exit_text)
        .or_else(|| failure.detail.clone())
        .unwrap_or_else(|| failure.cause.clone());
    let last = exit.as_ref().and_then(|exit| exit.stderr_tail.trim_end().lines().next_back());
    let last = last.map(|line| format!(": {line}")).unwrap_or_default();
    stderr_text(&format!("task {task}, attempt {attempt}, on `{task_manager_id}`: {cause}{last}"))
}

fn unreachable_text(
    UnreachableMachine { task_manager_id: id, tasks, until, .. }: &UnreachableMachine,
) -> String {
    format!(
        "`{id}` is lost with {tasks} of the tasks, which may run there until {until}; if it is off, \
         `slotkeeper task-managers remove {id}` ends the wait"
    )
}

fn left_processes_text(batch: &Batch) -> Option<String> {
    let count = batch.attempts_with_left_processes;
    (count > 0).then(|| format!("{count} of the attempts {LEFT_BEHIND}"))
}

pub(super) fn dropped_text(batch: &Batch) -> Option<String> {
    let count = batch.attempts_dropped;
    (count > 0).then(|| format!("the cluster has dropped the records of the {count} oldest attempts"))
}

pub(super) fn details(batch: &Batch) -> String {
    let details = Details::default()
        .with(if batch.gang { "gang" } else { "batch" }, counts(&batch.progress))
        .with("parallel", batch.parallel)
        .with("retries", batch.retries)
        .with_some("ended at", batch.ended_at)
        .with_some("kept until", batch.expires_at)
        .with_some("warning", left_processes_text(batch))
        .with_some("note", dropped_text(batch));
    let details = batch
        .unreachable
        .iter()
        .fold(details, |details, lost| details.with("waits for", unreachable_text(lost)));
    let details = batch.avoided.iter().fold(details, |details, machine| {
        details.with(
            "avoids",
            format!("`{}` until {}; tasks have failed there", machine.task_manager_id, machine.until),
        )
    });
    batch
        .failures
        .iter()
        .fold(details, |details, failure| {
            details.with(if failure.interrupted { "interrupted" } else { "failed" }, failure_text(failure))
        })
        .render()
}

#[cfg(fuzzing)]
pub(super) fn file_failure(path: &std::path::Path) -> Option<super::failure::Failure> {
    file::read(path).err()
}
