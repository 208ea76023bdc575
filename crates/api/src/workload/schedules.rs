//! JSON types for schedules.

mod changes;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use slotkeeper_state::schedules::{self as domain, Recurrence};
use slotkeeper_state::{JobId, JobSubmission, Name, QueueName, State};
use utoipa::ToSchema;

pub use self::changes::changes;
use super::batch_usage::TaskSize;
use super::launch::Launch;
use super::notifications::event_names;
use super::pipelines::{AwaitedStage, Pipeline, PipelineStage};
use super::secrets::{EnvFile, env_files};
use super::submission::Submission;
use crate::access::hidden;
use crate::render;
use crate::units::{DurationText, Timestamp};

/// A job that the cluster submits again and again.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"every": "0 2 * * *", "zone": "Europe/Berlin", "job": {"batch": {"launch": {"launcher": "sleep", "args": ["1"]}}}}))]
pub struct ScheduleRequest {
    /// The five fields of crontab, a name such as `@daily`, or a period of at least `5s`.
    #[schema(max_length = 1_000)]
    pub every: String,
    /// The IANA time zone of crontab's fields and of the runs' dates; missing is UTC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 64)]
    pub zone: Option<String>,
    /// What each run submits. It has a `batch`, whose `begin` is the earliest date of the first run. It has
    /// no `job_id`, `allocation`, hold or dependency.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<Submission>,
    /// In place of `job`: the stages of a pipeline, as for `POST /v1/pipelines`. They wait only for each
    /// other.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(max_items = 100)]
    pub stages: Vec<Submission>,
}

/// Changes a schedule for its future runs. A missing member stays as it is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(example = json!({"every": "0 3 * * *"}))]
pub struct SchedulePatch {
    /// As in `ScheduleRequest`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 1_000)]
    pub every: Option<String>,
    /// As in `ScheduleRequest`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 64)]
    pub zone: Option<String>,
    /// The user who gets the schedule, with its secrets and private variables. It needs an operator.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "crate::access::users::optional_name"
    )]
    #[schema(value_type = Option<String>)]
    pub owner: Option<Name>,
    /// A folder in the schedule's queue. It goes to the stages that have one, or to all if none has.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dir_id: Option<String>,
    /// Secrets that the caller has stored in the schedule's queue. Each goes to the stages that have a
    /// variable with its name, or to all if none has. It is refused if that variable differs between stages.
    #[serde(skip_serializing_if = "BTreeMap::is_empty", deserialize_with = "crate::unique_map")]
    pub env_files: BTreeMap<String, EnvFile>,
    /// The text of the scripts that the command names, by their paths. The server only searches it for the
    /// variables of the table, and does not store it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub scripts: BTreeMap<String, String>,
}

/// A schedule.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Schedule {
    /// Its name, with which the ids of its runs begin.
    #[schema(value_type = String)]
    pub name: JobId,
    /// Crontab's fields, or a period.
    pub every: String,
    /// The time zone of crontab's fields and of the runs' dates.
    pub zone: Option<String>,
    /// The queue of its runs.
    #[schema(value_type = String)]
    pub queue: QueueName,
    /// The owner of it and its runs.
    pub owner: Option<String>,
    /// Why it is paused; null if it is not.
    pub paused: Option<String>,
    /// The date of its next run; null while it is paused.
    #[schema(value_type = Option<String>, format = DateTime)]
    pub next_run_at: Option<Timestamp>,
    /// Why a run could not start now, even on an empty fleet. In a list it can be 30 s old. A stale read
    /// leaves it out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cannot_start: Option<String>,
    /// The process of each task. For a pipeline, this member and the next seven describe the first stage.
    pub launch: Option<Launch>,
    /// The cores, memory and time limit that each task requests.
    pub requested: Option<TaskSize>,
    /// The number of tasks of each run.
    pub tasks: u32,
    /// How often a failed task is run again.
    pub retries: u32,
    /// The events that each run reports.
    pub notify: Vec<String>,
    /// Whether only its owner and operators see the values of its variables.
    #[serde(default)]
    pub private_env: bool,
    /// Its secret variables, without their values.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[serde(deserialize_with = "super::secrets::tolerant")]
    pub env_files: BTreeMap<String, EnvFile>,
    /// The variables that its table gives. A list of schedules leaves them out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub table_variables: Vec<String>,
    /// The stages, if each run is a pipeline.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stages: Vec<ScheduledJob>,
    /// What a write has changed in a schedule that existed, in words. No value of a variable is among it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changes: Option<Vec<String>>,
    /// When it was created.
    #[schema(value_type = String, format = DateTime)]
    pub created_at: Timestamp,
    /// The number of all its runs.
    pub run_count: u64,
    /// Its ten latest runs, newest first.
    pub runs: Vec<ScheduledRun>,
    /// The number of all its skipped runs. An outage counts once.
    pub skip_count: u64,
    /// Its ten latest skipped runs, newest first.
    pub skipped: Vec<SkippedRun>,
}

/// One stage of a scheduled pipeline.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct ScheduledJob {
    /// Its name. If the caller may not see its queue, this is `a stage of another queue`, the queue is
    /// `another-queue`, and the other members are empty.
    pub stage: String,
    /// The queue of its jobs.
    #[schema(value_type = String)]
    pub queue: QueueName,
    /// The process of each task; null for a stage that the caller may not see.
    pub launch: Option<Launch>,
    /// The cores, memory and time limit that each task requests.
    pub requested: Option<TaskSize>,
    /// The earlier stages that it waits for.
    #[serde(default)]
    pub waits_for: Vec<AwaitedStage>,
    /// The number of its tasks.
    pub tasks: u32,
    /// How often a failed task is run again.
    pub retries: u32,
    /// The events that it reports.
    pub notify: Vec<String>,
    /// Whether only the owner and operators see the values of its variables.
    pub private_env: bool,
    /// Its secret variables, without their values.
    #[serde(deserialize_with = "super::secrets::tolerant")]
    pub env_files: BTreeMap<String, EnvFile>,
    /// The variables that its table gives. A list of schedules leaves them out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub table_variables: Vec<String>,
}

