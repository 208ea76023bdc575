//! Finds and checks what a batch names in the store: its folder, its table, and the results of other jobs.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use slotkeeper_api::convert::batch::StoredInputs;
use slotkeeper_api::convert::check_count;
use slotkeeper_api::workload::batches::BatchRequest;
use slotkeeper_api::workload::launch_terms::LaunchTerms;
use slotkeeper_api::workload::sweeps::{self, Mistake, Scripts, TableOutline};
use slotkeeper_api::workload::tables::{StoredTable, Table, TaskRow, TaskTable};
use slotkeeper_state::{
    BatchJob, BatchPhase, InputSource, JobId, JobSubmission, Launch, LogicalTime, Rejection, State, limits,
};
use slotkeeper_store::service::results::Content;

use crate::access::folders::{self, Holder};
use crate::access::{Actor, ownership};
use crate::relay::job::JobWork;
use crate::response::error::Refusal;
use crate::{App, history, store};

/// A list of tasks goes without its rows rather than wait for a store that is away.
const ROWS_WAIT: Duration = Duration::from_secs(2);

/// `earlier` has the earlier stages of the batch's pipeline.
pub(crate) async fn find(
    app: &App,
    actor: &Actor,
    holder: Holder<'_>,
    request: &BatchRequest,
    earlier: &[JobSubmission],
) -> Result<StoredInputs, Refusal> {
    let secrets = store::secrets_in(holder.0, holder.1, &request.env_files)?;
    let mut inputs = StoredInputs { secrets, ..StoredInputs::default() };
    if let Some(dir) = &request.dir_id {
        inputs.dir = Some(folders::stored(app, actor, holder, dir).await?);
    }

    let mut outline = None;
    if let Some(named) = &request.table {
        let (stored, table) = read_table(app, actor, holder, named).await?;
        inputs.table = Some((stored, table.tasks()));
        outline = Some(table.outline());
    }
    check_size(&request.scripts)?;
    if !request.confirmed {
        sweeps::check(&request.launch, &request.scripts, outline.as_ref(), request.is_array())
            .map_err(refusal_for)?;
    }

    check_count("input_from", request.input_from.len(), limits::DEPENDENCIES_MAX)?;
    for job in BTreeSet::from_iter(&request.input_from) {
        store::open(app)?;
        let found = match earlier.iter().find(|stage| stage.id.as_ref() == Some(job)) {
            Some(stage) => source_stage(job, stage)?,
            None => history::with_job(app, job, source(app, actor, job)).await??,
        };
        inputs.sources.push(found);
    }
    Ok(inputs)
}

pub(crate) fn check_size(scripts: &Scripts) -> Result<(), Refusal> {
    check_count("scripts", scripts.len(), sweeps::SCRIPTS_MAX)?;
    if scripts.iter().any(|(path, text)| path.len().max(text.len()) > sweeps::SCRIPT_BYTES_MAX) {
        return Err(Refusal::invalid("scripts", "each has at most 1 MiB"));
    }
    Ok(())
}

fn refusal_for(mistake: Mistake) -> Refusal {
    let field = if matches!(mistake, Mistake::Row(_) | Mistake::NoHeader) { "table" } else { "launch" };
    Refusal::invalid(field, format!("{mistake} (if it is meant, set `confirmed`)"))
}

/// Checks a new table or new scripts for a sweep that the cluster has. Without a new table, it takes the one
/// of `launch`.
pub(crate) async fn check_change(
    app: &App,
    launch: Option<&Launch>,
    scripts: &Scripts,
    new_table: Option<StoredTable>,
) -> Result<(), Refusal> {
    check_size(scripts)?;
    let Some(Launch { launcher, args, env }) = launch.cloned() else { return Ok(()) };
    let table = match (new_table, LaunchTerms(&env).table()) {
        (Some(new), _) => store::open(app)?.table(new).await?.outline(),
        (None, Some(own)) if !scripts.is_empty() => {
            TableOutline::accepted(store::open(app)?.table(own).await?.outline().variables)
        }
        _ => return Ok(()),
    };
    let launch = slotkeeper_api::workload::launch::Launch { launcher, args, env };
    sweeps::check(&launch, scripts, Some(&table), true).map_err(refusal_for)
}

/// The scripts in the store cannot be searched, so they may read any column of the earlier table.
pub(crate) async fn check_columns_stay(
    app: &App,
    earlier: StoredTable,
    new: StoredTable,
) -> Result<(), Refusal> {
    let store = store::open(app)?;
    let (earlier, new) = (store.table(earlier).await?, store.table(new).await?);
    let Some(name) = earlier.variable_names().find(|name| new.variable_names().all(|kept| kept != *name))
    else {
        return Ok(());
    };
    let problem =
        format!("it no longer gives {name}, which the tasks may read (if it is meant, set `confirmed`)");
    Err(Refusal::invalid("table", problem))
}

/// The state puts the stage's job in its place when it creates that job.
fn source_stage(name: &JobId, stage: &JobSubmission) -> Result<InputSource, Refusal> {
    let files = stage.launch().and_then(|launch| LaunchTerms(&launch.env).files().ok());
    if files.is_none_or(|files| files.results.is_empty()) {
        let problem = format!("stage `{name}` stores no files; give it `required_results`");
        return Err(Refusal::invalid("input_from", problem));
    }
    Ok(InputSource { job: name.clone(), created_at: LogicalTime(0) })
}

