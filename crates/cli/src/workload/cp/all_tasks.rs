//! `slotkeeper cp --all-tasks`: one folder for each task of a batch.

use std::cell::Cell;
use std::collections::BTreeMap;

use futures::StreamExt as _;
use indicatif::{HumanBytes, ProgressBar};
use slotkeeper_api::workload::batches::{BatchStatus, BatchTask};
use slotkeeper_api::workload::output::Process;

use super::Cp;
use super::copier::{Copier, Shared};
use super::wanted::Wanted;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::printer::progress_bar;
use crate::workload::logs::choice;
use crate::workload::logs::gaps::named;

/// Their reads travel together.
const TASKS_AT_ONCE: usize = 128;
const CAUSES_SHOWN: usize = 5;

/// Copies what there is, and fails if any task has not succeeded or lacks the file.
pub(super) async fn copy(
    verb: &Cp,
    wanted: &Wanted<'_>,
    has_only_results: &Cell<bool>,
    context: &Context,
) -> Result<(u64, u64), Failure> {
    let job = &verb.source.0;
    let tasks = context.client.all_batch_tasks(job, None).await?;
    let listed = context.client.processes(job, None, 0).await?;
    let newest = choice::newest(&listed.items, None).into_iter();
    let newest: BTreeMap<u32, &Process> =
        newest.filter_map(|process| Some((process.task?.index, process))).collect();
    let shared = Shared::new(context, job, verb.wants_results(wanted), has_only_results);
    let copy_one = async |task: &BatchTask| {
        if task.status != BatchStatus::Succeeded {
            return Err(Failure::new(
                Exit::Refused,
                format!("the status is {}; `--task` copies what is there", task.status.as_str()),
            ));
        }
        let last = task.last_attempt.as_ref().map(|attempt| attempt.allocation_id);
        let process =
            newest.get(&task.index).filter(|process| last.is_none_or(|last| last == process.allocation_id));
        let process = process
            .ok_or_else(|| Failure::new(Exit::Unavailable, "no agent or store has the last attempt"))?;
        let reader = context.client.process(job, process.allocation_id, &process.task_manager_id);
        let copier = Copier::new(&shared, reader, ProgressBar::hidden()).knowing(process);
        // The last slash makes it a directory to copy into.
        copier.copy(wanted, &verb.local.join(format!("{}/", task.index))).await
    };
    let bar = progress_bar();
    bar.set_length(tasks.len() as u64);
    let copies = tasks.iter().map(|task| async { (task.index, copy_one(task).await) });
    let mut copies = futures::stream::iter(copies).buffer_unordered(TASKS_AT_ONCE);
    let mut files = 0;
    let mut bytes = 0;
    let mut missing = Vec::new();
    let copying = async {
        while let Some((index, copied)) = copies.next().await {
            match copied {
                Ok(copied) => {
                    files += copied.0;
                    bytes += copied.1;
                }
                Err(failure) => missing.push((index, failure)),
            }
            bar.inc(1);
            bar.set_message(format!("{} of {} tasks, {}", bar.position(), tasks.len(), HumanBytes(bytes)));
        }
    };
    shared.reads.serve_during(copying).await;
    bar.finish_and_clear();

    missing.sort_by_key(|(index, _)| *index);
    let Some((_, first)) = missing.first() else { return Ok((files, bytes)) };
    let copied = format!("the copy has only {} of {} tasks", tasks.len() - missing.len(), tasks.len());
    let mut failure = Failure::new(first.exit, copied);
    if missing.len() == tasks.len() && missing.iter().all(|(_, own)| own.kind == first.kind) {
        failure.kind = first.kind;
    }
    failure.causes = causes(&missing);
    failure.causes.extend(choice::unreachable(&listed.unreachable).map(|outage| outage.message));
    failure.causes.extend(listed.store_unreachable.then(|| choice::STORE_UNREACHABLE.to_owned()));
    Err(failure)
}

/// The tasks by their causes, in the order of the first task of each.
fn causes(missing: &[(u32, Failure)]) -> Vec<String> {
    let mut by_cause = BTreeMap::<&str, Vec<u32>>::new();
    missing.iter().for_each(|(index, failure)| by_cause.entry(&failure.message).or_default().push(*index));
    let mut groups: Vec<_> = by_cause.into_iter().map(|(cause, tasks)| (tasks, cause)).collect();
    groups.sort();
    let mut others: Vec<u32> =
        groups.iter().skip(CAUSES_SHOWN).flat_map(|(tasks, _)| tasks).copied().collect();
    others.sort_unstable();
    let shown = groups.iter().take(CAUSES_SHOWN).map(|(tasks, cause)| format!("{}: {cause}", named(tasks)));
    shown.chain((!others.is_empty()).then(|| format!("{}: other causes", named(&others)))).collect()
}
