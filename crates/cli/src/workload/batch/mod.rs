//! The verbs for batches, and how a batch is shown.

pub(crate) mod controls;
mod file;
pub(crate) mod pipeline;
pub(crate) mod retry;
mod scheduling;
mod service;
pub(crate) mod sizes;
mod submission;
pub(crate) mod submit;
mod table;
pub(crate) mod tasks;
pub(crate) mod timing;
pub(crate) mod wait;

use slotkeeper_api::workload::batch_controls::BatchDependency;
use slotkeeper_api::workload::batches::{
    Batch, BatchProgress, BatchStatus, FailedAttempt, UnreachableMachine,
};
use slotkeeper_api::workload::launchers::COMMAND_LAUNCHER;
use slotkeeper_api::workload::pipelines::SKIPPED;
use slotkeeper_api::workload::tables::{TableFormat, TaskRow};
use slotkeeper_base::shell::quoted;
use slotkeeper_base::terminal::printable;

use crate::context::Context;
use crate::output::allocations::{exit_text, stderr_text};
use crate::output::table::Details;

pub(crate) const LEFT_BEHIND: &str = "left processes behind, which were killed; their output may be cut off";

/// Such a batch waits for a machine that may come later. More often the launcher or the size is a mistake.
fn never_fits_text(batch: &Batch) -> Option<String> {
    let found = batch.never_fits.as_ref()?;
    let cause = printable(&found.detail);
    Some(if found.job_id != batch.job_id {
        format!(
            "job {} waits for job {}, which cannot start on this fleet: {cause}",
            batch.job_id, found.job_id
        )
    } else {
        format!("no task can start on this fleet: {cause}")
    })
}

fn warn_if_never_fits(batch: &Batch, context: &Context) {
    if let Some(text) = never_fits_text(batch) {
        context.printer.talk(&format!("warning: {text}"));
    }
}

/// `16 of 20 tasks succeeded, 4 running`.
fn counts(progress: &BatchProgress) -> String {
    if progress.skipped {
        return "no task runs".to_owned();
    }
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
    let status = if batch.progress.skipped { SKIPPED } else { batch.progress.status.as_str() };
    format!("job {} {verb} {status}: {}{wait}", batch.job_id, counts(&batch.progress))
}

/// Why no task starts.
fn wait_text(batch: &Batch) -> Option<String> {
    let id = &batch.job_id;
    match batch.progress.waits_for.as_deref()? {
        "hold" if batch.progress.held_by_restore => {
            return Some(format!("it is on hold after a restore, until `slotkeeper jobs resume {id}`"));
        }
        "hold" => return Some(format!("it is on hold until `slotkeeper jobs resume {id}`")),
        "begin" => return Some(format!("it begins at {}", batch.begin?)),
        _ => {}
    }

    // Of the alternatives of `after_any_failure`, those that have ended no longer matter.
    let is_open = |other: &&BatchDependency| other.state != "pending" || other.status.is_none();
    let mut unmet = batch.dependencies.iter().filter(|other| other.state != "met").filter(is_open);
    let first = batch.blocked_by.as_ref().or(unmet.clone().next())?.describe();
    let more = unmet.nth(1).map(|_| format!(", and for {} more", unmet.count() + 1));
    Some(format!("it waits for {first}{}", more.unwrap_or_default()))
}

/// Why it does not start unless its owner acts, or was cancelled for another job.
fn blocked_text(batch: &Batch) -> Option<String> {
    let other = batch.blocked_by.as_ref()?;
    let (id, cause) = (&batch.job_id, other.describe());
    Some(match other.state.as_str() {
        "impossible" if batch.progress.skipped => {
            format!("job {id} is skipped, because it is `{}` {cause}", other.condition)
        }
        "blocked" if batch.progress.skipped => {
            format!("job {id} is skipped, because it needs {cause}; it runs after a retry of that job")
        }
        "blocked" if slotkeeper_api::access::hidden::is_job(&other.job_id) => {
            format!("job {id} waits for {cause}")
        }
        "blocked" if batch.input_from.contains(&other.job_id) => format!(
            "job {id} waits for {cause}; `slotkeeper jobs retry {0}` runs that again, and a job with \
             `--input-from {0} --after-any {0}` goes on without the failed tasks",
            other.job_id
        ),
        "blocked" => {
            format!("job {id} waits for {cause}; `slotkeeper jobs retry {}` runs that again", other.job_id)
        }
        _ => format!("job {id} is cancelled, because it is `{}` {cause}", other.condition),
    })
}

