//! Says which tasks of a job have no output or results within reach, and why.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use slotkeeper_api::workload::batches::{Batch, BatchStatus, BatchTask};
use slotkeeper_api::workload::output::{PROCESSES_PER_PAGE, Process, Processes};
use slotkeeper_api::workload::relay::ANSWER_TIMEOUT;
use slotkeeper_base::terminal::printable;
use slotkeeper_client::ClientError;

use super::choice;
use crate::context::Context;

/// A sentence has so many ranges of tasks, and counts the tasks beyond them.
const RANGES_MAX: usize = 50;
/// Long enough for the leader to give up on a silent agent, and to name it.
const LOOK_TIMEOUT: Duration = ANSWER_TIMEOUT.saturating_add(Duration::from_secs(3));
/// An agent removes results a moment after the cluster has ended their task.
const SETTLE_PAUSE: Duration = Duration::from_millis(100);
const SETTLE_TRIES: usize = 5;
/// With `--result`, the agents say only after the upload whether a file is missing.
const UPLOAD_TRIES: usize = 25;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Gap {
    Removed,
    WorkRemoved,
    OutputLost,
    Absent,
    AbsentOrNotStarted,
    Cancelled,
    OnlyEarlier,
    NotYet,
    NotStored,
}

impl Gap {
    fn sentence(self, tasks: &str) -> String {
        const LIMITS: &str = "the disk budget `ended_kept_size` or `min_free_disk`";
        const AWAY: &str = "the machine is gone, is unreachable or has lost the files";
        match self {
            Self::Removed => format!("the output and the results of {tasks} were removed for {LIMITS}"),
            Self::WorkRemoved => format!("the results of {tasks} are gone, usually for {LIMITS}"),
            Self::OutputLost => format!("some output of {tasks} is lost, because it could not be written"),
            Self::Absent => format!("no agent has the output or the results of {tasks}: {AWAY}"),
            Self::AbsentOrNotStarted => {
                format!("no agent has the output of {tasks}: no process started, or {AWAY}")
            }
            Self::Cancelled => format!("there is no output of the cancelled {tasks}"),
            Self::OnlyEarlier => format!("only an earlier attempt of {tasks} is within reach: {AWAY}"),
            Self::NotYet => format!("there is no output of {tasks} yet"),
            Self::NotStored => {
                format!("the results of {tasks} are not in the store yet, and wait on their machines")
            }
        }
    }
}

/// The tasks of each gap, in ascending order.
#[derive(Default)]
struct Gaps(BTreeMap<Gap, Vec<u32>>);

impl Gaps {
    fn add(&mut self, gap: Gap, task: u32) {
        self.0.entry(gap).or_default().push(task);
    }

    fn sentences(&self, listed: &Processes) -> Vec<String> {
        let mut all: Vec<_> = self.0.iter().map(|(gap, tasks)| gap.sentence(&named(tasks))).collect();
        let is_away = |gap: &Gap| matches!(gap, Gap::Absent | Gap::AbsentOrNotStarted | Gap::OnlyEarlier);
        if listed.store_unreachable && self.0.keys().any(|gap| *gap != Gap::NotYet && *gap != Gap::NotStored)
        {
            all.push(choice::STORE_UNREACHABLE.to_owned());
        }
        if self.0.keys().any(is_away) {
            all.extend(choice::unreachable(&listed.unreachable).map(|outage| outage.message));
        }
        all
    }
}

/// `task 3`, or `tasks 0-2, 7`.
pub(crate) fn named(tasks: &[u32]) -> String {
    let ranges: Vec<&[u32]> = tasks.chunk_by(|left, right| left + 1 == *right).collect();
    let shown = ranges.iter().take(RANGES_MAX).map(|range| match range {
        [first, .., last] => format!("{first}-{last}"),
        _ => range[0].to_string(),
    });
    let left_out: usize = ranges.iter().skip(RANGES_MAX).map(|range| range.len()).sum();
    let more = if left_out > 0 { format!(" and {left_out} more") } else { String::new() };
    let noun = if tasks.len() == 1 { "task" } else { "tasks" };
    format!("{noun} {}{more}", shown.collect::<Vec<_>>().join(", "))
}

fn by_task(listed: &Processes) -> BTreeMap<u32, &Process> {
    let newest = choice::newest(&listed.items, None).into_iter();
    newest.filter_map(|process| Some((process.task?.index, process))).collect()
}

/// One sentence for all of `chosen` that the agents have removed.
pub(super) fn removed(chosen: &[&Process]) -> Option<String> {
    let removed = chosen.iter().filter(|process| process.removed);
    let tasks: Vec<u32> = removed.filter_map(|process| Some(process.task?.index)).collect();
    (!tasks.is_empty()).then(|| Gap::Removed.sentence(&named(&tasks)))
}