async fn source(app: &App, actor: &Actor, id: &JobId) -> Result<InputSource, Refusal> {
    let found = source_in(&app.state(), actor, id)?;
    let sees_files = ownership::sees_files(&app.state(), actor, id);
    if !sees_files {
        refuse_private_results(app, id).await?;
    }
    Ok(found)
}

/// For a reader who is not the owner of `source`.
pub(crate) async fn refuse_private_results(app: &App, source: &JobId) -> Result<(), Refusal> {
    let index = store::open(app)?.index(source, Content::Results).await?;
    let has_uploaded_files = index.is_some_and(|(_, index)| index.has_uploaded_files());
    if has_uploaded_files || JobWork::of(&app.state(), source)?.has_private_results() {
        let problem = format!("the results of job `{source}` include files that only its owner may read");
        return Err(Refusal::invalid("input_from", problem));
    }
    Ok(())
}

fn source_in(state: &State, actor: &Actor, id: &JobId) -> Result<InputSource, Refusal> {
    let job = state.jobs().get(id).filter(|job| job.is_registered() && actor.sees_job(state, id));
    let job = job.ok_or_else(|| Refusal::from(&Rejection::UnknownJob(id.clone())))?;
    if !JobWork::of(state, id)?.names_results() {
        let problem = format!("job `{id}` stores no files; submit it with `--require-result GLOB`");
        return Err(Refusal::invalid("input_from", problem));
    }
    Ok(InputSource { job: id.clone(), created_at: job.created_at })
}

async fn read_table(
    app: &App,
    actor: &Actor,
    holder: Holder<'_>,
    named: &TaskTable,
) -> Result<(StoredTable, Arc<Table>), Refusal> {
    let dir = folders::stored(app, actor, holder, &named.dir_id).await?;
    let stored = StoredTable { dir, format: named.format };
    let table = store::open(app)?.table(stored.clone()).await?;
    table.check_new().map_err(|error| Refusal::invalid("table", error.to_string()))?;
    Ok((stored, table))
}

pub(crate) fn table_of(batch: &BatchJob) -> Option<StoredTable> {
    LaunchTerms(&batch.launch()?.env).table()
}

/// Refuses a table that would give a result the name of a row which has not made it.
pub(crate) async fn corrected_table(
    app: &App,
    actor: &Actor,
    holder: Holder<'_>,
    batch: Arc<BatchJob>,
    named: &TaskTable,
) -> Result<StoredTable, Refusal> {
    let earlier = table_of(&batch).filter(|earlier| earlier.format == named.format);
    let earlier = earlier
        .ok_or_else(|| Refusal::invalid("table", "the job was not submitted with a table of this format"))?;
    let earlier = store::open(app)?.table(earlier).await?;
    let (stored, table) = read_table(app, actor, holder, named).await?;
    if table.tasks() != earlier.tasks() {
        let problem = format!(
            "it has {} rows, and the job has {}; correct rows in their places, or submit a new job",
            table.tasks(),
            earlier.tasks()
        );
        return Err(Refusal::invalid("table", problem));
    }

    let compare = move || {
        let has_used_row =
            |task: &u32| matches!(batch.phase_of(*task), BatchPhase::Running | BatchPhase::Succeeded);
        let task =
            batch.tasks_from(0).filter(has_used_row).find(|task| !earlier.is_kept_by(&table, *task))?;
        let line = table.label(task)?.line;
        Some(format!("line {line} has changed, but its task {task} runs or has succeeded"))
    };
    let problem = tokio::task::spawn_blocking(compare).await.unwrap_or_else(|error| Some(error.to_string()));
    problem.map_or(Ok(stored), |problem| Err(Refusal::invalid("table", problem)))
}

/// A table for an answer that is also useful without it, and so does not wait long for the store.
async fn table_if_available(app: &App, stored: Option<StoredTable>) -> Option<Arc<Table>> {
    let stored = stored?;
    tokio::time::timeout(ROWS_WAIT, store::open(app).ok()?.table(stored)).await.ok()?.ok()
}

/// With them, a client can check a new script before it uploads that.
pub(crate) async fn table_variables(app: &App, stored: Option<StoredTable>) -> Vec<String> {
    let table = table_if_available(app, stored).await;
    table.iter().flat_map(|table| table.variable_names()).map(str::to_owned).collect()
}

/// Fills in the row of each of these tasks, if the job has a table.
pub(crate) async fn add_rows(app: &App, actor: &Actor, id: &JobId, tasks: Vec<(u32, &mut Option<TaskRow>)>) {
    if tasks.is_empty() {
        return;
    }

    let stored = app.state().jobs().get(id).and_then(|job| table_of(job.batch.as_ref()?));
    let is_private = !actor.sees_variables(&app.state(), id);
    let Some(table) = table_if_available(app, stored).await else { return };

    for (task, row) in tasks {
        *row = table.label(task);
        if is_private && let Some(row) = row.as_mut() {
            row.text = None;
        }
    }
}
