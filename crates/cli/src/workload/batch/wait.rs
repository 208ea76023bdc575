//! `slotkeeper wait job` for a batch.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use slotkeeper_api::ids::TaskManagerId;
use slotkeeper_api::workload::batches::{Batch, BatchStatus};

use super::{counts, failure_text, summary};
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::allocations::stderr_text;
use crate::output::printer::progress_bar;
use crate::workload::logs::gaps::{self, ResultReport};

const STORE_CHECK_INTERVAL: Duration = Duration::from_secs(5);
const FAILURES_SHOWN: usize = 5;

/// What programs get.
#[derive(serde::Serialize)]
pub(crate) struct Ended {
    #[serde(flatten)]
    batch: Batch,
    #[serde(flatten)]
    report: ResultReport,
}

/// How many subjects a command waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Subjects {
    /// A program gets the batch as output even if the batch has not succeeded.
    One,
    Several,
}

/// Returns a batch that has succeeded, with its summary.
pub(crate) async fn run(
    id: &str,
    (began, subjects): (Instant, Subjects),
    context: &Context,
) -> Result<(Ended, String), Failure> {
    let first = context.client.batch(id).await?;
    if matches!(first.progress.waits_for.as_deref(), Some("hold" | "begin")) {
        context.printer.talk(&format!("note: {}", summary(&first)));
    }
    super::warn_if_never_fits(&first, context);

    let mut never_fits = first.never_fits.clone().map(|found| found.job_id);
    let (bar, mut last) = (progress_bar(), summary(&first));
    let mut told = Vec::new();
    let mut avoided = BTreeSet::new();
    let mut has_named_start_failure = false;
    let ended = context.client.wait_for_batch(id, |batch| {
        for lost in batch.unreachable.iter().filter(|lost| !told.contains(*lost)).cloned().collect::<Vec<_>>()
        {
            bar.suspend(|| context.printer.talk(&format!("note: {}", super::unreachable_text(&lost))));
            told.push(lost);
        }
        let earlier = std::mem::replace(&mut never_fits, batch.never_fits.clone().map(|found| found.job_id));
        if let Some(text) = super::never_fits_text(batch).filter(|_| earlier != never_fits) {
            bar.suspend(|| context.printer.talk(&format!("warning: {text}")));
        }
        for note in notes_on_avoided_machines(batch, &mut avoided) {
            bar.suspend(|| context.printer.talk(&note));
        }
        // Starts are retried with a growing backoff, so a mistyped program would look like a long wait.
        let start_failure = batch.failures.iter().find(|failure| failure.cause == "start_failed");
        if let Some(failure) = start_failure.filter(|_| !batch.progress.status.is_final())
            && !std::mem::replace(&mut has_named_start_failure, true)
        {
            bar.suspend(|| context.printer.talk(&format!("warning: {}", failure_text(failure))));
        }
        bar.set_length(batch.progress.tasks.into());
        bar.set_position((batch.progress.succeeded + batch.progress.failed).into());
        bar.set_message(counts(&batch.progress));
        last = summary(batch);
    });
    let with_image = first.launch.as_ref().and_then(|launch| launch.terms().image()).map(|_| id);
    let tell = |line: &str| bar.suspend(|| context.printer.talk(&format!("note: {line}")));
    let ended = crate::workload::pulls::beside(with_image, context, tell, ended);
    let ended = beside_store(&first, context, tell, ended);
    let ended = match context.timeout {
        Some(limit) if !first.progress.status.is_final() => {
            let left = Duration::from_millis(limit.ms).saturating_sub(began.elapsed());
            tokio::time::timeout(left, ended).await.map_err(|_| limit)
        }
        _ => Ok(ended.await),
    };
    bar.finish_and_clear();
    let batch = ended.map_err(|limit| {
        Failure::new(Exit::Refused, format!("after {limit}, {last}"))
            .with_hint(format!("`slotkeeper jobs describe {id}` shows what runs and what waits"))
    })??;
    report(batch, subjects, context).await
}

/// The batch may wait beside an idle machine. `named` has the machines of earlier notes.
fn notes_on_avoided_machines(batch: &Batch, named: &mut BTreeSet<TaskManagerId>) -> Vec<String> {
    let is_held_up = batch.progress.status == BatchStatus::Waiting && batch.progress.succeeded == 0;
    if !is_held_up {
        return Vec::new();
    }

    let mut notes = Vec::new();
    for machine in batch.avoided.iter().map(|machine| &machine.task_manager_id) {
        let failure = batch.failures.iter().find(|failure| failure.task_manager_id == *machine);
        if let Some(failure) = failure
            && named.insert(machine.clone())
        {
            notes.push(format!("note: the batch waits for another machine after {}", failure_text(failure)));
        }
    }
    notes
}

