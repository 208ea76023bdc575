//! `slotkeeper cp`: copies a file or a directory out of the working directory of a launched process.

mod all_tasks;
mod copier;
mod local_file;
mod read_queue;
mod stages;
mod wanted;

use std::cell::Cell;
use std::path::PathBuf;

use indicatif::HumanBytes;
use slotkeeper_api::framework::allocations::AllocationDetails;
use slotkeeper_api::workload::output::Process;
use slotkeeper_client::ProcessReader;
use slotkeeper_server::signals::StopSignals;

use self::copier::{Copier, Shared};
use super::logs::choice::{self, Subject};
use super::runs::{self, Named};
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::{Failure, FailureKind};
use crate::output::printer::spinner;

/// Copy a file or a directory out of the working directory of a launched process
#[derive(Debug, clap::Args)]
pub(crate) struct Cp {
    /// A job or an allocation, and a path in its working directory; `JOB:.` is all of it. A pattern such as
    /// `'JOB:*.json'` copies its matches, and `JOB:` the declared results, from every task of a batch.
    /// A pipeline's id copies from each stage, into `LOCAL/STAGE/`
    #[arg(value_name = "JOB:PATH", value_parser = source)]
    source: (String, String),
    /// The name of the copy, or an existing directory to copy into
    #[arg(value_name = "LOCAL")]
    local: PathBuf,
    /// The task [default: the first task, or the newest process of work without tasks]
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    task: Option<u32>,
    /// Copy from each task of a batch, into `LOCAL/TASK/`
    #[arg(long, conflicts_with = "task")]
    all_tasks: bool,
    /// Marks each message, if the job is a stage of the run that was named.
    #[arg(skip)]
    stage: Option<String>,
}

impl Cp {
    fn talk(&self, text: &str, context: &Context) {
        context.printer.talk(&runs::about(self.stage.as_deref(), text));
    }

    fn wants_results(&self, wanted: &wanted::Wanted<'_>) -> bool {
        self.source.1.is_empty() && matches!(wanted, wanted::Wanted::Matches(_))
    }
}

fn source(text: &str) -> Result<(String, String), &'static str> {
    let parts = text.split_once(':').filter(|(job, _)| !job.is_empty());
    let (job, path) =
        parts.ok_or("the source is JOB:PATH, such as `train:model.pt`; `cp` copies only out of a job")?;
    Ok((job.to_owned(), path.to_owned()))
}

pub(crate) async fn run(verb: &Cp, context: &Context) -> Result<(), Failure> {
    let copy = async {
        match runs::resolve(&verb.source.0, copy_job(verb, context).await, context).await? {
            Named::Job(copied) => Ok(copied),
            Named::Run(run) => stages::copy(verb, &run, context).await,
        }
    };
    let mut signals = StopSignals::listen()
        .map_err(|error| Failure::new(Exit::Unavailable, format!("signals cannot be received: {error}")))?;
    let (files, bytes) = tokio::select! {
        copied = copy => copied?,
        _ = signals.next() => return Err(Failure::new(Exit::Refused, "interrupted: the copy is not complete")),
    };

    context.printer.done(&serde_json::json!({"files": files, "bytes": bytes}), &summary((files, bytes)));
    Ok(())
}

fn summary((files, bytes): (u64, u64)) -> String {
    format!("copied {files} {}, {}", if files == 1 { "file" } else { "files" }, HumanBytes(bytes))
}

/// Returns the numbers of files and bytes.
async fn copy_job(verb: &Cp, context: &Context) -> Result<(u64, u64), Failure> {
    let has_only_results = &Cell::new(false);
    let (wanted, is_for_all_tasks) = &wanted::of(verb, context).await?;
    let wants_results = verb.wants_results(wanted);
    let copied = if *is_for_all_tasks {
        all_tasks::copy(verb, wanted, has_only_results, context).await
    } else {
        let reader = find(verb, wants_results, context).await?;
        let job_id = reader.job_id.clone();
        let shared = Shared::new(context, &job_id, wants_results, has_only_results);
        let copier = Copier::new(&shared, reader, spinner("copying"));
        shared.reads.serve_during(copier.copy(wanted, &verb.local)).await
    };

    // A run leaves out a stage that lacks the path, so the user must learn that the search was limited.
    let is_left_out =
        verb.stage.is_some() && copied.as_ref().is_err_and(|failure| failure.kind == FailureKind::NoSuchFile);
    if has_only_results.get() && !wants_results && (copied.is_ok() || is_left_out) {
        verb.talk(
            "warning: only the stored files are copied, because the job is another user's, or a machine no \
             longer has the directory",
            context,
        );
    }
    let copied = copied?;

    if (has_only_results.get() || wants_results)
        && let Ok(batch) = context.client.batch(&verb.source.0).await
    {
        for line in super::logs::gaps::of_results(&batch, context).await.lines() {
            verb.talk(&line, context);
        }
    }
    Ok(copied)
}

async fn find(verb: &Cp, wants_results: bool, context: &Context) -> Result<ProcessReader, Failure> {
    let job = &verb.source.0;
    let listed = match choice::find(job, verb.task, context).await? {
        Subject::Allocation(reader) => return Ok(reader),
        Subject::Job(listed) => listed,
    };
    let mut task = verb.task.or_else(|| listed.items.last()?.task.map(|_| 0));
    if verb.task.is_none() && listed.items.last().and_then(|last| last.task).is_some_and(|last| last.batch) {
        let array = context.client.batch(job).await?.array.unwrap_or_default();
        task = array.split([',', '-']).next().and_then(|first| first.parse().ok()).or(task);
    }
    let process =
        choice::newest(&listed.items, task).pop().ok_or_else(|| choice::nothing(job, task, &listed))?;
    choice::check_is_last(job, process, &listed, context).await?;
    if let Some(first) = process.task.filter(|first| verb.task.is_none() && first.count > 1) {
        context.printer.talk(&format!(
            "this is task {} of {}; `--task` chooses another, and `--all-tasks` all",
            first.index, first.count
        ));
    }
    if let Some(doubt) = unfinished(job, process, context).await {
        let problem = format!("{doubt}, so its files may be incomplete");
        if wants_results && verb.task.is_none() {
            let hint = format!("`--task {}` copies what is there", task.unwrap_or(0));
            return Err(Failure::new(Exit::Refused, problem).with_hint(hint));
        }
        verb.talk(&format!("warning: {problem}"), context);
    }
    if let Some(failure) = choice::unreachable(&listed.unreachable) {
        verb.talk(&format!("warning: {}; a later attempt may be there", failure.message), context);
    }
    Ok(context.client.process(job, process.allocation_id, &process.task_manager_id))
}

/// Why the files of `process` may not be the result of its task.
async fn unfinished(job: &str, process: &Process, context: &Context) -> Option<&'static str> {
    let id = process.allocation_id;
    let has_failed = match context.client.allocation(&id.to_string()).await {
        Ok(AllocationDetails::Living(_)) => return Some("the process still runs"),
        Ok(AllocationDetails::Ended(end)) => end.exit.is_none_or(|exit| exit.code != Some(0)),
        // The cluster forgets old allocations, but not the result of a task.
        Err(_) => {
            let task = process.task.filter(|task| task.batch)?;
            !context.client.has_task_succeeded(job, task.index).await.ok()?
        }
    };
    has_failed.then_some("the process has not succeeded")
}
