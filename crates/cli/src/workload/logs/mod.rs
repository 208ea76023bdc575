//! `slotkeeper logs`, and the output of `run --follow`.
//!
//! `choice` finds the processes, `reading` prints the output of one with the help of `lines`, and `gaps`
//! names the tasks that are missing. `stages` does all that for each stage of a run.

mod attempt;
pub(crate) mod choice;
pub(crate) mod gaps;
mod lines;
mod reading;
mod stages;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use slotkeeper_api::ProblemCode;
use slotkeeper_api::framework::allocations::{Allocation, EndedAllocation};
use slotkeeper_api::workload::jobs::JobState;
use slotkeeper_api::workload::output::{Process, Processes};
use slotkeeper_client::{ClientError, LogQuery, ProcessReader};
use tokio_util::sync::CancellationToken;

use self::choice::Subject;
use self::reading::{Log, Session};
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::workload::runs::{self, Named};

/// The pause between two searches for new processes grows between these.
const SEARCH_PAUSE_MIN: Duration = Duration::from_millis(100);
const SEARCH_PAUSE_MAX: Duration = Duration::from_secs(1);

/// Print the output of a job's launched processes, of all stages of a pipeline, or of one allocation
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Logs {
    /// Id of a job, a pipeline or an allocation
    #[arg(value_name = "JOB|ALLOCATION")]
    pub(crate) subject: String,
    /// Only this task [default: all, with a prefix on each line if there are several]
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub(crate) task: Option<u32>,
    /// Only this attempt of a batch's tasks, counted from 1 [default: the newest]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) attempt: Option<u32>,
    /// Print standard error instead of standard output
    #[arg(long)]
    pub(crate) stderr: bool,
    /// Print standard output and standard error together
    #[arg(long, conflicts_with = "stderr")]
    pub(crate) all_streams: bool,
    /// Print the output of the set-up, which one task on each machine has
    #[arg(long, conflicts_with_all = ["stderr", "all_streams"])]
    pub(crate) setup: bool,
    /// Start with the last N lines of each process
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub(crate) tail: Option<u64>,
    /// Wait for more output and for later attempts, until the work has ended
    #[arg(long, short)]
    pub(crate) follow: bool,
    /// Whether processes may start for as long as the job exists.
    #[arg(skip)]
    pub(crate) is_service: bool,
    /// Leaves out the processes that have ended, unless all have.
    #[arg(skip)]
    pub(crate) skips_ended: bool,
}

impl Logs {
    fn choose<'a>(&self, listed: &'a [Process]) -> Vec<&'a Process> {
        let mut chosen = choice::newest(listed, self.task);
        if self.skips_ended && chosen.iter().any(|process| process.running) {
            chosen.retain(|process| process.running);
        }
        chosen
    }

    /// The chosen streams of one process.
    fn streams(&self, reader: &ProcessReader, task: Option<u32>, label: Option<&str>) -> Vec<Log> {
        let chosen = [false, true].into_iter().filter(|stderr| self.all_streams || *stderr == self.stderr);
        let log = |stderr| Log {
            reader: reader.clone(),
            query: query_of(stderr, self.setup, self.tail),
            label: label.map(str::to_owned),
            to_stderr: false,
            task,
            is_one_of_both: self.all_streams,
        };
        chosen.map(log).collect()
    }

    /// What is missing when it has printed its choice of `listed`.
    async fn gaps(&self, listed: &Processes, context: &Context) -> gaps::Missing {
        // Most tasks have no output of a set-up, and those after a failed one never start.
        if self.task.is_some() || self.setup {
            return gaps::Missing::default();
        }
        let mut gaps = gaps::of_output(&self.subject, listed, context).await;
        let has_tasks = listed.items.iter().any(|process| process.task.is_some());
        if listed.without_process > 0 && !has_tasks && !self.skips_ended {
            gaps.notes.push(format!(
                "no agent has the output of {} of this job's ended allocations: \
                 no process started, or `ended_kept` was reached",
                listed.without_process
            ));
        }
        gaps
    }

    fn of(&self, process: &Process, has_others: bool, context: &Context) -> Vec<Log> {
        let id = process.allocation_id.to_string();
        let label = match process.task {
            _ if self.task.is_some() => None,
            Some(task) => (task.count > 1).then(|| task.index.to_string()),
            None => has_others.then(|| id[id.len() - 8..].to_owned()),
        };
        let reader = context.client.process(&self.subject, process.allocation_id, &process.task_manager_id);
        self.streams(&reader, process.task.map(|task| task.index), label.as_deref())
    }
}