/// Sentences on the output that `logs` does not print.
#[derive(Default)]
pub(super) struct Missing {
    /// Output that a task has written, or may have.
    pub(super) gaps: Vec<String>,
    /// Tasks that have not run, and the earlier processes of a service.
    pub(super) notes: Vec<String>,
}

/// What `logs` leaves out when it prints the newest process of each task in `listed`.
pub(super) async fn of_output(job: &str, listed: &Processes, context: &Context) -> Missing {
    let mut missing = Missing::default();
    let Some(last) = listed.items.iter().rfind(|process| process.task.is_some()) else { return missing };
    if last.task.is_some_and(|task| !task.batch) {
        missing.gaps.extend(of_run(last, listed));
        return missing;
    }

    let found = async { out_of_reach(&context.client.batch(job).await?, listed, 0, context).await };
    match found.await {
        Ok(mut gaps) => {
            let not_run = gaps.0.extract_if(.., |gap, _| matches!(gap, Gap::NotYet | Gap::Cancelled));
            missing.notes = not_run.map(|(gap, tasks)| gap.sentence(&named(&tasks))).collect();
            missing.gaps = gaps.sentences(listed);
        }
        Err(error) => missing.gaps.push(format!("it is not known whether tasks are missing: {error}")),
    }
    missing
}

/// The slots of one `run` have consecutive fencing tokens, so a lower token belongs to an earlier `run`.
fn of_run(last: &Process, listed: &Processes) -> Option<String> {
    let count = last.task?.count;
    let newest = by_task(listed);
    let is_of_run = |process: &&Process| last.fencing_token - process.fencing_token < u64::from(count);
    let absent: Vec<u32> = (0..count).filter(|index| !newest.get(index).is_some_and(is_of_run)).collect();
    let cause = "no process has started, the machine is out of reach, or `ended_kept` was reached";
    (!absent.is_empty())
        .then(|| format!("no agent has the output of {} of the last `run`: {cause}", named(&absent)))
}

/// Sentences on the tasks that have ended.
#[derive(Default, serde::Serialize)]
pub(crate) struct ResultReport {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) missing_results: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

impl ResultReport {
    pub(crate) fn lines(&self) -> impl Iterator<Item = String> {
        self.missing_results.iter().chain(&self.warnings).map(|sentence| format!("warning: {sentence}"))
    }
}

/// What is gone of the output and the results of the tasks that have ended, for `wait` and `jobs get`.
pub(crate) async fn of_results(batch: &Batch, context: &Context) -> ResultReport {
    if batch.progress.succeeded + batch.progress.failed == 0 {
        return ResultReport::default();
    }
    let cause = match tokio::time::timeout(LOOK_TIMEOUT, look_at_results(batch, context)).await {
        Ok(Ok(report)) => return report,
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("the agents did not answer within {LOOK_TIMEOUT:?}"),
    };
    let missing_results = vec![format!("it is not known whether results are gone: {cause}")];
    ResultReport { missing_results, warnings: Vec::new() }
}

/// The processes that a report needs, and the number of further tasks that have no problem. Of a large batch
/// it fetches all processes only if a task is out of reach.
async fn list_for_report(batch: &Batch, context: &Context) -> Result<(Processes, u64), ClientError> {
    let job = batch.job_id.as_str();
    let is_large = batch.progress.tasks as usize > PROCESSES_PER_PAGE && !batch.gang;
    if is_large {
        let problems = context.client.batch_problems(job).await?;
        let mut listed = Processes::default();
        listed.items = problems.items;
        if is_whole(batch, &listed, problems.other_tasks) {
            return Ok((listed, problems.other_tasks));
        }
    }
    Ok((context.client.processes(job, None, 0).await?, 0))
}

