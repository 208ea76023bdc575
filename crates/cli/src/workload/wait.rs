//! `slotkeeper wait`: blocks until a job, an allocation or a worker meets a condition.
//!
//! It reads the object, and reads it again after each event about it. The events start before the first read,
//! so no change is missed.

use std::time::{Duration, Instant};

use clap::ValueEnum;
use serde_json::json;
use slotkeeper_api::ProblemCode;
use slotkeeper_api::framework::allocations::{AllocationDetails, AllocationState};
use slotkeeper_api::monitoring::events::Event;
use slotkeeper_api::units::DurationText;
use slotkeeper_api::workload::jobs::JobState;
use slotkeeper_api::workload::services::ReplicasStatus;
use slotkeeper_base::terminal::printable;
use slotkeeper_client::{Client, ClientError, EventFilter};

use super::batch::wait::Subjects;
use super::jobs::selection::{self, Pace, Selection};
use super::runs::{self, Named};
use super::services;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::allocations::end_reason;

/// What to wait for.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Wait {
    /// Wait for jobs or pipelines; status 0 only if all meet the condition
    Job {
        #[command(flatten)]
        jobs: Selection,
        /// Condition to wait for [default: completed for a batch, otherwise satisfied]
        #[arg(long = "for", value_name = "CONDITION")]
        condition: Option<JobCondition>,
    },
    /// Wait for an allocation
    Allocation {
        /// Allocation id
        #[arg(value_name = "ALLOCATION", value_parser = crate::prefix::allocation_text)]
        id: String,
        /// Condition to wait for
        #[arg(long = "for", value_name = "CONDITION", default_value = "active")]
        condition: AllocationCondition,
    },
    /// Wait for a worker
    #[command(visible_alias = "task-manager", alias = "tm")]
    Worker {
        /// Worker id
        #[arg(value_name = "WORKER")]
        id: String,
        /// Condition to wait for
        #[arg(long = "for", value_name = "CONDITION", default_value = "active")]
        condition: TaskManagerCondition,
    },
}