/// One run of a schedule.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct ScheduledRun {
    /// The date for which it was submitted.
    #[schema(value_type = String, format = DateTime)]
    pub at: Timestamp,
    /// Its job, or its pipeline.
    #[schema(value_type = String)]
    pub job_id: JobId,
    /// Its status; null if the cluster no longer knows it.
    pub status: Option<String>,
    /// The jobs of its pipeline.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stages: Vec<PipelineStage>,
}

/// A date for which a schedule has submitted no run.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct SkippedRun {
    /// That date.
    #[schema(value_type = String, format = DateTime)]
    pub at: Timestamp,
    /// The cause in words.
    pub reason: String,
}

/// A run that was started by hand.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct ScheduleRunStarted {
    /// Its job, or its pipeline.
    #[schema(value_type = String)]
    pub job_id: JobId,
}

/// A schedule is gone. Its runs stay.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct ScheduleDeleted {
    /// Its name.
    #[schema(value_type = String)]
    pub name: JobId,
}

impl Schedule {
    /// With the values of private variables, which the caller must hide.
    pub fn of(state: &State, name: &JobId, schedule: &domain::Schedule) -> Self {
        let spec = &schedule.spec;
        let first = ScheduledJob::of(&spec.submission);
        let runs =
            schedule.runs.iter().rev().map(|(unix_ms, id)| ScheduledRun::of(state, schedule, *unix_ms, id));
        let skipped = schedule.skips.iter().rev().map(|(unix_ms, cause)| SkippedRun {
            at: Timestamp { unix_ms: *unix_ms },
            reason: cause.to_string(),
        });

        Self {
            name: name.clone(),
            every: every_text(&spec.recurrence),
            zone: spec.zone().map(str::to_owned),
            queue: first.queue,
            owner: spec.owner().map(|owner| owner.name.to_string()),
            paused: schedule.pause.as_ref().map(ToString::to_string),
            next_run_at: schedule.pause.is_none().then_some(Timestamp { unix_ms: schedule.next_ms }),
            cannot_start: None,
            launch: first.launch,
            requested: first.requested,
            tasks: first.tasks,
            retries: first.retries,
            notify: first.notify,
            private_env: first.private_env,
            env_files: first.env_files,
            stages: if spec.is_pipeline() { spec.jobs().map(ScheduledJob::of).collect() } else { Vec::new() },
            table_variables: Vec::new(),
            changes: None,
            created_at: Timestamp { unix_ms: schedule.created_ms },
            run_count: schedule.run_count,
            runs: runs.collect(),
            skip_count: schedule.skip_count,
            skipped: skipped.collect(),
        }
    }
}

fn every_text(recurrence: &Recurrence) -> String {
    match recurrence {
        Recurrence::Period { ms } => DurationText { ms: *ms }.to_string(),
        Recurrence::Cron { fields, .. } => fields.to_string(),
    }
}

impl ScheduledJob {
    /// Stands for a stage in a queue that the caller may not see.
    pub fn hidden() -> Self {
        Self {
            stage: hidden::STAGE.to_owned(),
            queue: QueueName::new(hidden::QUEUE).expect("the name is valid"),
            launch: None,
            requested: None,
            waits_for: Vec::new(),
            tasks: 0,
            retries: 0,
            notify: Vec::new(),
            private_env: false,
            env_files: BTreeMap::new(),
            table_variables: Vec::new(),
        }
    }

    fn of(job: &JobSubmission) -> Self {
        let batch = job.batch.as_ref();
        let launch = batch.and_then(|(spec, _)| render::launch(spec.requirement.work.as_deref()));
        Self {
            stage: job.id.as_ref().map(ToString::to_string).unwrap_or_default(),
            queue: job.queue.clone(),
            env_files: launch.as_ref().map(|launch| env_files(launch.terms().secrets())).unwrap_or_default(),
            launch,
            requested: batch.map(|(spec, _)| render::batches::requested(spec)),
            waits_for: job.dependencies().iter().map(|own| AwaitedStage::new(&own.job, own)).collect(),
            tasks: batch.map_or(0, |(spec, _)| spec.tasks),
            retries: batch.map_or(0, |(spec, _)| spec.retries),
            notify: batch.map(|(_, options)| event_names(&options.notify)).unwrap_or_default(),
            private_env: job.details.hides_env,
            table_variables: Vec::new(),
        }
    }
}

impl ScheduledRun {
    fn of(state: &State, schedule: &domain::Schedule, unix_ms: u64, id: &JobId) -> Self {
        let (status, stages) = match schedule.pipelines.iter().rfind(|run| run.id == *id) {
            Some(run) => {
                let Pipeline { status, stages, .. } = Pipeline::of(state, run);
                (status, stages)
            }
            None => {
                let status =
                    state.stage_status(id, Some(schedule)).map(|own| render::batches::status(own.phase));
                (status.map(|status| status.as_str().to_owned()), Vec::new())
            }
        };
        Self { at: Timestamp { unix_ms }, job_id: id.clone(), status, stages }
    }
}
