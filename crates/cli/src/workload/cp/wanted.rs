//! Decides what the path of `cp` means: one file or directory, a pattern, or the declared results.

use slotkeeper_api::workload::batches::Batch;
use slotkeeper_api::workload::work_files::{ResultPattern, in_work_dir};

use super::Cp;
use crate::context::Context;
use crate::failure::Failure;
use crate::workload::logs::choice::{self, Subject};

pub(super) enum Wanted<'a> {
    Path(&'a str),
    /// Each pattern with its text.
    Matches(Vec<(String, ResultPattern)>),
}

/// Also returns whether every task of a batch is meant.
pub(super) async fn of<'a>(verb: &'a Cp, context: &Context) -> Result<(Wanted<'a>, bool), Failure> {
    let (job, path) = &verb.source;
    let as_path = (Wanted::Path(path), verb.all_tasks);
    let is_pattern = path.contains(['*', '?', '[', '{']) && !is_name_of_file(verb, context).await?;
    if !is_pattern && !path.is_empty() {
        return Ok(as_path);
    }

    let batch = match context.client.batch(job).await {
        Err(slotkeeper_client::ClientError::Refused(problem)) if problem.status == 404 => None,
        answer => Some(answer?),
    };
    let has_several_tasks = batch.as_ref().is_some_and(has_several_tasks);
    let texts =
        if is_pattern { vec![path.clone()] } else { batch.map(|batch| batch.results).unwrap_or_default() };
    let is_for_all_tasks = verb.all_tasks || (has_several_tasks && verb.task.is_none());
    if texts.is_empty() {
        return Ok((Wanted::Path(path), is_for_all_tasks));
    }

    let parse = |text: String| ResultPattern::parse(&in_work_dir(&text)).map(|pattern| (text, pattern));
    let patterns = texts.into_iter().map(parse).collect::<Result<_, _>>().map_err(Failure::usage)?;
    Ok((Wanted::Matches(patterns), is_for_all_tasks))
}

/// A table counts even with one row, so that the folders of a copy do not depend on its length.
pub(super) fn has_several_tasks(batch: &Batch) -> bool {
    batch.progress.tasks > 1 || batch.table_format.is_some()
}

/// A file can have a name such as `out[1].txt`.
async fn is_name_of_file(verb: &Cp, context: &Context) -> Result<bool, Failure> {
    let (job, path) = &verb.source;
    let reader = match choice::find(job, verb.task, context).await? {
        Subject::Allocation(reader) => reader,
        Subject::Job(listed) => {
            let Some(&first) = choice::newest(&listed.items, verb.task).first() else { return Ok(false) };
            context.client.process(job, first.allocation_id, &first.task_manager_id)
        }
    };
    Ok(reader.files(path, None).await.is_ok())
}
