//! JSON types for schedules.

use serde::{Deserialize, Serialize};
use slotkeeper_model::domain::schedules::{self as domain, Recurrence};
use slotkeeper_model::domain::{JobId, QueueName, State};
use utoipa::ToSchema;

use super::batch_usage::TaskSize;
use super::launch::Launch;
use super::render;
use super::submission::Submission;
use super::units::{DurationText, Timestamp};

/// A job that the cluster submits again and again.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"every": "0 2 * * *", "zone": "Europe/Berlin", "job": {"batch": {"launch": {"launcher": "sleep", "args": ["1"]}}}}))]
pub struct ScheduleRequest {
    /// The five fields of crontab, a name such as `@daily`, or a period of at least `5s`.
    #[schema(max_length = 1_000)]
    pub every: String,
    /// The IANA time zone of crontab's fields; missing is UTC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 64)]
    pub zone: Option<String>,
    /// What each run submits. It has a `batch`, whose `begin` is the earliest date of the first run. It has
    /// no `job_id`, `allocation`, hold or dependency.
    pub job: Submission,
}

/// A schedule.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Schedule {
    /// Its name, with which the ids of its runs begin.
    #[schema(value_type = String)]
    pub name: JobId,
    /// Crontab's fields, or a period.
    pub every: String,
    /// The time zone of crontab's fields.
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
    /// Why a run could not start now, even on an empty fleet. A list and a stale read leave it out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cannot_start: Option<String>,
    /// The process of each task.
    pub launch: Option<Launch>,
    /// The cores, memory and time limit that each task requests.
    pub requested: Option<TaskSize>,
    /// The number of tasks of each run.
    pub tasks: u32,
    /// How often a failed task is run again.
    pub retries: u32,
    /// The events that each run reports.
    pub notify: Vec<String>,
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

/// One run of a schedule.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct ScheduledRun {
    /// The date for which it was submitted.
    #[schema(value_type = String, format = DateTime)]
    pub at: Timestamp,
    /// Its job.
    #[schema(value_type = String)]
    pub job_id: JobId,
    /// The status of its batch; null if the job was deleted, or is in the store's history.
    pub status: Option<String>,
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
    /// Its job.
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
        let (every, zone) = match &schedule.spec.recurrence {
            Recurrence::Period { ms } => (DurationText { ms: *ms }.to_string(), None),
            Recurrence::Cron { fields, zone } => (fields.to_string(), Some(zone.to_string())),
        };
        let batch = schedule.spec.submission.batch.as_ref();

        let runs = schedule.runs.iter().rev().map(|(unix_ms, job)| ScheduledRun {
            at: Timestamp { unix_ms: *unix_ms },
            job_id: job.clone(),
            status: status_of(state, job),
        });
        let skipped = schedule.skips.iter().rev().map(|(unix_ms, cause)| SkippedRun {
            at: Timestamp { unix_ms: *unix_ms },
            reason: cause.to_string(),
        });

        Self {
            name: name.clone(),
            every,
            zone,
            queue: schedule.queue().clone(),
            owner: schedule.spec.owner().map(|owner| owner.name.to_string()),
            paused: schedule.pause.as_ref().map(ToString::to_string),
            next_run_at: schedule.pause.is_none().then_some(Timestamp { unix_ms: schedule.next_ms }),
            cannot_start: None,
            launch: batch.and_then(|(spec, _)| render::launch(spec.requirement.work.as_deref())),
            requested: batch.map(|(spec, _)| render::batches::requested(spec)),
            tasks: batch.map_or(0, |(spec, _)| spec.tasks),
            retries: batch.map_or(0, |(spec, _)| spec.retries),
            notify: batch
                .map(|(_, options)| crate::notifications::event_names(&options.notify))
                .unwrap_or_default(),
            created_at: Timestamp { unix_ms: schedule.created_ms },
            run_count: schedule.run_count,
            runs: runs.collect(),
            skip_count: schedule.skip_count,
            skipped: skipped.collect(),
        }
    }
}

fn status_of(state: &State, job: &JobId) -> Option<String> {
    let phase = match state.jobs().get(job) {
        Some(job) => job.batch.as_ref()?.phase(),
        None => state.history().jobs.get(job)?.summary.end.phase?,
    };
    Some(render::batches::status(phase).as_str().to_owned())
}