pub(crate) async fn run(verb: &Logs, context: &Context) -> Result<(), Failure> {
    let session = Session::new(context, verb.follow, verb.all_streams);
    let printed = session.run(print_job(verb, &session)).await;
    match runs::resolve(&verb.subject, printed, context).await? {
        Named::Job(()) => Ok(()),
        Named::Run(run) => stages::print(verb, &run, context).await,
    }
}

async fn print_job(verb: &Logs, session: &Session<'_>) -> Result<(), Failure> {
    if let Some(number) = verb.attempt {
        return attempt::print(verb, number, session).await;
    }
    match choice::find(&verb.subject, verb.task, session.context).await? {
        Subject::Allocation(reader) => {
            session.print_all(verb.streams(&reader, None, None)).await;
            Ok(())
        }
        Subject::Job(listed) if verb.follow => follow(verb, listed, session).await.map(drop),
        Subject::Job(listed) => print_once(verb, &listed, session).await,
    }
}

async fn print_once(verb: &Logs, listed: &Processes, session: &Session<'_>) -> Result<(), Failure> {
    let context = session.context;
    let chosen = verb.choose(&listed.items);
    if chosen.is_empty() {
        return Err(choice::nothing(&verb.subject, verb.task, listed));
    }
    if let [only] = chosen[..] {
        choice::check_is_last(&verb.subject, only, listed, context).await?;
    }
    let gaps = verb.gaps(listed, context).await;
    let kept = chosen.iter().filter(|process| !process.removed);
    session.print_all(kept.flat_map(|process| verb.of(process, chosen.len() > 1, context)).collect()).await;
    if let Some(removed) = gaps::removed(&chosen) {
        session.fail(Failure::new(Exit::Refused, format!("{removed} (output_removed)")));
    }
    session.note_gaps(&gaps, listed, verb.task.is_none());
    Ok(())
}

/// Returns the highest fencing token that it has seen.
async fn follow(verb: &Logs, mut listed: Processes, session: &Session<'_>) -> Result<u64, Failure> {
    let (context, mut printing) = (session.context, FuturesUnordered::new());
    let (mut seen, mut count, mut pause) = (BTreeMap::new(), 0, SEARCH_PAUSE_MIN);
    let without_process = listed.without_process;
    let mut unreachable = BTreeSet::new();
    let (mut is_first, mut has_waited) = (true, false);
    listed.may_start |= verb.is_service;
    loop {
        let is_new = |process: &&Process| {
            !seen.contains_key(&process.fencing_token) && (verb.task.is_none() || process.task.is_some())
        };
        let mut new: Vec<_> = listed.items.iter().filter(|process| !is_first && is_new(process)).collect();
        if count == 0 && new.is_empty() {
            new = verb.choose(&listed.items);
        }
        count += new.len();
        // A stored log is complete, so it needs no request that waits.
        let mut stored = Vec::new();
        for process in new {
            // A process without a task has no later attempt.
            listed.may_start &= verb.task.is_none() || process.task.is_some();
            if let Some(task) = process.task.filter(|task| task.attempt > 1) {
                session.talk(&format!("task {}: attempt {}", task.index, task.attempt));
            }
            for mut log in verb.of(process, count > 1 || listed.may_start, context) {
                log.query.tail = verb.tail.filter(|_| is_first);
                if process.stored && !process.running {
                    stored.push(log);
                } else {
                    printing.push(session.print(log).left_future());
                }
            }
            pause = SEARCH_PAUSE_MIN;
        }
        if !stored.is_empty() {
            printing.push(session.print_in_order(stored).right_future());
        }
        // Until one is chosen, `--task` may have to count the processes from the first.
        let after = if count == 0 { 0 } else { listed.complete_up_to };
        seen.extend(listed.items.iter().map(|process| (process.fencing_token, process.clone())));
        unreachable.extend(listed.unreachable.iter().cloned());
        // A silent agent may be restarting, so it is asked once more.
        if !listed.may_start && (listed.unreachable.is_empty() || std::mem::replace(&mut has_waited, true)) {
            break;
        }
        let mut search = std::pin::pin!(search(verb, after, pause, session));
        (is_first, pause) = (false, (pause + pause / 8).min(SEARCH_PAUSE_MAX));
        listed = loop {
            tokio::select! {
                found = &mut search => break found?,
                Some(()) = printing.next() => pause = SEARCH_PAUSE_MIN,
            }
        };
    }
    if count == 0 {
        return Err(choice::nothing(&verb.subject, verb.task, &listed));
    }
    printing.count().await;
    let last_token = seen.last_key_value().map_or(0, |(token, _)| *token);
    let items = seen.into_values().collect();
    let unreachable = unreachable.into_iter().collect();

    let mut all = Processes::default();
    all.items = items;
    all.unreachable = unreachable;
    all.without_process = without_process;
    session.note_gaps(&verb.gaps(&all, context).await, &listed, false);
    Ok(last_token)
}

