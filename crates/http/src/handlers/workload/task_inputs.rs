//! An agent fetches the row of a task, and the results of the jobs in its `input_from`.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use slotkeeper_api::ProblemCode;
use slotkeeper_api::workload::launch_terms::LaunchTerms;
use slotkeeper_api::workload::tables::Table;
use slotkeeper_api::workload::task_inputs::{ResultsPage, RowVariables};
use slotkeeper_state::{
    Allocation, AllocationId, AttemptOutcome, AttemptRecord, AwaitedEnd, BatchPhase, InputSource,
    JobAttempts, JobId, Launch, TaskManagerId,
};
use slotkeeper_store::service::reading::ResultPosition;
use slotkeeper_store::service::results::Content;

use crate::access::Actor;
use crate::request::extract::{PathParameters, QueryParameters};
use crate::response::Answer;
use crate::response::counted::counted_json;
use crate::response::error::Refusal;
use crate::routes::routes;
use crate::{App, store};

routes! {
    get_row_of_allocation: Read, WorkerOnly;
    get_results_for_allocation: Read, WorkerOnly;
}

const PAGE_BYTES: u64 = 2 << 20;
const PAGE_TASKS: usize = 500;
const PAGE_ROWS_BYTES: usize = 512 << 10;

fn not_found() -> Refusal {
    Refusal::new(ProblemCode::NotFound, "the TaskManager has no allocation with such an input")
}

pub(crate) fn allocation_of(app: &App, path: &PathParameters) -> Result<Arc<Allocation>, Refusal> {
    let agent: TaskManagerId = path.get("id")?;
    let id = AllocationId(path.get("allocation_id")?);
    app.state()
        .allocations()
        .get(&id)
        .filter(|held| held.task_manager == agent)
        .cloned()
        .ok_or_else(not_found)
}

pub(crate) fn launch_of(allocation: &Allocation) -> Result<&Launch, Refusal> {
    allocation.work.as_ref().and_then(|work| work.launch.as_ref()).ok_or_else(not_found)
}

/// The line or row of a task that this TaskManager is to start.
#[utoipa::path(get, path = "/v1/task-managers/{id}/allocations/{allocation_id}/row", tag = "Batches", params(
        ("allocation_id" = uuid::Uuid, Path, description = "The allocation")),
    responses((status = 200, body = RowVariables)))]
pub(crate) async fn get_row_of_allocation(
    State(app): State<App>,
    path: PathParameters,
    query: QueryParameters,
) -> Result<Answer<RowVariables>, Refusal> {
    query.finish()?;
    let held = allocation_of(&app, &path)?;
    let stored = LaunchTerms(&launch_of(&held)?.env).table().ok_or_else(not_found)?;

    let table = store::open(&app)?.table(stored).await?;
    let env = held.task.as_ref().and_then(|task| table.variables(task.index)).ok_or_else(not_found)?;
    Ok(Answer::read(app.services.replica.revision(), RowVariables { env }))
}

/// The number of an attempt's record, and a place in its results.
fn parse_cursor(text: &str) -> Option<(u64, ResultPosition)> {
    let [record, file, offset] = text.split('-').collect::<Vec<_>>()[..] else { return None };
    Some((record.parse().ok()?, ResultPosition { file: file.parse().ok()?, offset: offset.parse().ok()? }))
}

/// A page of the stored results of a job that this allocation names in `input_from`.
///
/// While a result is still on its way to the store: `store_unavailable`. If one is lost: `output_removed`.
#[utoipa::path(get, path = "/v1/task-managers/{id}/allocations/{allocation_id}/inputs/{job_id}", tag = "Batches", params(
        ("allocation_id" = uuid::Uuid, Path, description = "The allocation"),
        ("job_id" = String, Path, description = "The earlier job"),
        ("cursor" = Option<String>, Query, description = "`next_cursor` of the page before")),
    responses((status = 200, body = ResultsPage)))]
