//! JSON types of the event stream. `docs/reference/events.md` lists the kinds and their members.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use serde_json::Value;
use slotkeeper_state::ids::{AllocationId, JobId, Revision, TaskManagerId};
use utoipa::ToSchema;

use crate::units::Timestamp;

/// The media type of the stream.
pub const EVENT_STREAM_MEDIA_TYPE: &str = "text/event-stream";
/// A comment line with this prefix and an [`EventId`] says that the stream has passed that id.
pub const PROGRESS_PREFIX: &str = ": after ";
/// The longest time between two lines of a stream.
pub const KEEP_ALIVE_MS: u64 = 5_000;

/// A place in the stream, written `REVISION.POSITION` or `REVISION`. It means the same on every replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EventId {
    /// The revision.
    pub revision: Revision,
    /// The index of an event in the revision, from 0; `None` is the end of the revision.
    pub position: Option<u32>,
}

impl EventId {
    /// The place after all events of `revision`.
    pub fn end_of(revision: u64) -> Self {
        Self { revision: Revision(revision), position: None }
    }
}

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.position {
            Some(position) => write!(f, "{}.{position}", self.revision.0),
            None => write!(f, "{}", self.revision.0),
        }
    }
}

/// A text that is not an [`EventId`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected a revision such as `42`, or an event id such as `42.0`")]
pub struct EventIdError;

impl FromStr for EventId {
    type Err = EventIdError;

    fn from_str(text: &str) -> Result<Self, EventIdError> {
        let (revision, position) =
            text.split_once('.').map_or((text, None), |(left, right)| (left, Some(right)));
        Ok(Self {
            revision: Revision(revision.parse().map_err(|_| EventIdError)?),
            position: position.map(str::parse).transpose().map_err(|_| EventIdError)?,
        })
    }
}

impl Serialize for EventId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for EventId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

/// Where a stream starts: the value of the parameter `after`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum EventStart {
    /// After the revision that the replica has applied.
    #[default]
    Now,
    /// At the oldest event that the replica still has.
    Earliest,
    /// After this place.
    After(EventId),
}

impl fmt::Display for EventStart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Now => f.write_str("now"),
            Self::Earliest => f.write_str("earliest"),
            Self::After(id) => id.fmt(f),
        }
    }
}

/// A text that is not an [`EventStart`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected a revision such as `42`, an event id such as `42.0`, `earliest` or `now`")]
pub struct EventStartError;

impl FromStr for EventStart {
    type Err = EventStartError;

    fn from_str(text: &str) -> Result<Self, EventStartError> {
        match text {
            "now" => Ok(Self::Now),
            "earliest" => Ok(Self::Earliest),
            id => id.parse().map(Self::After).map_err(|_| EventStartError),
        }
    }
}

/// One change of the cluster's state: the `data` of a server-sent event.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[schema(example = json!({
    "id": "42.0", "kind": "allocation_ended", "revision": 42, "time": "2026-01-01T12:00:00.000Z", "job_id": "wordcount",
    "task_manager_id": "tm-1", "allocation_id": "6f1c2d52-7d64-4f0e-0000-000000000001", "reason": "released"
}))]
#[non_exhaustive]
pub struct Event {
    /// `REVISION.POSITION`. A stream resumes after it on any replica.
    #[schema(value_type = String, pattern = r"^[0-9]+\.[0-9]+$")]
    pub id: EventId,
    /// What happened, for example `allocation_ended`. A newer server may send new kinds.
    pub kind: String,
    /// The revision of the change.
    #[schema(value_type = u64)]
    pub revision: Revision,
    /// When the leader decided it.
    #[schema(value_type = String, format = DateTime)]
    pub time: Timestamp,
    /// The job that the event is about.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub job_id: Option<JobId>,
    /// The TaskManager that the event is about.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub task_manager_id: Option<TaskManagerId>,
    /// The allocation that the event is about.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<uuid::Uuid>)]
    pub allocation_id: Option<AllocationId>,
    /// Why something ended, for example `released`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The other members of this kind.
    #[serde(flatten)]
    pub details: BTreeMap<String, Value>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_reads_back_as_it_is_written_and_other_texts_are_refused() {
        for text in ["now", "earliest", "0", "42", "42.0", "42.17"] {
            assert_eq!(text.parse::<EventStart>().unwrap().to_string(), text);
        }
        for text in ["", "-1", "42.", ".1", "1.2.3", "1.4294967296", "18446744073709551616", "latest"] {
            assert_eq!(text.parse::<EventStart>(), Err(EventStartError), "{text}");
        }
    }
}
