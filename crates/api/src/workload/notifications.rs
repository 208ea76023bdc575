//! JSON types for notifications.

use std::str::FromStr;

use serde::{Deserialize, Serialize};
use slotkeeper_state::notifications::Notify;
use utoipa::ToSchema;

use crate::units::Timestamp;

/// An event of a job that the operator's receiver is told of.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum NotifyEvent {
    /// Its first task has started.
    Begin,
    /// It has succeeded, failed or was cancelled.
    End,
    /// It has failed, waits for a job that has failed, or can never start.
    Fail,
}

impl NotifyEvent {
    const ALL: [Self; 3] = [Self::Begin, Self::End, Self::Fail];

    /// Its name in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Begin => "begin",
            Self::End => "end",
            Self::Fail => "fail",
        }
    }
}

/// A text that names no event.
#[derive(Debug, thiserror::Error)]
#[error("an event is `begin`, `end` or `fail`")]
#[non_exhaustive]
pub struct UnknownEvent;

impl FromStr for NotifyEvent {
    type Err = UnknownEvent;

    fn from_str(text: &str) -> Result<Self, UnknownEvent> {
        Self::ALL
            .into_iter()
            .find(|event| event.as_str().eq_ignore_ascii_case(text.trim()))
            .ok_or(UnknownEvent)
    }
}

/// The names of the events that a batch reports.
pub(crate) fn event_names(notify: &Notify) -> Vec<String> {
    let events = NotifyEvent::ALL.into_iter().zip([notify.on_begin, notify.on_end, notify.on_fail]);
    events.filter(|(_, is_wanted)| *is_wanted).map(|(event, _)| event.as_str().to_owned()).collect()
}

/// The state of the delivery of notifications.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct NotificationStatus {
    /// Whether the leader has a receiver. Without one, the cluster ignores `notify` in a new job.
    pub has_receiver: bool,
    /// The notifications that the receiver has not taken yet.
    pub pending: u64,
    /// When the oldest of them was made.
    #[schema(value_type = Option<String>, format = DateTime)]
    pub oldest_at: Option<Timestamp>,
    /// The notifications that were given up since the cluster was founded.
    pub dropped: u64,
}
