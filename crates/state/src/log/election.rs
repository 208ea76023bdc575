//! Commands, replies, rejections and events of elections. Variants may only be appended.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::election::{Candidacy, ElectionName, RecordKey, Term};
use crate::ids::{AllocationId, SessionNumber};

/// A command for one election.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ElectionCommand {
    /// The election.
    pub name: ElectionName,
    /// What to do.
    pub action: ElectionAction,
}

/// What can be done to an election.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ElectionAction {
    /// Makes the candidate the holder if the election is open to it, or widens the lease that it has. A
    /// candidate that loses changes nothing.
    Campaign(Candidacy),
    /// Ends the lease of this term, if it still exists.
    Resign(Term),
    /// The leader's verdict that a lease ran out.
    Expire {
        /// The term of the lease.
        term: Term,
        /// The session that judged. A later one may have renewed the lease, so the command does nothing
        /// there.
        judged_in: SessionNumber,
    },
    /// Writes or deletes a record.
    Write {
        /// The term of the writer.
        term: Term,
        /// The record.
        key: RecordKey,
        /// The new value; `None` deletes the record.
        value: Option<Arc<str>>,
        /// The version that the record must have; 0 if it must be absent.
        if_version: Option<u64>,
    },
    /// Removes the election with its records, and revokes its lease.
    Delete,
}

impl ElectionCommand {
    /// Whether it only ends things; see [`Command::is_release`](super::command::Command::is_release).
    pub fn is_release(&self) -> bool {
        !matches!(self.action, ElectionAction::Campaign(_) | ElectionAction::Write { value: Some(_), .. })
    }
}

/// The answer to an [`ElectionCommand`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ElectionReply {
    /// The election after the command.
    Standing {
        /// Its term; 0 if it does not exist.
        term: Term,
        /// What its holder was granted.
        holder: Option<Box<Candidacy>>,
    },
    /// The record after the command.
    Written {
        /// Its version; 0 if it is absent.
        version: u64,
    },
}

/// Why an [`ElectionCommand`] was refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ElectionRejection {
    /// The writer does not hold the election.
    #[error("term {given} does not hold the election, which is in term {current}")]
    StaleTerm {
        /// The writer's term.
        given: Term,
        /// The election's term.
        current: Term,
    },
    /// The record has another version.
    #[error("the record has version {current}, not {given} (0 means absent)")]
    VersionMismatch {
        /// The version that the writer expected.
        given: u64,
        /// The record's version.
        current: u64,
    },
    /// The candidate names an allocation that has ended.
    #[error("allocation `{0}` has ended, so no lease can be bound to it")]
    AllocationEnded(AllocationId),
}

/// A change of one election.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ElectionEvent {
    /// The election.
    pub name: ElectionName,
    /// Its term after the change.
    pub term: Term,
    /// What changed.
    pub change: ElectionChange,
}

/// What changed in an election. No variant carries the value of a record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ElectionChange {
    /// This candidate won.
    Won(Arc<str>),
    /// The holder got a longer lease, or bound it to an allocation.
    LeaseChanged,
    /// The holder lost the election, which stays closed until the lease ends.
    LeaseRevoked,
    /// The lease ended, and the election is open.
    LeaseEnded(LeaseEnd),
    /// A record was written.
    RecordPut(RecordKey),
    /// A record was deleted.
    RecordDeleted(RecordKey),
    /// The election was deleted.
    Deleted,
}

/// Why a lease ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseEnd {
    /// Its candidate resigned.
    Resigned,
    /// It was not renewed in time.
    Expired,
    /// The agent reported that the candidate's process exited.
    ProcessExited,
}

impl LeaseEnd {
    /// The stable name of the reason in events.
    pub fn code(self) -> &'static str {
        match self {
            Self::Resigned => "resigned",
            Self::Expired => "expired",
            Self::ProcessExited => "process_exited",
        }
    }
}
