//! The commands beyond the released `Command`. Variants may only be appended.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::codec::level_5;
use crate::domain::{
    AllocationId, BatchControl, BatchOptions, Command, CredentialCommand, JobId, LauncherRules, Name,
    ProcessEnd, Reply,
};

/// A command of feature level 4 or later.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum ExtendedCommand {
    /// Puts or patches a job, and changes its details with it.
    WriteJob {
        /// A `PutJob`, or a `WriteJob` with a patch.
        command: Command,
        /// The change of the details.
        details: JobDetailsPatch,
    },
    /// Registers a TaskManager with its health and the rules of its launchers.
    Register {
        /// A `RegisterTaskManager`.
        command: Command,
        /// The check that it fails.
        problem: Option<Arc<str>>,
        /// What its launchers allow.
        launchers: Arc<LauncherRules>,
    },
    /// Reports work, and how the processes of tasks have ended.
    Report {
        /// A `Report`.
        command: Command,
        /// Also of processes that the cluster has stopped.
        ends: Vec<ProcessEnd>,
    },
    /// Submits a batch with options.
    SubmitBatch {
        /// A `Batch` that submits.
        command: Command,
        /// The options.
        options: Arc<BatchOptions>,
    },
    /// Changes a submitted batch.
    ControlBatch {
        /// The job.
        job: JobId,
        /// The change.
        control: BatchControl,
    },
    /// Takes the next number that no job has as its id.
    NextJobNumber,
    /// Fixes the digest of an allocation's image for its whole job, unless the job has one.
    PinImage {
        /// The allocation.
        allocation: AllocationId,
        /// What its agent has resolved the name to.
        digest: Arc<str>,
    },
    /// Changes invitations, or the tokens that have a user or a key.
    Credential(CredentialCommand),
    /// Changes the settings, and `usage_half_life` with them.
    ChangeSettings {
        /// A `ChangeSettings`.
        command: Command,
        /// 0 is off.
        usage_half_life_ms: u64,
    },
    /// A retry that also runs the tasks whose results were lost.
    RetryLost {
        /// The job.
        #[serde(with = "level_5::variant")]
        job: JobId,
        /// The one task, or all.
        task: Option<u32>,
        /// The succeeded attempts that neither the store nor an agent has.
        lost: BTreeSet<AllocationId>,
    },
}

impl ExtendedCommand {
    /// The released command that this one extends. The leader admits and follows both alike.
    pub fn released(&self) -> Option<&Command> {
        match self {
            Self::WriteJob { command, .. }
            | Self::Register { command, .. }
            | Self::Report { command, .. }
            | Self::ChangeSettings { command, .. }
            | Self::SubmitBatch { command, .. } => Some(command),
            Self::ControlBatch { .. }
            | Self::RetryLost { .. }
            | Self::NextJobNumber
            | Self::PinImage { .. }
            | Self::Credential(_) => None,
        }
    }
}

/// A change of a job's details; `None` leaves a field as it is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobDetailsPatch {
    /// The owner, if the command creates the job.
    pub owner: Option<Name>,
    /// Whether that owner is a token's user.
    pub is_owned_by_user: bool,
    /// Whether to hide the job's variables from now on.
    pub hides_env: bool,
    /// The name, or its removal.
    pub name: Option<Option<Arc<str>>>,
}

/// An answer that the released `Reply` has no variant for. It is stored and hashed as a `Reply` of the same
/// shape.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExtendedReply {
    JobNumber(u64),
    ImagePinned,
}

impl ExtendedReply {
    /// Reads the reply to `NextJobNumber`.
    pub fn job_number(reply: &Reply) -> Option<u64> {
        if let Reply::NodeId(number) = reply { Some(*number) } else { None }
    }
}

impl From<ExtendedReply> for Reply {
    fn from(reply: ExtendedReply) -> Self {
        match reply {
            ExtendedReply::JobNumber(number) => Self::NodeId(number),
            ExtendedReply::ImagePinned => Self::Confirmed { active: 0, failed: 0, unknown: 0 },
        }
    }
}