async fn look_at_results(batch: &Batch, context: &Context) -> Result<ResultReport, ClientError> {
    let began = std::time::Instant::now();
    let (mut listed, mut other_tasks) = list_for_report(batch, context).await?;
    let has_results = !batch.results.is_empty();
    for _ in 0..if has_results { UPLOAD_TRIES } else { SETTLE_TRIES } {
        let is_unsettled = |process: &Process| process.running || (has_results && process.store_pending);
        let is_settling = batch.ended_at.is_some() && listed.items.iter().any(is_unsettled);
        if !is_settling || !listed.unreachable.is_empty() || began.elapsed() >= LOOK_TIMEOUT / 2 {
            break;
        }
        tokio::time::sleep(SETTLE_PAUSE).await;
        (listed, other_tasks) = list_for_report(batch, context).await?;
    }
    let mut gaps = out_of_reach(batch, &listed, other_tasks, context).await?;
    gaps.0.remove(&Gap::NotYet);

    // A batch keeps only its latest failures.
    let mut unsuccessful = BTreeSet::new();
    if listed.items.iter().any(|process| process.result_problem.is_some()) {
        for status in [BatchStatus::Failed, BatchStatus::Cancelled] {
            let tasks = context.client.all_batch_tasks(batch.job_id.as_str(), Some(status)).await?;
            unsuccessful.extend(tasks.iter().map(|task| task.index));
        }
    }

    let mut problems = BTreeMap::<&str, Vec<u32>>::new();
    let mut warnings = BTreeMap::<&str, Vec<u32>>::new();
    for (task, process) in by_task(&listed) {
        for warning in &process.warnings {
            warnings.entry(warning).or_default().push(task);
        }
        // A task that has failed is expected to lack its results.
        let has_failed = unsuccessful.contains(&task) || last_failure(batch, task) >= attempt(process);
        if let Some(problem) = process.result_problem.as_deref().filter(|_| !has_failed) {
            problems.entry(problem).or_default().push(task);
        }
        let found = [
            (process.removed, Gap::Removed),
            (process.work_removed, Gap::WorkRemoved),
            (process.output_lost, Gap::OutputLost),
            (has_results && process.store_pending && batch.ended_at.is_some(), Gap::NotStored),
        ];
        found.into_iter().filter(|(holds, _)| *holds).for_each(|(_, gap)| gaps.add(gap, task));
    }
    let problems = problems.iter().take(RANGES_MAX);
    let problems = problems
        .map(|(problem, tasks)| format!("a result of {} is missing: {}", named(tasks), printable(problem)));
    let warnings = warnings
        .iter()
        .take(RANGES_MAX)
        .map(|(text, tasks)| format!("{}: {}", named(tasks), printable(text)));
    Ok(ResultReport {
        missing_results: gaps.sentences(&listed).into_iter().chain(problems).collect(),
        warnings: warnings.collect(),
    })
}

/// Whether the newest attempt of each task is within reach. `other_tasks` are known to be.
fn is_whole(batch: &Batch, listed: &Processes, other_tasks: u64) -> bool {
    let newest = by_task(listed);
    newest.len() as u64 + other_tasks == u64::from(batch.progress.tasks)
        && listed.unreachable.is_empty()
        && newest.iter().all(|(index, process)| last_failure(batch, *index) < attempt(process))
}

/// The tasks whose newest attempt no agent has listed.
async fn out_of_reach(
    batch: &Batch,
    listed: &Processes,
    other_tasks: u64,
    context: &Context,
) -> Result<Gaps, ClientError> {
    let mut gaps = Gaps::default();
    if is_whole(batch, listed, other_tasks) {
        return Ok(gaps);
    }

    let job = batch.job_id.as_str();
    let newest = by_task(listed);
    let tasks = context.client.all_batch_tasks(job, None).await?;
    // A task can start and end between the two lists.
    let mut later = Processes::default();
    if listed.may_start && listed.unreachable.is_empty() {
        later = context.client.processes(job, None, listed.complete_up_to).await?;
    }
    let later = by_task(&later);
    for task in &tasks {
        let shown = newest.get(&task.index).and_then(|process| attempt(process));
        let has_started_since = later.get(&task.index).and_then(|process| attempt(process)) > shown;
        if let Some(gap) = gap_of(task, shown, last_failure(batch, task.index)) {
            gaps.add(if has_started_since { Gap::NotYet } else { gap }, task.index);
        }
    }
    Ok(gaps)
}

fn attempt(process: &Process) -> Option<u32> {
    process.task.map(|task| task.attempt)
}

fn last_failure(batch: &Batch, index: u32) -> Option<u32> {
    let own = batch.failures.iter().filter(|failed| batch.gang || failed.task == index);
    own.map(|failed| failed.attempt).max()
}

/// `shown` is the task's newest attempt that an agent has.
fn gap_of(task: &BatchTask, shown: Option<u32>, last_failure: Option<u32>) -> Option<Gap> {
    match (task.status, shown) {
        (BatchStatus::Succeeded, None) => Some(Gap::Absent),
        (BatchStatus::Waiting | BatchStatus::Running, None) if last_failure.is_none() => Some(Gap::NotYet),
        (BatchStatus::Cancelled, None) if task.attempt.or(last_failure).is_none() => Some(Gap::Cancelled),
        (_, None) => Some(Gap::AbsentOrNotStarted),
        (BatchStatus::Succeeded, _) if last_failure >= shown => Some(Gap::OnlyEarlier),
        (status, _) if status.is_final() && task.attempt > shown => Some(Gap::OnlyEarlier),
        _ => (last_failure > shown).then_some(Gap::OnlyEarlier),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_are_named_in_ranges_and_those_beyond_are_counted() {
        assert_eq!([named(&[3]), named(&[0, 1, 2, 7])], ["task 3", "tasks 0-2, 7"]);
        let even: Vec<u32> = (0..60).map(|half| 2 * half).collect();
        assert!(named(&even).ends_with(", 98 and 10 more"));
    }
}
