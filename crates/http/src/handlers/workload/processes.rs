//! Lists the processes of a job, from its agents and from the store.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use slotkeeper_api::ProblemCode;
use slotkeeper_api::workload::output::{BatchProblems, PROCESSES_PER_PAGE, Process, Processes};
use slotkeeper_api::workload::relay::{Finding, ProcessFilter, Question, Topic};
use slotkeeper_state::{AllocationId, AttemptRecord, JobId, TaskManagerId};
use slotkeeper_store::service::ServiceError;
use slotkeeper_store::service::results::{Content, JobIndex};

use super::output::deleted;
use crate::access::Actor;
use crate::relay::job::{self, JobWork};
use crate::relay::{self, Permit, ask};
use crate::request::extract::{PathParameters, QueryParameters};
use crate::response::counted::counted_json;
use crate::response::error::Refusal;
use crate::routes::routes;
use crate::{App, store};

routes! {
    list_processes: Read, Job;
    get_batch_problems: Read, Job;
}

const PROBLEMS_MAX: usize = 10_000;

/// The launched processes of a job, running or ended, as their agents know them.
#[utoipa::path(get, path = "/v1/jobs/{job_id}/processes", tag = "Jobs", params(
        ("task" = Option<u32>, Query, description = "Leaves out the processes of other tasks"),
        ("after" = Option<u64>, Query, description = "Only processes with a higher fencing token")),
    responses((status = 200, body = Processes)))]
pub(crate) async fn list_processes(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    mut query: QueryParameters,
) -> Result<Response, Refusal> {
    let job_id: JobId = path.get("job_id")?;
    let (task, after) = (query.take::<u32>("task")?, query.take::<u64>("after")?.unwrap_or(0));
    query.finish()?;
    let permit = relay::permit(&app, &actor)?;
    Ok(counted_json(&processes(&app, job_id, task, after, &permit).await?, permit))
}

/// The tasks of a batch whose output or results have a problem, and the number of the others.
#[utoipa::path(get, path = "/v1/jobs/{job_id}/batch/problems", tag = "Batches",
    responses((status = 200, body = BatchProblems)))]
pub(crate) async fn get_batch_problems(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    query: QueryParameters,
) -> Result<Response, Refusal> {
    query.finish()?;
    let job_id: JobId = path.get("job_id")?;
    let permit = relay::permit(&app, &actor)?;
    let names_results = JobWork::of(&app.state(), &job_id)?.names_results();
    let mut problems = BatchProblems::default();
    let Ok(Some(index)) = index_of(&app, &job_id).await? else { return Ok(counted_json(&problems, permit)) };

    // With declared results, the store has all that matters of an attempt.
    let filter = if names_results { ProcessFilter::Unstored } else { ProcessFilter::UnstoredOrRemoved };
    let mut found = Vec::new();
    let mut next = Some(0);
    while let Some(after) = next
        && found.len() <= PROBLEMS_MAX
    {
        let question =
            Question { job_id: job_id.clone(), after, topic: Topic::Processes { task: None, filter } };
        let holders = JobWork::of(&app.state(), &job_id)?.holders(after);
        let page = ask_agents(&app, question, &holders, &|_| true, &permit).await?;
        next = page.items.get(PROCESSES_PER_PAGE - 1).map(|last| last.fencing_token);
        found.extend(page.items.into_iter().map(|process| with_stored(process, &index, names_results)));
    }

    let state = app.state();
    found.retain(|process| is_attempt_of(&state, &job_id, process));
    let failures =
        state.jobs().get(&job_id).and_then(|job| job.batch.as_ref()).map(|batch| &batch.failed_attempts);
    let after_failures = failures.into_iter().flatten().filter_map(|failure| index.newest_of(failure.index));
    let of_store: Vec<Process> =
        index.with_problems(PROBLEMS_MAX + 1).into_iter().chain(after_failures).collect();
    drop(state);

    if found.len() + of_store.len() <= PROBLEMS_MAX {
        problems.items = newest_of_each_task(of_store.into_iter().chain(found), &index);
        let stored_tasks = problems.items.iter().filter_map(|process| index.newest_of(process.task?.index));
        problems.other_tasks = index.task_count().saturating_sub(stored_tasks.count()) as u64;
    }
    Ok(counted_json(&problems, permit))
}