fn table_option(batch: &Batch) -> Option<&'static str> {
    Some(if batch.table_format? == TableFormat::Csv { "--each-row" } else { "--each-line" })
}

/// `line 7: rate=0.1, seed=3`.
fn row_text(row: &TaskRow) -> String {
    let values = row.text.as_ref().map(|text| format!(": {}", printable(text)));
    format!("line {}{}", row.line, values.unwrap_or_default())
}

fn task_name(index: u32, row: Option<&TaskRow>) -> String {
    format!("task {index}{}", row.map(|row| format!(" ({})", row_text(row))).unwrap_or_default())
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
    let task = task_name(*task, failure.row.as_ref());
    stderr_text(&format!("{task}, attempt {attempt}, on `{task_manager_id}`: {cause}{last}"))
}

fn unreachable_text(
    UnreachableMachine { task_manager_id: id, tasks, until, .. }: &UnreachableMachine,
) -> String {
    format!(
        "`{id}` is lost with {tasks} of the tasks, which may run there until {until}; if it is off, \
         `slotkeeper workers remove {id}` ends the wait"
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

/// What was submitted. The server has hidden private values.
fn submitted(batch: &Batch) -> Details {
    let joined = |words: Vec<String>| (!words.is_empty()).then(|| words.join(" "));
    let Some(mut launch) = batch.launch.clone() else { return Details::default() };
    let image = launch.terms().image().map(str::to_owned);
    launch.terms_mut().remove_reserved();

    let mut size = Vec::new();
    if let Some(requested) = &batch.requested {
        size.extend(sizes::is_default_slot(requested).then(|| "default slot".to_owned()));
        size.push(sizes::size_text(requested));
    }
    size.extend(batch.devices.iter().map(|(kind, amount)| format!("{kind}={}", serde_json::json!(amount))));

    let slurm_script = slotkeeper_slurm_daemon::description::Description::of_command(&launch.args)
        .and_then(|job| job.script);
    Details::default()
        .with_some("launcher", Some(&launch.launcher).filter(|name| name.as_str() != COMMAND_LAUNCHER))
        .with_some("image", image)
        .with_some(
            "command",
            slurm_script.or_else(|| joined(launch.args.iter().map(|word| quoted(word)).collect())),
        )
        .with_some(
            "variables",
            joined(launch.env.iter().map(|(name, value)| format!("{name}={}", quoted(value))).collect()),
        )
        .with_some("secrets", joined(batch.env_files.keys().cloned().collect()))
        .with_some("requested", joined(size))
        .with_some("tasks from", table_option(batch))
        .with_some("input from", joined(batch.input_from.iter().map(ToString::to_string).collect()))
}

pub(crate) fn details(batch: &Batch) -> String {
    let details = submitted(batch)
        .with(if batch.gang { "gang" } else { "batch" }, counts(&batch.progress))
        .with_some("array", batch.array.as_ref())
        .with("parallel", batch.parallel)
        .with("retries", batch.retries)
        .with_some("max failures", batch.max_failures)
        .with_some("results", Some(batch.results.join(" ")).filter(|all| !all.is_empty()))
        .with_some("notify", Some(batch.notify.join(",")).filter(|all| !all.is_empty()))
        .with_some("waiting", blocked_text(batch).or_else(|| wait_text(batch)))
        .with_some("warning", never_fits_text(batch))
        .with_some("ended at", batch.ended_at)
        .with_some("kept until", batch.expires_at)
        .with_some("warning", left_processes_text(batch))
        .with_some("note", dropped_text(batch));
    let details = batch.dependencies.iter().fold(details, |details, other| {
        let label = match other.condition.as_str() {
            "after_any" => "after any",
            "after_failure" => "after failure",
            "after_any_failure" => "after any failure",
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
pub(crate) fn file_failure(path: &std::path::Path) -> Option<crate::failure::Failure> {
    file::read(path).err()
}
