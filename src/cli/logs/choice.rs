//! Finds the processes that the arguments of `logs` and `cp` mean.

use std::collections::BTreeMap;

use crate::api::ProblemCode;
use crate::api::allocations::AllocationDetails;
use crate::api::ids::TaskManagerId;
use crate::api::output::{Process, Processes};
use crate::cli::context::Context;
use crate::cli::exit::Exit;
use crate::cli::failure::Failure;
use crate::cli::prefix;
use crate::client::{ClientError, ProcessReader};

pub(in crate::cli) enum Subject {
    Job(Processes),
    Allocation(ProcessReader),
}

/// A job goes first, because its id can look like an allocation's.
pub(in crate::cli) async fn find(
    given: &str,
    task: Option<u32>,
    context: &Context,
) -> Result<Subject, Failure> {
    let no_job = match context.client.processes(given, task, 0).await {
        Err(error) if error.code() == Some(ProblemCode::UnknownJob) => Failure::from(error)
            .with_hint("a job that was deleted has no output; `slotkeeper jobs list` shows the jobs"),
        listed => return Ok(Subject::Job(listed?)),
    };
    let Some(text) = prefix::allocation_text(given).ok().filter(|_| task.is_none()) else {
        return Err(no_job);
    };
    let id = prefix::allocation(&text, None, context).await?;
    let (job, id, agent) = match context.client.allocation(&id.to_string()).await? {
        AllocationDetails::Living(held) => (held.job_id, held.allocation_id, held.task_manager_id),
        AllocationDetails::Ended(ended) => (ended.job_id, ended.allocation_id, ended.task_manager_id),
    };
    Ok(Subject::Allocation(context.client.process(job.as_str(), id, &agent)))
}

/// The newest attempt of each task by index, and then the processes without a task, oldest first.
pub(in crate::cli) fn newest(listed: &[Process], task: Option<u32>) -> Vec<&Process> {
    let mut tasks: BTreeMap<_, _> =
        listed.iter().filter_map(|process| Some((process.task?.index, process))).collect();
    let mut others = listed.iter().filter(|process| process.task.is_none());
    if let Some(index) = task {
        return tasks.remove(&index).or_else(|| others.nth(index as usize)).into_iter().collect();
    }
    // An earlier `run` in the same job may have had more processes.
    let count = listed.iter().rev().find_map(|process| process.task).map_or(0, |last| last.count);
    tasks.range(..count).map(|(_, process)| *process).chain(others).collect()
}

pub(in crate::cli) fn unreachable(agents: &[TaskManagerId]) -> Option<Failure> {
    let more = if agents.len() > 1 { format!(" and {} more", agents.len() - 1) } else { String::new() };
    let message = format!(
        "work of this job ran on TaskManager `{}`{more}, whose agent is unreachable",
        agents.first()?
    );
    Some(
        Failure::new(Exit::Unavailable, message)
            .with_hint("logs and files stay on that machine; its agent must run, at 0.3.0 or later"),
    )
}

/// Why no process was found.
pub(in crate::cli) fn nothing(job: &str, task: Option<u32>, listed: &Processes) -> Failure {
    let what = task.map_or_else(|| format!("job `{job}`"), |index| format!("task {index} of job `{job}`"));
    unreachable(&listed.unreachable).unwrap_or_else(|| {
        Failure::new(Exit::Refused, format!("no agent has a process of {what}")).with_hint(if listed.may_start {
            "it may not have started yet; `slotkeeper logs --follow` waits for it"
        } else {
            "none has started, or its files were removed beyond the agent's `ended_kept` or `ended_kept_size`"
        })
    })
}

/// An unreachable agent is an outage, not a refusal.
pub(in crate::cli) fn failure(error: ClientError) -> Failure {
    let is_outage = error.code() == Some(ProblemCode::AgentUnreachable);
    let failure = Failure::from(error);
    Failure { exit: if is_outage { Exit::Unavailable } else { failure.exit }, ..failure }
}
