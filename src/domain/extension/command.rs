//! The commands beyond the released `Command`. Variants may only be appended.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::domain::{Command, Name, ProcessEnd};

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
    /// Registers a TaskManager that fails one of its own checks.
    RegisterUnhealthy {
        /// A `RegisterTaskManager`.
        command: Command,
        /// What is wrong.
        problem: Arc<str>,
    },
    /// Reports work, and how the processes of tasks have ended.
    Report {
        /// A `Report`.
        command: Command,
        /// Also of processes that the cluster has stopped.
        ends: Vec<ProcessEnd>,
    },
}

impl ExtendedCommand {
    /// The released command that this one extends. The leader admits and follows both alike.
    pub fn released(&self) -> Option<&Command> {
        match self {
            Self::WriteJob { command, .. }
            | Self::RegisterUnhealthy { command, .. }
            | Self::Report { command, .. } => Some(command),
        }
    }
}

/// A change of a job's details; `None` leaves a field as it is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobDetailsPatch {
    /// The owner, if the command creates the job.
    pub owner: Option<Name>,
    /// The name, or its removal.
    pub name: Option<Option<Arc<str>>>,
}
