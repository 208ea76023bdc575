//! `slotkeeper logs --attempt`: finds the processes of an attempt by the cluster's records.

use std::collections::BTreeMap;

use super::Logs;
use super::reading::Session;
use crate::exit::Exit;
use crate::failure::{Failure, FailureKind};

pub(super) async fn print(verb: &Logs, number: u32, session: &Session<'_>) -> Result<(), Failure> {
    let (client, job) = (&session.context.client, verb.subject.as_str());
    // In this order, an attempt that ends meanwhile is in one of the two lists.
    let running =
        client.all_batch_tasks(job, Some(slotkeeper_api::workload::batches::BatchStatus::Running)).await?;
    let ended = client.all_batch_attempts(job, verb.task).await?;
    let all = running.into_iter().filter_map(|task| task.last_attempt).chain(ended);
    let wanted =
        all.filter(|found| found.attempt == number && verb.task.is_none_or(|task| task == found.task));
    let by_task: BTreeMap<_, _> = wanted.map(|found| (found.task, found)).collect();
    let dropped = crate::workload::batch::dropped_text(&client.batch(job).await?);
    if by_task.is_empty() {
        let what =
            verb.task.map_or_else(|| format!("job `{job}`"), |task| format!("task {task} of job `{job}`"));
        let kind = if dropped.is_some() { FailureKind::Other } else { FailureKind::NoProcess };
        let hint = dropped.unwrap_or_else(|| format!("see `slotkeeper jobs tasks {job} --attempts`"));
        let failure = Failure::new(Exit::Refused, format!("{what} has no attempt {number}"));
        return Err(failure.with_kind(kind).with_hint(hint));
    }
    let mut logs = Vec::new();
    for (task, found) in &by_task {
        if found.cause.as_deref() == Some("start_failed") {
            let message =
                format!("attempt {number} of task {task} did not start; see `slotkeeper jobs get {job}`");
            session.fail(Failure::new(Exit::Refused, message));
            continue;
        }
        let reader = client.process(job, found.allocation_id, &found.task_manager_id);
        let label = (by_task.len() > 1).then(|| task.to_string());
        logs.extend(verb.streams(&reader, Some(*task), label.as_deref()));
    }
    session.print_all(logs).await;
    if let Some(text) = dropped.filter(|_| verb.task.is_none()) {
        session.note_gap(text);
    }
    Ok(())
}
