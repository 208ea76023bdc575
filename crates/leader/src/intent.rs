//! Submissions to the leader, and their errors.
//!
//! After any `SubmitError` except `OutcomeUnknown`, nothing was decided and the submission may be retried on
//! any node. An intent never enters the log; planning turns it into a command first.

use slotkeeper_state::{Command, RequestKey};

use crate::log::LeaderAddress;

/// Something that a caller wants to be done, once.
#[derive(Debug, Clone)]
pub struct Submission {
    /// The key under which the answer is remembered, if the client gave one.
    pub key: Option<RequestKey>,
    /// What is wanted.
    pub intent: Intent,
}

impl Submission {
    /// A submission without a key: sent twice, it is done twice.
    pub fn unkeyed(intent: Intent) -> Self {
        Self { key: None, intent }
    }
}

/// What is wanted.
#[derive(Debug, Clone)]
#[expect(clippy::large_enum_variant, reason = "a box would cost every write an allocation")]
pub enum Intent {
    /// A command that needs no planning.
    Command(Command),
    /// Slots for a job: planned, and waiting for capacity if it says so.
    Allocate(AllocationRequest),
}

impl Intent {
    pub fn command(&self) -> Option<&Command> {
        match self {
            Self::Command(command) => Some(command),
            Self::Allocate(_) => None,
        }
    }

    /// Whether it is a job's wish for slots, or for a place among those that have some.
    pub fn asks_for_more(&self) -> bool {
        match self {
            Self::Allocate(_) => true,
            Self::Command(command @ Command::Batch(_)) => !command.is_release(),
            Self::Command(command) => matches!(
                command,
                Command::PutJob { .. }
                    | Command::PutRequirements(_)
                    | Command::SubmitJob(_)
                    | Command::SubmitPipeline(..)
                    | Command::Service(slotkeeper_state::ServiceCommand::Submit(_))
            ),
        }
    }

    /// Whether it only ends things, so that it is served also where the disk is full.
    pub(crate) fn is_release(&self) -> bool {
        self.command().is_some_and(Command::is_release)
    }
}

impl From<Command> for Intent {
    fn from(command: Command) -> Self {
        Self::Command(command)
    }
}

/// A request for slots, not decided yet. Its wait is cut to [`WAIT_MAX_MS`].
pub use slotkeeper_scheduler::SlotRequest as AllocationRequest;

/// The longest wait of an allocation request; a longer one is cut to it.
pub const WAIT_MAX_MS: u64 = 60_000;

/// Why there is no outcome.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SubmitError {
    /// Another node leads.
    #[error("this node does not lead; node {} at {} does", leader.node_id, leader.api_addr)]
    NotLeader {
        /// The current leader.
        leader: LeaderAddress,
    },
    /// No node is known to lead, or this one leads and has lost its quorum.
    #[error("no leader serves at the moment")]
    NoLeader {
        /// When to try again.
        retry_after_ms: u64,
    },
    /// A queue is full, or the request waited in it for as long as it may. Nothing was decided.
    #[error("the leader has more requests than it can serve")]
    Overloaded {
        /// When to try again.
        retry_after_ms: u64,
    },
    /// The disk of this node, which leads, is full. Nothing was decided; another node is about to lead.
    #[error("the disk of the leader is full; it only takes releases and deletions")]
    DiskFull {
        /// When to try again.
        retry_after_ms: u64,
    },
    /// Leadership ended while the request waited. Nothing was decided.
    #[error("the leader changed before this was decided")]
    LeadershipLost,
    /// It was proposed and may have happened or may still happen. Ask again with the same key.
    #[error("it is not known whether this was done")]
    OutcomeUnknown,
    /// This node is stopping. Nothing was decided.
    #[error("this node is stopping")]
    Stopped,
}