/// By fencing token. Of two processes with the same token, the later one counts.
fn newest_of_each_task(processes: impl Iterator<Item = Process>, index: &JobIndex) -> Vec<Process> {
    let mut newest = BTreeMap::<u32, Process>::new();
    for process in processes {
        let Some(task) = process.task else { continue };
        let known = newest.remove(&task.index).or_else(|| index.newest_of(task.index));
        let later = known.filter(|known| known.fencing_token > process.fencing_token);
        newest.insert(task.index, later.unwrap_or(process));
    }

    let mut all: Vec<Process> = newest.into_values().collect();
    all.sort_by_key(|process| process.fencing_token);
    all
}

/// The succeeded attempts whose results are damaged, or which neither the store nor an agent has. A machine
/// that is merely slow to answer has lost nothing.
pub(crate) async fn lost_results(
    app: &App,
    actor: &Actor,
    job: &JobId,
    task: Option<u32>,
) -> Result<BTreeSet<AllocationId>, Refusal> {
    let mut lost = JobWork::of(&app.state(), job)?.succeeded_with_results(task);
    let mut broken = match store::open(app) {
        Ok(store) if store.is_available() && !lost.is_empty() => store.broken_attempts(job).await?,
        _ => BTreeSet::new(),
    };
    broken.retain(|id| lost.remove(id).is_some());

    let mut next = Some(0);
    while let Some(after) = next
        && !lost.is_empty()
    {
        let page = processes(app, job.clone(), task, after, &relay::permit(app, actor)?).await?;
        let is_kept = |process: &&Process| !process.removed && !process.work_removed && !process.unsynced;
        for kept in page.items.iter().filter(is_kept) {
            lost.remove(&kept.allocation_id);
        }
        lost.retain(|_, agent| !(page.unreachable.contains(agent) && job::is_present(&app.state(), agent)));

        if page.store_unreachable && !lost.is_empty() {
            let problem = "the store does not answer, so it is not known which results are lost";
            return Err(Refusal::new(ProblemCode::StoreUnavailable, problem));
        }
        next = page.next_after;
    }
    Ok(lost.into_keys().chain(broken).collect())
}

/// Whether the agent of an ended attempt may still upload its results.
pub(crate) async fn awaits_upload(
    app: &App,
    actor: &Actor,
    job: &JobId,
    record: &AttemptRecord,
) -> Result<bool, Refusal> {
    let page = processes(app, job.clone(), Some(record.task), 0, &relay::permit(app, actor)?).await?;
    Ok(match page.items.iter().find(|process| process.allocation_id == record.allocation) {
        Some(process) => !process.stored && !process.removed,
        None => page.unreachable.iter().any(|agent| job::is_present(&app.state(), agent)),
    })
}

/// The store does not answer.
struct StoreAway;

/// `None` if the store has nothing of the job. Fails while a new leader still reads the index, so that the
/// caller asks again.
async fn index_of(app: &App, job: &JobId) -> Result<Result<Option<Arc<JobIndex>>, StoreAway>, Refusal> {
    let Ok(store) = store::open(app) else { return Ok(Ok(None)) };
    let has_batch = app.state().jobs().get(job).is_some_and(|found| found.batch.is_some());
    match store.index(job, if has_batch { Content::Results } else { Content::Undeclared }).await {
        Ok(index) => Ok(Ok(index.map(|(_, index)| index))),
        Err(error @ ServiceError::Refused(_)) if store.is_available() => Err(error.into()),
        Err(_) => Ok(Err(StoreAway)),
    }
}

