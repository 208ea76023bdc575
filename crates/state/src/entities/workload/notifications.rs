//! Notifications wait in a replicated outbox until the operator's receiver has taken them.
//!
//! The stream of events cannot replace the outbox, because each server keeps only the latest events.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::apply::shape::{check_length, invalid};
use crate::codec::{level_7, level_8};
use crate::collections::cow_map::CowMap;
use crate::collections::cow_set::CowSet;
use crate::{BatchPhase, JobId, LogicalTime, Name, QueueName, Rejection, State, limits};

/// Notifications that wait for the receiver (`notifications`). Beyond it, the oldest notification is dropped.
pub const NOTIFICATIONS_MAX: usize = 50_000;
/// Age at which the leader gives up a notification. It outlasts a weekend.
pub const NOTIFICATION_AGE_MAX_MS: u64 = 3 * 86_400_000;
/// `detail` of a notification. A longer detail is cut.
pub(crate) const DETAIL_BYTES_MAX: usize = 1_000;
/// `mail_user` of a notification.
const MAIL_USER_BYTES_MAX: usize = 256;
/// The record in which the controller of a Flink application names its latest failure.
pub(crate) const FLINK_RECORD: &str = "notification";

/// The events of a batch that its owner wants to hear of.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notify {
    pub on_begin: bool,
    pub on_end: bool,
    pub on_fail: bool,
    /// Slurm's `--mail-user`. The receiver decides whether to use it.
    pub mail_user: Option<Arc<str>>,
}

impl Notify {
    pub(crate) fn check(&self) -> Result<(), Rejection> {
        let Some(text) = &self.mail_user else { return Ok(()) };
        if text.contains(|character: char| character.is_control() || character.is_whitespace()) {
            return Err(invalid("mail_user", "it has no blank or control character"));
        }
        check_length("mail_user", text.len(), MAIL_USER_BYTES_MAX)
    }
}

/// What a batch has reported, so that it reports nothing twice.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notified {
    pub(crate) of_begin: bool,
    /// A retry resets it.
    pub(crate) of_end: bool,
    /// That it cannot start. A running task resets it.
    pub of_obstacle: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NotificationEvent {
    Begin,
    End,
    Fail,
}

/// How far a batch had come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskCounts {
    pub phase: BatchPhase,
    pub tasks: u32,
    pub succeeded: u32,
    pub failed: u32,
}

/// One message. Its content is fixed when it is made, so it outlives its job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notification {
    pub event: NotificationEvent,
    pub job: JobId,
    pub name: Option<Arc<str>>,
    pub owner: Option<Name>,
    pub queue: QueueName,
    pub mail_user: Option<Arc<str>>,
    /// `None` for a Flink application, and for a run that its schedule could not submit.
    pub counts: Option<TaskCounts>,
    /// The cause of a failure. It has no variable, no row and no output of a task.
    pub detail: Option<Arc<str>>,
    pub created_at: LogicalTime,
    pub date_ms: u64,
    /// Whether `job` names a run that was not submitted, or else its schedule.
    #[serde(with = "level_7")]
    pub is_of_skipped_run: bool,
    /// The job that `counts` and `detail` describe. In a pipeline it can be another stage than `job`.
    #[serde(with = "level_8")]
    pub subject: Option<Subject>,
}

/// The notification's job, or another stage of its pipeline in the same queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subject {
    pub job: JobId,
    pub failed_task: Option<u32>,
    /// The id of the pipeline or of the scheduled run.
    pub run: Option<JobId>,
    pub stage: Option<JobId>,
    /// Whether `counts` are those of all stages of a pipeline in which none has failed.
    pub is_whole_run: bool,
}

/// The notifications that the receiver has not taken yet.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Outbox {
    /// By their numbers, which only grow.
    pub pending: CowMap<u64, Arc<Notification>>,
    pub(crate) last_number: u64,
    /// How many were never delivered, because the outbox was full or they were too old.
    pub dropped: u64,
    pub dropped_at: Option<LogicalTime>,
}

impl Outbox {
    pub(crate) fn push(&mut self, notification: Notification) {
        let now = notification.created_at;
        self.last_number += 1;
        self.pending.insert(self.last_number, Arc::new(notification));
        if self.pending.len() > NOTIFICATIONS_MAX {
            self.drop_oldest(now);
        }
    }

    /// Whether a receiver has ever taken a message.
    pub fn has_delivered(&self) -> bool {
        self.last_number > limits::to_u64(self.pending.len()) + self.dropped
    }

    pub(crate) fn drop_oldest(&mut self, now: LogicalTime) {
        let oldest = self.pending.keys().next().copied();
        if let Some(oldest) = oldest {
            self.pending.remove(&oldest);
            self.dropped += 1;
            self.dropped_at = Some(now);
        }
    }

    pub(crate) fn expires_at(&self) -> Option<LogicalTime> {
        Some(self.pending.values().next()?.created_at.after(NOTIFICATION_AGE_MAX_MS))
    }
}

/// The leader's commands for notifications. Append only.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NotificationCommand {
    /// The receiver has taken the notification with this number.
    Delivered(u64),
    /// Reports why a batch cannot start, unless it has done so already. `None` says that the cause is gone.
    Obstacle(JobId, Option<Arc<str>>),
}

impl State {
    pub fn outbox(&self) -> &Outbox {
        &self.outbox
    }

    /// The batches without a running task whose owners want to hear of a failure.
    pub fn watched_batches(&self) -> &CowSet<JobId> {
        &self.indexes.watched_batches
    }
}
