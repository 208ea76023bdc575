//! One operation of a history: request, response, and times in nanoseconds on one monotonic clock.
//!
//! An operation without an end time stays open forever. Its outcome is either unknown, or was learned after
//! the run and says nothing about when it took effect.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::election::{Call, Told};

/// A slot of one TaskManager of a part.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Place {
    /// Which TaskManager of the part.
    pub task_manager: u16,
    /// Which slot of it.
    pub slot_index: u16,
}

/// A slot that a job holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Held {
    pub id: Uuid,
    pub place: Place,
    pub fencing_token: u64,
}

/// What was asked. Jobs and masters are numbers within the part.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "kind")]
pub enum Action {
    /// Slots for a job; `all`: all of them or none.
    Allocate { job: u8, slots: u32, all: bool },
    /// Give back these slots of a job.
    Release { job: u8, ids: Vec<Uuid> },
    /// A linearizable read of what a job holds.
    ReadJob { job: u8 },
    /// Change the maximum of the part's queue.
    PutMaximum { maximum: u32 },
    /// A linearizable read of the part's queue.
    ReadQueue,
    /// Name the master of a job.
    PutMaster { job: u8, master: u32 },
    /// The heartbeat of a job's master.
    Renew { job: u8, master: u32 },
    /// A call to the part's election.
    Election { call: Call },
}

/// What was answered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "kind")]
pub enum Outcome {
    /// The granted slots. A best-effort request may get none.
    Granted { slots: Vec<Held> },
    /// The job holds these.
    Shown { slots: Vec<Held> },
    /// The queue: its maximum and what its jobs hold.
    Queue { maximum: u32, used: u32 },
    /// The job: how many slots it holds.
    Job { slots: u32 },
    /// The answer of the part's election.
    Election { told: Told },
    /// Succeeded, with no data to check.
    Done,
    /// Definitely not done.
    Refused,
    /// The operation may or may not have taken effect.
    Unknown,
}

/// One operation of one client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// Which independent part of the state it is about.
    pub part: u16,
    /// The number of the client that sent it.
    pub client: u16,
    /// When it was first sent.
    pub began_ns: u64,
    /// When its answer was there; missing if none ever came.
    pub ended_ns: Option<u64>,
    /// How many times it was sent.
    pub tries: u32,
    /// The revision that the answer named.
    pub revision: Option<u64>,
    /// Whether a fault was active when it began or ended.
    pub in_fault: bool,
    /// What was asked.
    pub action: Action,
    /// What was answered.
    pub outcome: Outcome,
}

impl Operation {
    /// Whether the outcome is known, even if only from a later retry.
    pub fn is_known(&self) -> bool {
        self.outcome != Outcome::Unknown
    }

    /// Whether it is a write with an idempotency key.
    pub fn is_write(&self) -> bool {
        match &self.action {
            Action::Election { call } => matches!(call, Call::Resign { .. } | Call::Write { .. }),
            action => !matches!(action, Action::ReadJob { .. } | Action::ReadQueue | Action::Renew { .. }),
        }
    }

    /// The job that it is about; `None` if that is the queue or the election.
    pub fn job(&self) -> Option<u8> {
        match self.action {
            Action::Allocate { job, .. }
            | Action::Release { job, .. }
            | Action::ReadJob { job }
            | Action::PutMaster { job, .. }
            | Action::Renew { job, .. } => Some(job),
            Action::PutMaximum { .. } | Action::ReadQueue | Action::Election { .. } => None,
        }
    }

    /// Whether it has an end time.
    pub fn has_ended(&self) -> bool {
        self.ended_ns.is_some()
    }
}

/// The fixed parameters of a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setting {
    /// How many parts.
    pub parts: u16,
    /// Jobs of each part.
    pub jobs: u8,
    /// Slots of each part.
    pub slots: u32,
    /// The maximum of each part's queue at the beginning.
    pub maximum: u32,
}