async fn processes(
    app: &App,
    job_id: JobId,
    task: Option<u32>,
    after: u64,
    permit: &Arc<Permit>,
) -> Result<Processes, Refusal> {
    let (may_start, started_up_to, names_results, mut holders, ended, after) = {
        let state = app.state();
        let work = JobWork::of(&state, &job_id)?;
        if work.is_deleted() {
            return Err(deleted(&job_id));
        }
        let (holders, ended) = (work.holders(after), work.ended_outside_batch(after));
        let after = after.max(work.earlier_tokens());
        (work.may_start(task), work.started_up_to(), work.names_results(), holders, ended, after)
    };
    let found = index_of(app, &job_id).await?;
    let index = found.as_ref().ok().and_then(Option::as_deref);

    // An agent whose attempts are all stored is not missed. Finding those takes a look at every attempt.
    let sole_holders = std::sync::OnceLock::new();
    let is_dispensable = |agent: &TaskManagerId| {
        let Some(index) = index else { return false };
        let find = || {
            JobWork::of(&app.state(), &job_id).map(|work| work.sole_holders(task, |id| index.has(id))).ok()
        };
        sole_holders.get_or_init(find).as_ref().is_some_and(|holders| !holders.contains(agent))
    };
    if names_results && index.is_some_and(|index| index.task_count() <= PROCESSES_PER_PAGE) {
        holders.retain(|agent| !is_dispensable(agent));
    }

    let topic = Topic::Processes { task, filter: ProcessFilter::All };
    let question = Question { job_id: job_id.clone(), after, topic };
    let mut page = ask_agents(app, question, &holders, &is_dispensable, permit).await?;
    (page.may_start, page.complete_up_to, page.store_unreachable) =
        (may_start, started_up_to, found.is_err());
    page.unreachable.retain(|agent| !is_dispensable(agent));
    if let Some(index) = index {
        let of_agents = page.items.drain(..).map(|process| with_stored(process, index, names_results));
        let all = index.list(after, task).into_iter().chain(of_agents);
        let all: BTreeMap<u64, Process> = all.map(|process| (process.fencing_token, process)).collect();
        page.items = all.into_values().take(PROCESSES_PER_PAGE).collect();
    }

    page.next_after = page.items.get(PROCESSES_PER_PAGE - 1).map(|last| last.fencing_token);
    let is_absent = |(token, agent): &&(u64, TaskManagerId)| {
        task.is_none()
            && page.next_after.is_none_or(|last| *token <= last)
            && holders.contains(agent)
            && page.unreachable.binary_search(agent).is_err()
            && page.items.binary_search_by_key(token, |process| process.fencing_token).is_err()
    };
    page.without_process = ended.iter().filter(is_absent).count() as u64;

    let state = app.state();
    page.items.retain(|process| is_attempt_of(&state, &job_id, process));
    if page.unreachable.iter().any(|agent| job::is_present(&state, agent)) {
        page.complete_up_to = after;
    }
    Ok(page)
}

/// A work directory can also hold what another cluster has launched. And the processes of a `run` in the job
/// of a batch would pass for later attempts.
fn is_attempt_of(state: &slotkeeper_state::State, job: &JobId, process: &Process) -> bool {
    let has_batch = state.jobs().get(job).is_some_and(|job| job.batch.is_some());
    state.was_ever_allocated(process.allocation_id)
        && (!has_batch || process.task.is_some_and(|task| task.batch))
}

/// Returns the first page of the processes, and the agents that did not answer. It does not wait for an agent
/// that is gone and `is_dispensable`.
async fn ask_agents(
    app: &App,
    mut question: Question,
    agents: &BTreeSet<TaskManagerId>,
    is_dispensable: &(dyn Fn(&TaskManagerId) -> bool + Sync),
    permit: &Arc<Permit>,
) -> Result<Processes, Refusal> {
    question.after = question.after.max(JobWork::of(&app.state(), &question.job_id)?.earlier_tokens());
    let mut answers = FuturesUnordered::new();
    for agent in agents {
        let asked = ask(app.clone(), agent.clone(), question.clone(), Arc::clone(permit));
        let is_given_up = async move {
            relay::until_gone(app, agent).await;
            is_dispensable(agent)
        };
        answers.push(async move {
            tokio::select! {
                biased;
                answer = asked => (agent, Some(answer)),
                true = is_given_up => (agent, None),
            }
        });
    }

    let mut page = Processes::default();
    while let Some((agent, answer)) = answers.next().await {
        match answer {
            Some(Ok(Finding::Processes(mut found))) => {
                found.iter_mut().for_each(|process| process.task_manager_id = agent.clone());
                page.items.append(&mut found);
                page.items.sort_by_key(|process| process.fencing_token);
                page.items.truncate(PROCESSES_PER_PAGE);
            }
            Some(Err(refusal)) if refusal.code() != ProblemCode::AgentUnreachable => return Err(refusal),
            _ => page.unreachable.push(agent.clone()),
        }
    }
    page.unreachable.sort();
    Ok(page)
}

/// The store's record of a process counts if the agent's files are gone, in doubt, or have just been stored.
fn with_stored(of_agent: Process, index: &JobIndex, names_results: bool) -> Process {
    let has_lost_files = of_agent.removed || of_agent.work_removed;
    let is_outdated = has_lost_files || of_agent.store_pending || of_agent.unsynced;
    if !is_outdated {
        return of_agent;
    }
    let Some(mut stored) = index.process(of_agent.allocation_id) else {
        return of_agent;
    };

    // Without `--result`, the store may have had no room for the task's files.
    stored.work_removed = has_lost_files && !names_results;
    stored
}
