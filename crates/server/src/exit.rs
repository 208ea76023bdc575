//! Exit statuses of a server, and the errors that map to them.
//!
//! Each kind of exit has its own status, which is never reused, so a supervisor can tell whether a restart
//! helps. Only `main` ends the process with it.
//!
//! | Status | Cause | Restart? |
//! |---|---|---|
//! | 0 | graceful shutdown on request | – |
//! | 2 | invalid command line or configuration | no: fix it |
//! | 3 | a port or the data directory is in use | yes, later |
//! | 70 | a broken invariant: a panic or a dead task | yes; report it |
//! | 74 | a disk operation failed or lost data | after checking the disk |
//! | 75 | the data directory is untrustworthy or belongs to another server | no: see "Troubleshooting" |
//! | 76 | this replica's state diverged from the cluster's | no: replace the member |
//! | 77 | the data was written by a release that this one cannot read | no: use that release |

use slotkeeper_leader::LeaderFault;
use slotkeeper_raft::{Refusal, StartError, StopReason};
use slotkeeper_raft_log::StorageError;

use crate::config::ConfigError;

/// The process ended as it was asked to.
pub const CLEAN: u8 = 0;
/// See [`ServerError::Config`].
pub const USAGE: u8 = 2;
/// See [`ServerError::Unavailable`].
pub const UNAVAILABLE: u8 = 3;
/// See [`ServerError::Broken`].
pub const BROKEN: u8 = 70;
/// See [`ServerError::Storage`].
pub const STORAGE: u8 = 74;
/// See [`ServerError::Quarantine`].
pub const QUARANTINE: u8 = 75;
/// See [`ServerError::Divergence`].
pub const DIVERGENCE: u8 = 76;
/// See [`ServerError::Release`].
pub const RELEASE: u8 = 77;

/// Why a server did not start, or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The configuration cannot be used.
    #[error("{0}")]
    Config(#[from] ConfigError),
    /// Something outside of this server is missing.
    #[error("{0}")]
    Unavailable(String),
    /// A broken invariant.
    #[error("{0}")]
    Broken(String),
    /// The disk refused or lost something.
    #[error("{0}")]
    Storage(String),
    /// The data directory cannot be trusted or is not this server's.
    #[error("{0}")]
    Quarantine(String),
    /// This replica's state differs from the cluster's.
    #[error("{0}")]
    Divergence(String),
    /// The data was written by a release that this one cannot read.
    #[error("{0}")]
    Release(String),
}

impl ServerError {
    /// The status to exit with.
    pub fn exit_status(&self) -> u8 {
        match self {
            Self::Config(_) => USAGE,
            Self::Unavailable(_) => UNAVAILABLE,
            Self::Broken(_) => BROKEN,
            Self::Storage(_) => STORAGE,
            Self::Quarantine(_) => QUARANTINE,
            Self::Divergence(_) => DIVERGENCE,
            Self::Release(_) => RELEASE,
        }
    }
}

impl From<StorageError> for ServerError {
    fn from(error: StorageError) -> Self {
        match &error {
            StorageError::Quarantine(_) => Self::Quarantine(error.to_string()),
            StorageError::OtherRelease { .. } => Self::Release(error.to_string()),
            StorageError::Locked { .. } => Self::Unavailable(error.to_string()),
            StorageError::Io { .. }
            | StorageError::Engine { .. }
            | StorageError::SyncTooSlow { .. }
            | StorageError::NoSpace { .. }
            | StorageError::Refused { .. }
            | StorageError::Closed => Self::Storage(error.to_string()),
        }
    }
}

impl From<LeaderFault> for ServerError {
    fn from(fault: LeaderFault) -> Self {
        match &fault {
            LeaderFault::Divergence { .. } => Self::Divergence(fault.to_string()),
            LeaderFault::WrongCluster => Self::Quarantine(fault.to_string()),
        }
    }
}

impl From<StartError> for ServerError {
    fn from(error: StartError) -> Self {
        match error {
            StartError::Storage(error) => error.into(),
            StartError::Timing(_)
            | StartError::InitialCluster(_)
            | StartError::NothingToStart
            | StartError::PeerRefuses { refusal: Refusal::OtherInitialCluster, .. } => {
                Self::Config(ConfigError::Option { option: "--initial-cluster", problem: error.to_string() })
            }
            StartError::OtherAddress { .. } => {
                let option = "--peer-addr or --api-addr";
                Self::Config(ConfigError::Option { option, problem: error.to_string() })
            }
            StartError::ClusterExists { .. }
            | StartError::PeerRefuses { .. }
            | StartError::Outdated { .. }
            | StartError::Succeeded { .. } => Self::Quarantine(error.to_string()),
            StartError::Differing { .. } => Self::Divergence(error.to_string()),
            StartError::Engine(_) => Self::Broken(error.to_string()),
        }
    }
}

impl From<StopReason> for ServerError {
    fn from(reason: StopReason) -> Self {
        match reason {
            StopReason::Storage(error) => error.into(),
            StopReason::Removed | StopReason::Outdated { .. } | StopReason::Succeeded { .. } => {
                Self::Quarantine(reason.to_string())
            }
            StopReason::Shutdown | StopReason::Engine(_) => Self::Broken(reason.to_string()),
            StopReason::PeerPort(_) => Self::Unavailable(reason.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_list_of_first_members_is_a_wrong_option_and_no_directory_to_be_distrusted() {
        let refused = |refusal| StartError::PeerRefuses { peer: "b:7401".to_owned(), refusal };
        let status = |refusal| ServerError::from(refused(refusal)).exit_status();
        assert_eq!(status(Refusal::OtherInitialCluster), USAGE);
        assert_eq!(status(Refusal::WrongIncarnation), QUARANTINE);
    }
}
