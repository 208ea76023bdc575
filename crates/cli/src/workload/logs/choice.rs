//! Finds the processes that the arguments of `logs` and `cp` mean.

use std::collections::BTreeMap;

use slotkeeper_api::ProblemCode;
use slotkeeper_api::framework::allocations::AllocationDetails;
use slotkeeper_api::ids::TaskManagerId;
use slotkeeper_api::workload::output::{Process, Processes};
use slotkeeper_client::{ClientError, ProcessReader};

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::{Failure, FailureKind};
use crate::prefix;
use crate::workload::runs;

/// A message names so many unreachable agents, and counts the others.
const AGENTS_NAMED_MAX: usize = 20;
pub(crate) const STORE_UNREACHABLE: &str =
    "the store may have more, but does not answer now; see `slotkeeper status`";

pub(crate) enum Subject {
    Job(Processes),
    Allocation(ProcessReader),
}

/// A job or a run goes first, because its id can look like an allocation's. A run gives `unknown_job`.
pub(crate) async fn find(given: &str, task: Option<u32>, context: &Context) -> Result<Subject, Failure> {
    let no_job = match context.client.processes(given, task, 0).await {
        Err(error) if error.code() == Some(ProblemCode::UnknownJob) => Failure::from(error)
            .with_hint("a job that was deleted has no output; `slotkeeper jobs list` shows the jobs"),
        listed => {
            let listed = listed?;
            let is_of_no_batch = listed.items.iter().all(|process| process.task.is_none());
            let replica = match task {
                Some(place) if is_of_no_batch => replica(given, place, context).await,
                _ => None,
            };
            return Ok(replica.map_or(Subject::Job(listed), Subject::Allocation));
        }
    };
    let Some(text) = prefix::allocation_text(given).ok().filter(|_| task.is_none()) else {
        return Err(no_job);
    };
    if runs::find(given, context).await?.is_some() {
        return Err(no_job);
    }

    let id = prefix::allocation(&text, None, context).await?;
    let (job, id, agent) = match context.client.allocation(&id.to_string()).await? {
        AllocationDetails::Living(held) => (held.job_id, held.allocation_id, held.task_manager_id),
        AllocationDetails::Ended(ended) => (ended.job_id, ended.allocation_id, ended.task_manager_id),
    };
    Ok(Subject::Allocation(context.client.process(job.as_str(), id, &agent)))
}

/// The process of a withdrawn replica runs on for some seconds, so the cluster's list decides.
async fn replica(job: &str, place: u32, context: &Context) -> Option<ProcessReader> {
    let replicas = context.client.replicas(job).await.ok().filter(|replicas| replicas.version.is_some())?;
    let replica = replicas.items.get(place as usize)?;
    Some(context.client.process(job, replica.allocation_id?, replica.task_manager_id.as_ref()?))
}

/// The newest attempt of each task by index, and then the processes without a task, oldest first.
///
/// Without tasks, `task` counts the running processes, as in `exec`. It counts the others only if none runs.
pub(crate) fn newest(listed: &[Process], task: Option<u32>) -> Vec<&Process> {
    let mut tasks: BTreeMap<_, _> =
        listed.iter().filter_map(|process| Some((process.task?.index, process))).collect();
    let others = listed.iter().filter(|process| process.task.is_none());
    if let Some(index) = task {
        let has_running = others.clone().any(|process| process.running);
        let mut counted = others.filter(|process| process.running || !has_running);
        return tasks.remove(&index).or_else(|| counted.nth(index as usize)).into_iter().collect();
    }
    // An earlier `run` in the same job may have had more processes.
    let last = listed.iter().rev().find_map(|process| process.task);
    let count = last.map_or(0, |last| if last.batch { u32::MAX } else { last.count });
    tasks.range(..count).map(|(_, process)| *process).chain(others).collect()
}

/// Refuses an attempt that did not succeed although its task did. The later attempt is then out of reach.
pub(crate) async fn check_is_last(
    job: &str,
    process: &Process,
    listed: &Processes,
    context: &Context,
) -> Result<(), Failure> {
    let Some(task) = process.task.filter(|task| task.batch && !process.running) else { return Ok(()) };
    let (client, id) = (&context.client, process.allocation_id);
    let batch = client.batch(job).await?;
    // Each source keeps only recent ends.
    let has_failed = batch
        .failures
        .iter()
        .any(|failed| failed.attempt >= task.attempt && (batch.gang || failed.task == task.index))
        || matches!(client.allocation(&id.to_string()).await, Ok(AllocationDetails::Ended(end)) if end.exit.as_ref().is_none_or(|exit| exit.code != Some(0)));
    if !has_failed || !client.has_task_succeeded(job, task.index).await? {
        return Ok(());
    }
    let message =
        format!("no agent has the successful attempt of task {}, only attempt {}", task.index, task.attempt);
    let mut failure = Failure::new(Exit::Unavailable, message);
    failure.causes.extend(unreachable(&listed.unreachable).map(|outage| outage.message));
    Err(failure
        .with_hint(format!("to read the earlier attempt, give its allocation in place of the job: {id}")))
}

pub(crate) fn unreachable(agents: &[TaskManagerId]) -> Option<Failure> {
    let names: Vec<_> = agents.iter().take(AGENTS_NAMED_MAX).map(|agent| format!("`{agent}`")).collect();
    let left_out = agents.len() - names.len();
    let more = if left_out > 0 { format!(" and {left_out} more") } else { String::new() };
    let message = match names.as_slice() {
        [] => return None,
        [only] => format!("work of this job ran on TaskManager {only}, whose agent is unreachable"),
        _ => format!(
            "work of this job ran on TaskManagers {}{more}, whose agents are unreachable",
            names.join(", ")
        ),
    };
    Some(
        Failure::new(Exit::Unavailable, message)
            .with_hint("what the store does not have is only on that machine; its agent must run. A stopped worker of a pool has lost it"),
    )
}

/// Why no process was found.
pub(crate) fn nothing(job: &str, task: Option<u32>, listed: &Processes) -> Failure {
    let what = task.map_or_else(|| format!("job `{job}`"), |index| format!("task {index} of job `{job}`"));
    let store = || listed.store_unreachable.then(|| Failure::new(Exit::Unavailable, STORE_UNREACHABLE));
    let failure = store().or_else(|| unreachable(&listed.unreachable)).unwrap_or_else(|| {
        Failure::new(Exit::Refused, format!("no agent has a process of {what}")).with_hint(
            if listed.may_start {
                "it may not have started yet; `slotkeeper logs --follow` waits for it"
            } else {
                "there is no such task, none has started (`slotkeeper jobs get` says why), or the agent has lost or \
                 removed its files (`ended_kept`, `ended_kept_size`, `min_free_disk`)"
            },
        )
    });
    failure.with_kind(FailureKind::NoProcess)
}

/// These refusals share their codes with others.
const NOT_STORED: [&str; 2] = ["is not among the task's stored files", "has no declared result there"];

/// An unreachable agent is an outage, not a refusal.
pub(crate) fn failure(error: ClientError) -> Failure {
    let is_outage = error.code() == Some(ProblemCode::AgentUnreachable);
    let mut failure = Failure::from(error);
    if NOT_STORED.iter().any(|words| failure.message.contains(words)) {
        failure.kind = FailureKind::NotStored;
    }
    Failure { exit: if is_outage { Exit::Unavailable } else { failure.exit }, ..failure }
}