pub(crate) async fn get_results_for_allocation(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    mut query: QueryParameters,
) -> Result<Response, Refusal> {
    let cursor =
        query.take_with("cursor", |text| parse_cursor(text).ok_or("it is no `next_cursor`".to_owned()))?;
    query.finish()?;
    let job: JobId = path.get("job_id")?;
    let held = allocation_of(&app, &path)?;
    let source = launch_of(&held)?.input_sources().find(|source| source.job == job).ok_or_else(not_found)?;
    let attempts = complete_attempts(&app.state(), &source, &held.job)?;
    let [owner, reader] = [&job, &held.job].map(|job| app.state().sole_owner_of(job));
    if owner.is_some() && owner != reader {
        super::batch_inputs::refuse_private_results(&app, &job).await?;
    }
    let rows = Rows::of(&app, &source).await?;

    let store = store::open(&app)?;
    let turn = app.transfers.download_turn().await;
    let (first, mut start) = cursor.unwrap_or_default();
    let mut page = ResultsPage::default();
    if let (None, Some(rows)) = (cursor, &rows) {
        page.rows = rows.table.csv_header(rows.has_values);
    }
    let mut bytes_left = PAGE_BYTES;
    for (number, record) in attempts.records.range(first..) {
        let start = std::mem::take(&mut start);
        if !has_succeeded(record) {
            continue;
        }

        let mut rest = Some(start);
        if page.tasks.len() < PAGE_TASKS && page.rows.len() < PAGE_ROWS_BYTES {
            let read = store.results(&job, (record.task, record.allocation), start, &mut bytes_left).await?;
            let Some((results, unread)) = read else {
                drop(turn);
                return Err(not_stored(&app, &actor, &job, record).await?);
            };
            page.tasks.push(results);
            rest = unread;
            if let (None, Some(rows)) = (rest, &rows) {
                page.rows.extend(rows.table.csv_row(record.task, rows.has_values));
            }
        }
        if let Some(ResultPosition { file, offset }) = rest {
            page.next_cursor = Some(format!("{number}-{file}-{offset}"));
            break;
        }
    }
    Ok(counted_json(&page, turn))
}

/// The table of a job whose results are read.
struct Rows {
    table: Arc<Table>,
    /// An agent shares what it has fetched among all readers, so private values are left out.
    has_values: bool,
}

impl Rows {
    async fn of(app: &App, source: &InputSource) -> Result<Option<Self>, Refusal> {
        let stored = source.batch_in(&app.state()).and_then(super::batch_inputs::table_of);
        let Some(stored) = stored else { return Ok(None) };

        let has_values = !app.state().has_private_env(&source.job);
        match store::open(app)?.table(stored).await.map_err(Refusal::from) {
            Ok(table) => Ok(Some(Self { table, has_values })),
            // The store keeps results for their readers, but not the table.
            Err(refusal) if refusal.code() == ProblemCode::OutputRemoved => Ok(None),
            Err(refusal) => Err(refusal),
        }
    }
}

fn has_succeeded(record: &AttemptRecord) -> bool {
    record.outcome == AttemptOutcome::Succeeded
}

/// The records of a job, if it has ended as `reader` needs, and they have an attempt of each succeeded task.
fn complete_attempts(
    state: &slotkeeper_state::State,
    source: &InputSource,
    reader: &JobId,
) -> Result<JobAttempts, Refusal> {
    let id = &source.job;
    let lost = |problem: &str| Refusal::new(ProblemCode::OutputRemoved, format!("job `{id}` {problem}"));
    let batch = source.batch_in(state).ok_or_else(|| lost("was deleted"))?;
    let reading = state.jobs().get(reader).and_then(|job| job.batch.as_ref());
    let mut dependencies = reading.into_iter().flat_map(|batch| &batch.controls.options.after);
    let needs_success = dependencies.any(|own| own.job == *id && own.awaits == AwaitedEnd::Success);

    // A wait could hold the very slot that the other job needs.
    if !needs_success && batch.ended_at.is_none() {
        return Err(lost("runs again; retry this job afterwards"));
    }
    if needs_success && batch.phase() != BatchPhase::Succeeded {
        return Err(lost("has not made its lost results again yet; retry this job afterwards"));
    }

    let own = state.attempts_of(id).cloned().unwrap_or_default();
    let succeeded = batch.succeeded as usize;
    // Counting would cost each page a pass over all records.
    let has_only_successes =
        batch.succeeded == batch.spec.tasks && own.dropped == 0 && own.records.len() == succeeded;
    if !has_only_successes && own.records.values().filter(|record| has_succeeded(record)).count() != succeeded
    {
        return Err(lost("no longer has the records of all its tasks"));
    }
    Ok(own)
}

/// A task with only optional results succeeds before their upload.
async fn not_stored(
    app: &App,
    actor: &Actor,
    job: &JobId,
    record: &AttemptRecord,
) -> Result<Refusal, Refusal> {
    let results = format!("the results of task {} of job `{job}`", record.task);
    let is_on_its_way = super::processes::awaits_upload(app, actor, job, record).await?;
    let has_arrived = store::open(app)?
        .index(job, Content::Results)
        .await?
        .is_some_and(|(_, index)| index.has(record.allocation));

    Ok(if is_on_its_way || has_arrived {
        Refusal::new(ProblemCode::StoreUnavailable, format!("{results} are not in the store yet"))
    } else {
        let problem = format!(
            "{results} are lost or have expired; `slotkeeper jobs retry {job}` makes lost ones again"
        );
        Refusal::new(ProblemCode::OutputRemoved, problem)
    })
}