/// Lists later processes, also across an outage. A deleted job has none.
async fn search(
    verb: &Logs,
    after: u64,
    mut pause: Duration,
    session: &Session<'_>,
) -> Result<Processes, Failure> {
    let context = session.context;
    loop {
        tokio::time::sleep(pause).await;
        match context.client.processes(&verb.subject, verb.task, after).await {
            Err(error @ ClientError::Unavailable { .. }) => session.talk(&format!("{error}; still waiting")),
            Err(error)
                if matches!(error.code(), Some(ProblemCode::OutputRemoved | ProblemCode::UnknownJob)) =>
            {
                return Ok(Processes::default());
            }
            Err(error) => return Err(error.into()),
            Ok(mut listed) => {
                // Only a retry would start a stage that waits for a failed job, so the run has ended.
                if session.is_for_stage() && listed.may_start {
                    let batch = context.client.batch(&verb.subject).await;
                    listed.may_start =
                        !batch.is_ok_and(|batch| batch.blocked_by.is_some() && batch.progress.running == 0);
                }
                listed.may_start |= verb.is_service
                    && context
                        .client
                        .job(&verb.subject)
                        .await
                        .is_ok_and(|job| job.state == JobState::Running);
                return Ok(listed);
            }
        }
        pause = SEARCH_PAUSE_MAX;
    }
}

/// How [`beside`] has ended.
pub(crate) enum Followed {
    /// The ends of the processes, and whether their output was printed whole.
    Ended(Vec<EndedAllocation>, Result<(), Failure>),
    /// The reader has closed the output. The processes may still run.
    ReaderGone,
}

/// Awaits `work`, and with `follow` prints all output of `granted` meanwhile.
pub(crate) async fn beside(
    follow: bool,
    granted: &[Allocation],
    context: &Context,
    work: impl Future<Output = Result<Vec<EndedAllocation>, Failure>>,
) -> Result<Followed, Failure> {
    let not_started: BTreeMap<_, _> =
        granted.iter().map(|slot| (slot.allocation_id, CancellationToken::new())).collect();
    let (session, printing) = (Session::new(context, true, true), FuturesUnordered::new());
    for (index, slot) in granted.iter().enumerate().filter(|_| follow) {
        let has_setup = slot.launch.as_ref().is_some_and(|launch| launch.terms().setup().is_some());
        for (stderr, setup) in
            [(false, false), (true, false)].into_iter().chain(has_setup.then_some((true, true)))
        {
            let print = session.print(Log {
                reader: context.client.process(
                    slot.job_id.as_str(),
                    slot.allocation_id,
                    &slot.task_manager_id,
                ),
                query: query_of(stderr, setup, None),
                label: (granted.len() > 1).then(|| index.to_string()),
                // Standard output then belongs to the document that `run` prints.
                to_stderr: stderr || !context.printer.is_for_people(),
                task: None,
                is_one_of_both: false,
            });
            printing.push(not_started[&slot.allocation_id].run_until_cancelled(print));
        }
    }
    let all = async {
        printing.count().await;
        Ok(())
    };
    // An error without a failure means that the reader has gone.
    let printed = async {
        let printed = session.run(all).await;
        if session.has_lost_its_reader() { Err(None) } else { Ok(printed) }
    };
    let work = async {
        let ended = work.await.map_err(Some)?;
        // An agent would wait for the output of such a slot, and then call it removed.
        let failed =
            ended.iter().filter(|end| end.has_failed() && end.exit.is_none() && end.reason != "setup_failed");
        failed.filter_map(|end| not_started.get(&end.allocation_id)).for_each(CancellationToken::cancel);
        Ok(ended)
    };
    match tokio::try_join!(work, printed) {
        Ok((ended, printed)) => Ok(Followed::Ended(ended, printed)),
        Err(None) => Ok(Followed::ReaderGone),
        Err(Some(failure)) => Err(failure),
    }
}

fn not_written(error: &std::io::Error) -> Failure {
    Failure::new(Exit::Refused, format!("the output cannot be written: {error}"))
}

fn query_of(stderr: bool, setup: bool, tail: Option<u64>) -> LogQuery {
    let mut query = LogQuery::default();
    query.stderr = stderr;
    query.setup = setup;
    query.tail = tail;
    query
}
