//! Messages between the agent's event loop and its tasks.

use std::time::{Duration, Instant};

use slotkeeper_api::Problem;
use slotkeeper_api::capacity::task_managers::{HeartbeatAnswer, StuckSlot, TaskManagerRegistered};
use slotkeeper_api::workload::attempts::ProcessEnd;
use slotkeeper_api::workload::launch::Exit;
use uuid::Uuid;

use crate::launch::EndDetails;
use crate::report::{Report, UploadOutcome};
use crate::slots::Registration;
use crate::work::Work;

/// Something that happened.
#[derive(Debug)]
pub(crate) enum Message {
    /// A registration that was sent at `sent_at` was answered.
    Registered { sent_at: Instant, answer: TaskManagerRegistered },
    /// The cluster will never take this registration.
    RegistrationRefused(Box<Problem>),
    /// The cluster refuses the id, because another process has it or may still run work under it.
    Displaced,
    /// A heartbeat that was sent at `sent_at` for this registration was answered.
    HeartbeatAnswered { registration: Registration, sent_at: Instant, answer: HeartbeatAnswer },
    /// A long poll was answered.
    Assigned { version: Registration, work: Vec<Work> },
    /// The cluster does not know registration `epoch` any more.
    RegistrationLost { epoch: u64 },
    /// The cluster has taken a report.
    Reported { epoch: u64, report: Report, ends: Vec<ProcessEnd> },
    /// A start came to an end.
    StartFinished { id: Uuid, result: Result<(), String> },
    /// A launched process has ended.
    Ended { id: Uuid, exit: Exit, details: EndDetails },
    /// A try to upload the required results of a task has ended.
    Uploaded { id: Uuid, outcome: UploadOutcome },
    /// A supervisor has killed a process at its deadline.
    Expired { id: Uuid },
    /// A stop came to an end.
    StopFinished { id: Uuid, result: Result<(), String> },
    /// The agent is to end.
    Leave,
    /// The agent is to end, and to leave its launched work to the next agent.
    Detach,
    /// The cluster knows that the agent has left, or could not be told.
    Deregistered,
}

/// Where the agent stands, for the tasks that talk to the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Position {
    /// The registration, with the generation that was taken last.
    pub(crate) registration: Option<Registration>,
    /// What the cluster has yet to be told.
    pub(crate) report: Report,
    /// The ends of tasks that go with `report`.
    pub(crate) ends: Vec<ProcessEnd>,
    /// How long `report` may wait for more news.
    pub(crate) report_delay: Duration,
    /// What heartbeats name as held.
    pub(crate) held: Vec<Uuid>,
    /// Grows whenever the cluster may be waiting for a shorter `held`.
    pub(crate) heartbeat_requests: u64,
    /// See `Slots::awaited_stops`.
    pub(crate) awaited_stops: u64,
    /// The slots whose stop has failed.
    pub(crate) stuck: Vec<StuckSlot>,
    /// How many registrations were answered. Two of them may have the same epoch.
    pub(crate) registrations: u64,
}

impl Position {
    pub(crate) fn epoch(&self) -> Option<u64> {
        self.registration.map(|registration| registration.epoch)
    }

    pub(crate) fn has_news(&self) -> bool {
        !self.report.is_empty() || !self.ends.is_empty()
    }
}
