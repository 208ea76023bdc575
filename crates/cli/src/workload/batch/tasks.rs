//! `slotkeeper jobs tasks`.

use slotkeeper_api::units::DurationText;
use slotkeeper_api::workload::attempts::{Attempt, AttemptOutcome};
use slotkeeper_api::workload::batches::{Batch, BatchStatus, BatchTask};

use crate::context::Context;
use crate::failure::Failure;
use crate::output::table::Table;

/// List the tasks of a batch, each with its newest attempt
#[derive(Debug, clap::Args)]
pub(crate) struct Tasks {
    /// Job id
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

pub(crate) async fn run(verb: &Tasks, context: &Context) -> Result<(), Failure> {
    let tasks = context.client.all_batch_tasks(&verb.id, verb.status).await?;
    // New columns come last, so that scripts find the released ones in their places.
    let has_rows = tasks.iter().any(|task| task.row.is_some());
    let header: Vec<_> = HEADER.into_iter().chain(has_rows.then_some("ROW")).collect();
    let batch = context.client.batch(&verb.id).await?;
    let with_row = |mut cells: Vec<String>, index: u32, attempt: Option<&Attempt>| {
        let task = tasks.binary_search_by_key(&index, |task| task.index).ok().map(|place| &tasks[place]);
        let mut row = task.and_then(|task| task.row.clone());
        if let Some(row) = &mut row
            && attempt.is_some_and(|own| may_have_had_other_values(own, &batch))
        {
            row.text = None;
        }
        cells.extend(has_rows.then(|| cell(row.as_ref().map(super::row_text))));
        cells
    };

    if verb.attempts {
        let mut attempts = context.client.all_batch_attempts(&verb.id, None).await?;
        attempts.extend(tasks.iter().filter_map(|task| task.last_attempt.clone()));
        attempts.retain(|attempt| tasks.binary_search_by_key(&attempt.task, |task| task.index).is_ok());
        // The sort is stable, so an attempt that has ended meanwhile keeps its record.
        attempts.sort_by_key(|attempt| (attempt.task, attempt.attempt));
        attempts.dedup_by_key(|attempt| (attempt.task, attempt.attempt));
        context.printer.list(&attempts, |attempts| {
            let mut table = Table::new(&header);
            attempts.iter().for_each(|attempt| {
                table.row(with_row(
                    cells(attempt, attempt.outcome.as_str(), None),
                    attempt.task,
                    Some(attempt),
                ))
            });
            table.render()
        });
    } else {
        context.printer.list(&tasks, |tasks| {
            let mut table = Table::new(&header);
            tasks.iter().for_each(|task| {
                table.row(with_row(task_cells(task), task.index, task.last_attempt.as_ref()))
            });
            table.render()
        });
    }
    if let Some(text) = super::dropped_text(&batch) {
        context.printer.talk(&format!("note: {text}"));
    }
    Ok(())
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
        if attempt.pulling { "pulling" } else { status }.to_owned(),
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
