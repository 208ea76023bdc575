//! `slotkeeper jobs tasks`.

use serde::Serialize;
use slotkeeper_api::units::DurationText;
use slotkeeper_api::workload::attempts::{Attempt, AttemptOutcome};
use slotkeeper_api::workload::batches::{Batch, BatchStatus, BatchTask};
use slotkeeper_api::workload::pipelines::Pipeline;
use utoipa::ToSchema;

use crate::context::Context;
use crate::failure::Failure;
use crate::output::table::Table;
use crate::workload::runs::{self, Named, StageFailures};

/// List the tasks of a batch or a pipeline, each with its newest attempt
#[derive(Debug, clap::Args)]
pub(crate) struct Tasks {
    /// Id of a job or a pipeline
    #[arg(value_name = "JOB")]
    id: String,
    /// Filter by the status of the task: waiting, running, succeeded, failed or cancelled
    #[arg(long, value_parser = BatchStatus::parse)]
    status: Option<BatchStatus>,
    /// List all attempts of these tasks
    #[arg(long)]
    attempts: bool,
}

const HEADER: [&str; 12] = [
    "TASK",
    "STATUS",
    "ATTEMPT",
    "TASK MANAGER",
    "CAUSE",
    "STARTED",
    "DURATION",
    "EXIT",
    "MEMORY",
    "ALLOCATION",
    "CPU TIME",
    "LIMITS",
];

/// The tasks of one batch.
struct Listing {
    /// If the batch is a stage of the run that was named.
    stage: Option<String>,
    batch: Batch,
    tasks: Vec<BatchTask>,
    /// Only with `--attempts`.
    attempts: Vec<Attempt>,
}

#[derive(Serialize, ToSchema)]
struct StageTask {
    stage: Option<String>,
    #[serde(flatten)]
    task: BatchTask,
}

#[derive(Serialize, ToSchema)]
struct StageAttempt {
    stage: Option<String>,
    #[serde(flatten)]
    attempt: Attempt,
}

pub(crate) async fn run(verb: &Tasks, context: &Context) -> Result<(), Failure> {
    let listing = match runs::resolve(&verb.id, fetch(verb, &verb.id, context).await, context).await? {
        Named::Job(listing) => listing,
        Named::Run(run) => return list_stages(verb, &run, context).await,
    };

    let text = || table(verb, std::slice::from_ref(&listing)).render();
    if verb.attempts {
        context.printer.list(&listing.attempts, |_| text());
    } else {
        context.printer.list(&listing.tasks, |_| text());
    }
    listing.note_dropped(context);
    Ok(())
}

async fn list_stages(verb: &Tasks, run: &Pipeline, context: &Context) -> Result<(), Failure> {
    let mut failures = StageFailures::default();
    let mut listings = Vec::new();
    for stage in &run.stages {
        let fetched = async { fetch(verb, runs::job_id(stage)?, context).await };
        if let Some(listing) = failures.keep(stage, fetched.await) {
            listings.push(Listing { stage: Some(stage.stage.clone()), ..listing });
        }
    }

    let mut tasks = Vec::new();
    let mut attempts = Vec::new();
    for Listing { stage, tasks: own_tasks, attempts: own_attempts, .. } in &listings {
        tasks.extend(own_tasks.iter().cloned().map(|task| StageTask { stage: stage.clone(), task }));
        attempts.extend(
            own_attempts.iter().cloned().map(|attempt| StageAttempt { stage: stage.clone(), attempt }),
        );
    }
    if verb.attempts {
        context.printer.list(&attempts, |_| table(verb, &listings).render());
    } else {
        context.printer.list(&tasks, |_| table(verb, &listings).render());
    }

    listings.iter().for_each(|listing| listing.note_dropped(context));
    failures.check(&format!("the tasks of pipeline `{}` are not all listed", run.pipeline_id))
}

async fn fetch(verb: &Tasks, job: &str, context: &Context) -> Result<Listing, Failure> {
    let tasks = context.client.all_batch_tasks(job, verb.status).await?;
    let batch = context.client.batch(job).await?;

    let mut attempts = Vec::new();
    if verb.attempts {
        attempts = context.client.all_batch_attempts(job, None).await?;
        attempts.extend(tasks.iter().filter_map(|task| task.last_attempt.clone()));
        attempts.retain(|attempt| tasks.binary_search_by_key(&attempt.task, |task| task.index).is_ok());
        // The sort is stable, so an attempt that has ended meanwhile keeps its record.
        attempts.sort_by_key(|attempt| (attempt.task, attempt.attempt));
        attempts.dedup_by_key(|attempt| (attempt.task, attempt.attempt));
    }
    Ok(Listing { stage: None, batch, tasks, attempts })
}