/// Runs `wait`, and meanwhile says once that tasks wait for the store.
async fn beside_store<T>(
    batch: &Batch,
    context: &Context,
    tell: impl Fn(&str),
    wait: impl Future<Output = T>,
) -> T {
    let until = if !batch.required_results.is_empty() {
        "its results are stored"
    } else if !batch.input_from.is_empty() || batch.table_format.is_some() {
        "it has its input"
    } else {
        return wait.await;
    };

    let watch = async {
        let problem = loop {
            match context.client.store().await {
                Ok(store) if store.full || !store.available => break "the store is full or away",
                Ok(store) if store.queued_uploads > 0 => break "results are queued for upload on a busy link",
                _ => tokio::time::sleep(STORE_CHECK_INTERVAL).await,
            }
        };
        tell(&format!("{problem}, and a task keeps its slot until {until}"));
        std::future::pending().await
    };
    tokio::select! {
        done = wait => done,
        never = watch => never,
    }
}

async fn report(batch: Batch, subjects: Subjects, context: &Context) -> Result<(Ended, String), Failure> {
    let id = &batch.job_id;
    if let Some(text) = super::left_processes_text(&batch) {
        context.printer.talk(&format!("warning: {text}; see `slotkeeper jobs tasks {id}`"));
    }
    let report = gaps::of_results(&batch, context).await;
    for line in report.lines() {
        context.printer.talk(&line);
    }

    let sentence = summary(&batch);
    let ended = Ended { batch, report };
    if ended.batch.progress.status == BatchStatus::Succeeded {
        return Ok((ended, sentence));
    }
    if subjects == Subjects::One && !context.printer.is_for_people() {
        context.printer.done(&ended, &sentence);
    }
    match super::blocked_text(&ended.batch) {
        Some(text) => Err(Failure::new(Exit::Refused, text)),
        None => Err(failure(&ended.batch, context).await),
    }
}

async fn failure(batch: &Batch, context: &Context) -> Failure {
    let (id, mut failure) = (batch.job_id.as_str(), Failure::new(Exit::Refused, summary(batch)));
    // Other tasks with a failed attempt may have succeeded since.
    let failed = context.client.all_batch_tasks(id, Some(BatchStatus::Failed)).await.unwrap_or_default();
    let last_attempt = |task| {
        let own = batch.failures.iter().filter(|ended| batch.gang || ended.task == task);
        own.map(|ended| ended.attempt).max()
    };
    let shown: Vec<_> = (batch.failures.iter())
        .filter(|ended| failed.binary_search_by_key(&ended.task, |task| task.index).is_ok())
        .filter(|ended| Some(ended.attempt) == last_attempt(ended.task))
        .take(FAILURES_SHOWN)
        .collect();
    failure.causes.extend(shown.iter().copied().map(failure_text));
    // The cause of a task that was interrupted too often is not that of its last attempt.
    let given_up =
        failed.iter().find(|task| shown.iter().any(|ended| ended.interrupted && ended.task == task.index));
    let unexplained = given_up.or(failed.first().filter(|_| shown.is_empty()));
    failure.causes.extend(unexplained.and_then(|task| {
        Some(stderr_text(&format!(
            "{}: {}",
            super::task_name(task.index, task.row.as_ref()),
            task.cause.as_ref()?
        )))
    }));
    if !batch.gang && failed.len() > shown.len().max(1) {
        failure.causes.push(format!("and {} more tasks", failed.len() - shown.len().max(1)));
    }
    if let Some(limit) =
        batch.max_failures.filter(|limit| batch.progress.failed >= *limit && batch.progress.cancelled > 0)
    {
        failure.causes.push(format!("the other tasks were cancelled because of `--max-failures {limit}`"));
    }
    if shown.iter().any(|ended| ended.cause == "setup_failed") {
        failure.hint = Some(format!(
            "`slotkeeper logs {id} --setup` prints the output of the set-up; `slotkeeper jobs retry {id}` runs it \
             again, and takes corrected files with `--dir FOLDER`"
        ));
        return failure;
    }
    let task = shown.iter().find(|ended| ended.cause != "start_failed").map(|ended| ended.task);
    let raise = super::sizes::raise_hint(id, &failed, context).await;
    let retry =
        raise.clone().unwrap_or_else(|| format!("`slotkeeper jobs retry {id}` runs the failed tasks again"));
    let correct = super::table_option(batch)
        .filter(|_| raise.is_none())
        .map(|option| format!(", and takes corrections with `{option} FILE` and `--dir FOLDER`"));
    let look = task.map(|task| format!("see `slotkeeper jobs tasks {id} --status failed` and `slotkeeper logs {id} --task {task} --stderr`"));
    failure.hint = look.map(|look| format!("{look}; {retry}{}", correct.unwrap_or_default())).or(raise);
    failure
}