/// One object and its condition.
enum Subject {
    Job {
        id: String,
        condition: Option<JobCondition>,
    },
    /// It may take long to start, so its wait has no default limit, and reports its progress.
    Service {
        id: String,
    },
    Allocation {
        id: String,
        condition: AllocationCondition,
    },
    TaskManager {
        id: String,
        condition: TaskManagerCondition,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum JobCondition {
    /// The job exists and has not finished
    Running,
    /// All slots of its requirements are granted and reachable, launched ones are ready, and no move is left;
    /// fails when an update halts or is rolled back
    Satisfied,
    /// The job holds no slots
    Idle,
    /// The job was deleted, or its lease expired
    Finished,
    /// Its batch has ended; status 0 only if it succeeded. Without `--timeout` the wait has no limit
    Completed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum AllocationCondition {
    /// The worker has started the work
    Active,
    /// The allocation has ended, for any reason
    Ended,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum TaskManagerCondition {
    /// The worker is registered and takes new slots
    Active,
    /// Its drain is complete
    Drained,
    /// Its lease has expired
    Lost,
    /// It is not registered
    Removed,
}

/// The result of one read.
enum Check {
    Met,
    /// No condition was named, and the job has a batch or is a pipeline.
    HasBatch,
    /// It is to become satisfied, and the job is a service.
    IsService,
    /// With the current state, in words.
    NotYet(String),
    /// The condition can no longer be met; with the reason.
    Impossible(String),
}

impl Check {
    fn met_if(is_met: bool, state: impl Into<String>) -> Self {
        if is_met { Self::Met } else { Self::NotYet(state.into()) }
    }
}

/// What is printed for a condition that is met.
#[derive(serde::Serialize)]
#[serde(untagged)]
enum Met {
    Batch(Box<super::batch::wait::Ended>),
    Pipeline(slotkeeper_api::workload::pipelines::Pipeline),
    Other(serde_json::Value),
}

pub(crate) async fn run(wait: &Wait, context: &Context) -> Result<(), Failure> {
    let began = Instant::now();
    let subject = match wait {
        Wait::Job { jobs, condition } => {
            let subjects = if jobs.only().is_some() { Subjects::One } else { Subjects::Several };
            let wait = async |id: &str| {
                let subject = Subject::Job { id: id.to_owned(), condition: *condition };
                until_met(&subject, (began, subjects), context).await
            };
            return selection::for_each(jobs, &jobs.ids(context).await?, Pace::OneByOne, context, wait).await;
        }
        Wait::Allocation { id, condition } => Subject::Allocation {
            id: crate::prefix::allocation(id, None, context).await?.to_string(),
            condition: *condition,
        },
        Wait::Worker { id, condition } => Subject::TaskManager { id: id.clone(), condition: *condition },
    };
    let (met, sentence) = until_met(&subject, (began, Subjects::One), context).await?;
    context.printer.done(&met, &sentence);
    Ok(())
}

pub(super) async fn for_service(id: &str, context: &Context) -> Result<(), Failure> {
    until_met(&Subject::Service { id: id.to_owned() }, (Instant::now(), Subjects::One), context)
        .await
        .map(drop)
}

/// `start` is when the command began, and how many subjects it has.
async fn until_met(
    wait: &Subject,
    start: (Instant, Subjects),
    context: &Context,
) -> Result<(Met, String), Failure> {
    let (subject, id, condition) = wait.words();
    let of_batch = async || {
        let waited = super::batch::wait::run(&id, start, context).await;
        match runs::resolve(&id, waited, context).await? {
            Named::Job((batch, sentence)) => Ok((Met::Batch(Box::new(batch)), sentence)),
            Named::Run(run) => {
                let (run, sentence) = super::batch::pipeline::wait(&run, start, context).await?;
                Ok((Met::Pipeline(run), sentence))
            }
        }
    };
    if matches!(wait, Subject::Job { condition: Some(JobCondition::Completed), .. }) {
        return of_batch().await;
    }
    let mut state = None;
    let is_unlimited = matches!(wait, Subject::Service { .. }) && context.timeout.is_none();
    let limit = if is_unlimited { Duration::MAX } else { context.deadline };
    match tokio::time::timeout(limit, follow(wait, context, &mut state)).await {
        Ok(Ok(Check::HasBatch)) => of_batch().await,
        Ok(Ok(Check::IsService)) => Box::pin(until_met(&Subject::Service { id }, start, context)).await,
        Ok(Ok(Check::Met)) => {
            let met =
                json!({"id": id, "condition": condition, "revision": context.client.observed_revision()});
            Ok((Met::Other(met), format!("{subject} {id} is {condition}")))
        }
        Ok(Ok(Check::Impossible(reason) | Check::NotYet(reason))) => {
            Err(Failure::new(Exit::Refused, format!("{subject} {id} will not become {condition}: {reason}")))
        }
        Ok(Err(failure)) => Err(failure),
        Err(_elapsed) => {
            let limit = DurationText { ms: u64::try_from(context.deadline.as_millis()).unwrap_or(u64::MAX) };
            let failure = match state {
                Some(state) => Failure::new(
                    Exit::Refused,
                    format!("{subject} {id} is not {condition} after {limit}: {state}"),
                ),
                None => Failure::new(Exit::Unavailable, format!("no server answered within {limit}")),
            };
            Err(failure.with_hint("`--timeout 5m` waits longer"))
        }
    }
}

/// Returns once the condition is met or impossible. Keeps the last state that it read in `state`.
async fn follow(wait: &Subject, context: &Context, state: &mut Option<String>) -> Result<Check, Failure> {
    let client = &context.client;
    'restart: loop {
        let mut read_through = client.overview().await?.revision.0;
        let mut events = client.events(wait.filter(read_through));
        loop {
            match wait.check(context).await? {
                Check::NotYet(current) => {
                    if matches!(wait, Subject::Service { .. }) && state.as_ref() != Some(&current) {
                        context.printer.talk(&current);
                    }
                    *state = Some(current);
                }
                decided => return Ok(decided),
            }
            loop {
                match events.next().await {
                    Ok(Some(event)) if !wait.concerns(&event) => {}
                    Ok(Some(event)) if wait.is_met_by(&event) => return Ok(Check::Met),
                    Ok(Some(event)) if event.revision.0 <= read_through => {}
                    Ok(Some(event)) => {
                        // The next read is linearizable, so it reflects at least this revision.
                        read_through = event.revision.0.max(client.observed_revision());
                        break;
                    }
                    Err(error) if error.code() != Some(ProblemCode::RevisionCompacted) => {
                        return Err(error.into());
                    }
                    Ok(None) | Err(_) => continue 'restart,
                }
            }
        }
    }
}

impl Subject {
    /// The kind of object, its id and the condition.
    fn words(&self) -> (&'static str, String, String) {
        match self {
            Self::Job { id, condition } => {
                ("job", id.clone(), name(&condition.unwrap_or(JobCondition::Satisfied)))
            }
            Self::Service { id } => ("job", id.clone(), name(&JobCondition::Satisfied)),
            Self::Allocation { id, condition } => ("allocation", id.clone(), name(condition)),
            Self::TaskManager { id, condition } => ("TaskManager", id.clone(), name(condition)),
        }
    }

    fn filter(&self, revision: u64) -> EventFilter {
        let mut filter = EventFilter::after_revision(revision);
        let kinds: &[&str] = match self {
            Self::Job { id, .. } | Self::Service { id } => {
                filter.jobs.push(id.clone());
                &[]
            }
            Self::Allocation { .. } => &["allocation_active", "allocation_ended"],
            Self::TaskManager { .. } => {
                &["task_manager_registered", "task_manager_changed", "task_manager_removed"]
            }
        };
        filter.kinds.extend(kinds.iter().map(ToString::to_string));
        filter
    }

    fn concerns(&self, event: &Event) -> bool {
        match self {
            Self::Job { .. } | Self::Service { .. } => true,
            Self::Allocation { id, .. } => event.allocation_id.is_some_and(|named| named.to_string() == *id),
            Self::TaskManager { id, .. } => {
                event.task_manager_id.as_ref().is_some_and(|named| named.as_str() == id)
            }
        }
    }

    /// Recognizes a state that may be over before the next read.
    fn is_met_by(&self, event: &Event) -> bool {
        match self {
            Self::Job { condition: Some(JobCondition::Running), .. } => event.kind == "job_put",
            Self::Job { condition: Some(JobCondition::Finished), .. } => event.kind == "job_finished",
            Self::Job { .. } | Self::Service { .. } => false,
            Self::Allocation { condition, .. } => event.kind == format!("allocation_{}", name(condition)),
            Self::TaskManager { condition: TaskManagerCondition::Removed, .. } => {
                event.kind == "task_manager_removed"
            }
            Self::TaskManager { condition, .. } => {
                event.details.get("state") == Some(&json!(name(condition)))
            }
        }
    }

    async fn check(&self, context: &Context) -> Result<Check, Failure> {
        let client = &context.client;
        match self {
            Self::Job { id, condition } => check_job(context, id, *condition).await,
            Self::Service { id } if !client.job(id).await?.is_service => {
                Ok(Check::Impossible("it has finished".to_owned()))
            }
            Self::Service { id } => check_replicas(context, id).await,
            Self::Allocation { id, condition } => Ok(check_allocation(client, id, *condition).await?),
            Self::TaskManager { id, condition } => Ok(check_task_manager(client, id, *condition).await?),
        }
    }
}

fn name(condition: &impl ValueEnum) -> String {
    condition.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

async fn check_job(context: &Context, id: &str, named: Option<JobCondition>) -> Result<Check, Failure> {
    let condition = named.unwrap_or(JobCondition::Satisfied);
    let may_appear = matches!(condition, JobCondition::Running | JobCondition::Satisfied);
    let job = match context.client.job(id).await {
        Err(error) if may_appear && error.code() == Some(ProblemCode::UnknownJob) => {
            return match (runs::find(id, context).await?, named) {
                (None, _) => Ok(Check::NotYet("it does not exist".to_owned())),
                (Some(_), None) => Ok(Check::HasBatch),
                (Some(_), Some(JobCondition::Running)) => Ok(Check::Met),
                // The error then names the stages.
                (Some(_), Some(_)) => Err(error.into()),
            };
        }
        answer => answer?,
    };
    let is_finished = job.state == JobState::Finished;
    Ok(match condition {
        _ if named.is_none() && job.batch.is_some() => Check::HasBatch,
        JobCondition::Running => Check::met_if(!is_finished, "it has finished"),
        JobCondition::Finished if !is_finished && job.batch.is_some() && !job.is_active() => Check::NotYet(
            "its batch has ended, and the job stays until it is deleted; see `--for completed`".to_owned(),
        ),
        JobCondition::Finished => Check::met_if(is_finished, "it is running"),
        JobCondition::Completed => unreachable!("a batch has its own wait"),
        JobCondition::Idle => {
            Check::met_if(job.slots_allocated == 0, format!("slots held: {}", job.slots_allocated))
        }
        JobCondition::Satisfied if is_finished => Check::Impossible("it has finished".to_owned()),
        JobCondition::Satisfied if job.requirements_version.0 == 0 => {
            Check::NotYet("it has declared no requirements".to_owned())
        }
        JobCondition::Satisfied if job.is_service => Check::IsService,
        JobCondition::Satisfied => {
            let granted =
                Check::met_if(job.slots_pending == 0, format!("slots missing: {}", job.slots_pending));
            match if job.batch.is_none() { check_replicas(context, id).await? } else { Check::Met } {
                Check::NotYet(_) if job.slots_pending > 0 => granted,
                Check::Met => granted,
                unmet => unmet,
            }
        }
    })
}

async fn check_replicas(context: &Context, id: &str) -> Result<Check, Failure> {
    let replicas = context.client.replicas(id).await?;
    if let Some(failure) = services::failure(&replicas) {
        return Ok(Check::Impossible(failure));
    }

    let mut state = services::progress(&replicas);
    if let Some(problem) = replicas.items.iter().find_map(|replica| replica.problem.as_ref()) {
        state += &format!("; a check fails: {}", printable(problem));
    } else if replicas.version.is_some() && replicas.status != ReplicasStatus::Serving {
        let lines = context.client.requirements(id).await?.requirements;
        state.extend(lines.iter().find_map(|line| Some(format!("; {}", printable(line.detail.as_ref()?)))));
    }
    Ok(Check::met_if(replicas.status == ReplicasStatus::Serving, state))
}

async fn check_allocation(
    client: &Client,
    id: &str,
    condition: AllocationCondition,
) -> Result<Check, ClientError> {
    Ok(match (client.allocation(id).await?, condition) {
        (AllocationDetails::Ended(_), AllocationCondition::Ended) => Check::Met,
        (AllocationDetails::Ended(ended), AllocationCondition::Active) => {
            let detail =
                ended.reason_detail.as_ref().map(|detail| format!(": {detail:?}")).unwrap_or_default();
            Check::Impossible(format!("it has ended ({}{detail})", end_reason(&ended)))
        }
        (AllocationDetails::Living(living), AllocationCondition::Active) => {
            Check::met_if(living.state == AllocationState::Active, "its TaskManager has not confirmed it")
        }
        (AllocationDetails::Living(_), AllocationCondition::Ended) => {
            Check::NotYet("it is still held".to_owned())
        }
    })
}

async fn check_task_manager(
    client: &Client,
    id: &str,
    condition: TaskManagerCondition,
) -> Result<Check, ClientError> {
    match (client.task_manager(id).await, condition) {
        (Ok(task_manager), _) => {
            let state = task_manager.state.as_str();
            Ok(Check::met_if(state == name(&condition), format!("it is {state}")))
        }
        (Err(error), TaskManagerCondition::Active | TaskManagerCondition::Removed)
            if error.code() == Some(ProblemCode::UnknownTaskManager) =>
        {
            Ok(Check::met_if(condition == TaskManagerCondition::Removed, "it is not registered"))
        }
        (Err(error), _) => Err(error),
    }
}
