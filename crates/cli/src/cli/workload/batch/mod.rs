//! The verbs for batches, and how a batch is shown.

pub(crate) mod controls;
mod file;
pub(crate) mod submit;
pub(crate) mod tasks;
pub(crate) mod wait;

use slotkeeper_api::batches::{Batch, BatchProgress, BatchStatus, FailedAttempt, UnreachableMachine};
use slotkeeper_base::terminal::printable;

use crate::cli::context::Context;
use crate::cli::output::allocations::{exit_text, stderr_text};
use crate::cli::output::table::Details;

pub(crate) const LEFT_BEHIND: &str = "left processes behind, which were killed; their output may be cut off";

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
    let ended = progress.ended.unwrap_or(0);
    let others = [
        (failed, "failed"),
        (cancelled, "cancelled"),
        (ended, "ended"),
        (running, "running"),
        (waiting.saturating_sub(ended), "waiting"),
    ];
    let others =
        others.iter().filter(|(count, _)| *count > 0).map(|(count, word)| format!(", {count} {word}"));
    format!("{succeeded} of {tasks} tasks succeeded{}", others.collect::<String>())
}

fn summary(batch: &Batch) -> String {
    let verb = match batch.progress.status {
        BatchStatus::Succeeded | BatchStatus::Failed => "has",
        _ => "is",
    };
    let wait = wait_text(batch).map(|wait| format!("; {wait}")).unwrap_or_default();
    format!(
        "job {} {verb} {}: {}{wait}",
        batch.job_id,
        batch.progress.status.as_str(),
        counts(&batch.progress)
    )
}

/// Why no task starts.
fn wait_text(batch: &Batch) -> Option<String> {
    let id = &batch.job_id;
    if batch.progress.waits_for.as_deref()? == "hold" {
        return Some(format!("it is on hold until `slotkeeper jobs resume {id}`"));
    }
    let mut unmet = batch.dependencies.iter().filter(|other| other.state != "met");
    let first = batch.blocked_by.as_ref().or(unmet.clone().next())?.describe();
    let more = unmet.nth(1).map(|_| format!(", and for {} more", unmet.count() + 1));
    Some(format!("it waits for {first}{}", more.unwrap_or_default()))
}

/// Why it does not start unless its owner acts, or was cancelled for another job.
fn blocked_text(batch: &Batch) -> Option<String> {
    let other = batch.blocked_by.as_ref()?;
    let (id, cause) = (&batch.job_id, other.describe());
    Some(match other.state.as_str() {
        "blocked" => {
            format!("job {id} waits for {cause}; `slotkeeper jobs retry {}` runs that again", other.job_id)
        }
        _ => format!("job {id} is cancelled, because it is `{}` {cause}", other.condition),
    })
}

/// One line, which ends with the last line of the process's standard error.
pub(crate) fn failure_text(failure: &FailedAttempt) -> String {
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

pub(crate) fn dropped_text(batch: &Batch) -> Option<String> {
    let count = batch.attempts_dropped;
    (count > 0).then(|| format!("the cluster has dropped the records of the {count} oldest attempts"))
}

pub(crate) fn details(batch: &Batch) -> String {
    let details = Details::default()
        .with(if batch.gang { "gang" } else { "batch" }, counts(&batch.progress))
        .with_some("array", batch.array.as_ref())
        .with("parallel", batch.parallel)
        .with("retries", batch.retries)
        .with_some("max failures", batch.max_failures)
        .with_some("results", Some(batch.results.join(" ")).filter(|all| !all.is_empty()))
        .with_some("waiting", blocked_text(batch).or_else(|| wait_text(batch)))
        .with_some("ended at", batch.ended_at)
        .with_some("kept until", batch.expires_at)
        .with_some("warning", left_processes_text(batch))
        .with_some("note", dropped_text(batch));
    let details = batch.dependencies.iter().fold(details, |details, other| {
        let label = match other.condition.as_str() {
            "after_any" => "after any",
            "after_failure" => "after failure",
            _ => "after",
        };
        details.with(label, other.describe())
    });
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
pub(crate) fn file_failure(path: &std::path::Path) -> Option<crate::cli::failure::Failure> {
    file::read(path).err()
}