fn table(verb: &Tasks, listings: &[Listing]) -> Table {
    // New columns of a job come last, so that scripts find the released ones in their places.
    let has_stages = listings.iter().any(|listing| listing.stage.is_some());
    let has_rows = listings.iter().flat_map(|listing| &listing.tasks).any(|task| task.row.is_some());
    let header = has_stages.then_some("STAGE").into_iter().chain(HEADER).chain(has_rows.then_some("ROW"));
    let mut table = Table::new(&header.collect::<Vec<_>>());

    for listing in listings {
        let mut add = |cells: Vec<String>, index: u32, attempt: Option<&Attempt>| {
            let row = has_rows.then(|| listing.row_cell(index, attempt));
            table.row(listing.stage.iter().cloned().chain(cells).chain(row));
        };
        if verb.attempts {
            for attempt in &listing.attempts {
                add(cells(attempt, attempt.outcome.as_str(), None), attempt.task, Some(attempt));
            }
        } else {
            for task in &listing.tasks {
                add(task_cells(task), task.index, task.last_attempt.as_ref());
            }
        }
    }
    table
}

impl Listing {
    fn row_cell(&self, index: u32, attempt: Option<&Attempt>) -> String {
        let place = self.tasks.binary_search_by_key(&index, |task| task.index).ok();
        let mut row = place.and_then(|place| self.tasks[place].row.clone());
        if let Some(row) = &mut row
            && attempt.is_some_and(|own| may_have_had_other_values(own, &self.batch))
        {
            row.text = None;
        }
        cell(row.as_ref().map(super::row_text))
    }

    fn note_dropped(&self, context: &Context) {
        if let Some(text) = super::dropped_text(&self.batch) {
            context.printer.talk(&runs::about(self.stage.as_deref(), &format!("note: {text}")));
        }
    }
}

/// A correction keeps only the rows of the tasks that run or have succeeded.
fn may_have_had_other_values(attempt: &Attempt, batch: &Batch) -> bool {
    let has_ended_before = attempt.ended_at.is_some_and(|end| Some(end) <= batch.table_corrected_at);
    has_ended_before && attempt.outcome != AttemptOutcome::Succeeded
}

fn cell(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

fn task_cells(task: &BatchTask) -> Vec<String> {
    if let Some(attempt) = &task.last_attempt {
        let status = if task.ended { "ended" } else { task.status.as_str() };
        return cells(attempt, status, task.cause.as_deref());
    }
    let mut cells = vec![
        task.index.to_string(),
        task.status.as_str().to_owned(),
        cell(task.attempt),
        cell(task.task_manager_id.as_ref()),
        cell(task.cause.as_ref()),
    ];
    cells.resize(HEADER.len(), "-".to_owned());
    cells
}

fn cells(attempt: &Attempt, status: &str, cause: Option<&str>) -> Vec<String> {
    let own_cause = match attempt.outcome {
        _ if attempt.out_of_memory => Some("out of memory"),
        AttemptOutcome::Succeeded => attempt.left_processes.then_some("left processes were killed"),
        _ => attempt.cause.as_deref(),
    };
    let duration = attempt.ended_at.map(|end| {
        let ms = end.unix_ms.saturating_sub(attempt.started_at.unix_ms);
        DurationText { ms: if ms < 1000 { ms } else { ms / 1000 * 1000 } }
    });
    let exit = attempt
        .exit_code
        .map(|code| code.to_string())
        .or(attempt.signal.map(|signal| format!("signal {signal}")));
    vec![
        attempt.task.to_string(),
        if attempt.setting_up {
            "setting_up"
        } else if attempt.pulling {
            "pulling"
        } else {
            status
        }
        .to_owned(),
        attempt.attempt.to_string(),
        attempt.task_manager_id.to_string(),
        cell(cause.or(own_cause)),
        attempt.started_at.to_string(),
        cell(duration),
        cell(exit),
        cell(attempt.memory_peak_bytes.map(|bytes| format!("{}MiB", bytes.div_ceil(1 << 20)))),
        attempt.allocation_id.to_string(),
        cell(attempt.cpu_ms.map(super::sizes::time)),
        cell(attempt.granted.as_ref().map(super::sizes::size_text)),
    ]
}
