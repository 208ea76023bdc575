//! Storage errors, with the remedy for each.
//!
//! Every storage error is fatal for the process: nothing is retried and nothing is repaired by truncation.
//! `Quarantine` means that stored bytes are missing or corrupt. Such a node must not take part in consensus,
//! because it may have lost a vote or an acknowledged entry. Errors are cloneable because one failed sync is
//! reported to many callers.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use thiserror::Error;

/// Why a storage operation was not done.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum StorageError {
    /// Stored bytes are missing, damaged or not ours.
    #[error(transparent)]
    Quarantine(Box<Quarantine>),
    /// The operating system refused an operation on a file.
    #[error("{operation} failed on {path}: {message}; the node stops, check the disk and restart it")]
    Io {
        /// What was tried, in words.
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The kind of refusal.
        kind: io::ErrorKind,
        /// The operating system's message.
        message: String,
    },
    /// sled refused or panicked while the store was in use.
    #[error("the log database (sled) failed: {reason}; the node stops, check the disk and restart it")]
    Engine {
        /// sled's message.
        reason: String,
    },
    /// One sync took longer than the limit: the disk hangs.
    #[error(
        "a sync of the log has not ended after {limit_ms} ms: the disk hangs; move the node to another disk"
    )]
    SyncTooSlow {
        /// The limit that was passed.
        limit_ms: u64,
    },
    /// Another process uses the directory.
    #[error("{path} is in use by another process; stop it, or give this node a directory of its own")]
    Locked {
        /// The lock file.
        path: PathBuf,
    },
    /// Less space is free than the floor allows.
    #[error(
        "{free_bytes} bytes are free for {path} but the floor is {floor_bytes}; free space or lower the floor"
    )]
    NoSpace {
        /// The data directory.
        path: PathBuf,
        /// Bytes free for this process.
        free_bytes: u64,
        /// Bytes that must stay free.
        floor_bytes: u64,
    },
    /// The bytes are intact but were written by another release.
    #[error("{path} was written by another release: {reason}")]
    OtherRelease {
        /// The file.
        path: PathBuf,
        /// Which version was found and what to use.
        reason: String,
    },
    /// The caller asked for something that makes no sense; nothing was done and the store stays usable.
    #[error("the request was refused: {reason}")]
    Refused {
        /// What is wrong with the request.
        reason: String,
    },
    /// The store was shut down before the operation.
    #[error("the log is closed")]
    Closed,
}

impl StorageError {
    pub fn io(operation: &'static str, path: &Path, error: &io::Error) -> StorageError {
        StorageError::Io { operation, path: path.to_owned(), kind: error.kind(), message: error.to_string() }
    }

    /// Whether another process uses the directory.
    pub fn is_in_use(&self) -> bool {
        matches!(self, StorageError::Locked { .. })
    }

    pub(crate) fn refused(reason: impl Into<String>) -> StorageError {
        StorageError::Refused { reason: reason.into() }
    }

    pub(crate) fn quarantine(damage: Damage, detail: impl Into<String>) -> StorageError {
        StorageError::Quarantine(Box::new(Quarantine { damage, detail: detail.into() }))
    }

    /// What is damaged, if this is a quarantine.
    pub fn damage(&self) -> Option<&Damage> {
        match self {
            StorageError::Quarantine(quarantine) => Some(&quarantine.damage),
            _ => None,
        }
    }
}

impl From<StorageError> for io::Error {
    fn from(error: StorageError) -> io::Error {
        let kind = match &error {
            StorageError::Io { kind, .. } => *kind,
            StorageError::Quarantine(_) => io::ErrorKind::InvalidData,
            StorageError::Refused { .. } => io::ErrorKind::InvalidInput,
            StorageError::NoSpace { .. } => io::ErrorKind::StorageFull,
            StorageError::SyncTooSlow { .. } => io::ErrorKind::TimedOut,
            _ => io::ErrorKind::Other,
        };
        io::Error::new(kind, error)
    }
}

/// The node's bytes can not be trusted: it must not vote, append or lead until a person has acted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Quarantine {
    /// What is damaged, with the index where there is one.
    pub damage: Damage,
    /// What was expected and what was found.
    pub detail: String,
}

impl Quarantine {
    /// The next step for the operator.
    pub fn advice(&self) -> &'static str {
        match self.damage {
            Damage::ForeignFile => {
                "put the file of this very directory back, or replace the node: start a server with an empty directory, \
                 an invitation or --join ANY_MEMBER and --replace ID_OF_THIS_NODE"
            }
            Damage::IdentityMissing | Damage::IdentityDamaged | Damage::IdentityStale => {
                "put the identity file of this very directory back, or replace the node: start a server with an empty \
                 directory, an invitation or --join ANY_MEMBER and --replace ID_OF_THIS_NODE"
            }
            Damage::EngineUnopenable => {
                "keep this directory and delete nothing in it; replace the node: start a server with an empty directory, \
                 an invitation or --join ANY_MEMBER and --replace ID_OF_THIS_NODE"
            }
            _ => {
                "replace the node: start a server with an empty directory, an invitation or --join ANY_MEMBER and --replace \
                 ID_OF_THIS_NODE; if a majority is affected, use the recovery command"
            }
        }
    }
}

impl fmt::Display for Quarantine {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "quarantine: {} ({}); {}", self.damage, self.detail, self.advice())
    }
}

impl std::error::Error for Quarantine {}

/// What a quarantine is about.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Damage {
    /// The directory holds data but no identity.
    #[error("the directory holds data but its identity file is missing")]
    IdentityMissing,
    /// The identity or incarnation file cannot be read.
    #[error("the identity of the directory is damaged")]
    IdentityDamaged,
    /// The identity file is older than the one that the checkpoint has seen.
    #[error("the identity of the directory is an old one")]
    IdentityStale,
    /// One of the files that name their directory names another one.
    #[error("a file of the directory belongs to another cluster or node")]
    ForeignFile,
    /// The checkpoint file is gone.
    #[error("the tip record is missing")]
    TipMissing,
    /// Neither slot of the checkpoint file can be read.
    #[error("the tip record is damaged")]
    TipDamaged,
    /// The log has seen a newer checkpoint than the one in the file.
    #[error("the tip record is older than the log")]
    TipStale,
    /// The WAL is gone.
    #[error("the journal is missing")]
    JournalMissing,
    /// The WAL has another length than it was made with, its head cannot be read, or a frame in its middle.
    #[error("the journal is damaged")]
    JournalDamaged,
    /// The file of sled is gone or empty although writes were acknowledged.
    #[error("the log is missing")]
    LogMissing,
    /// sled could not open or read its file.
    #[error("the log database (sled) cannot read its file")]
    EngineUnopenable,
    /// sled moved a value into a file of its own, which is never synced.
    #[error("the log database (sled) keeps values in unsynced files")]
    EngineBlobs,
    /// The log is older than the checkpoint: acknowledged writes are gone.
    #[error("acknowledged writes are missing from the log")]
    LogStale,
    /// The acknowledged vote is gone or was replaced by an older one.
    #[error("the acknowledged vote is missing")]
    VoteLost,
    /// The acknowledged purge mark is gone or was replaced by an older one.
    #[error("the acknowledged purge mark is missing")]
    PurgeMarkLost,
    /// Acknowledged entries are gone from the end of the log.
    #[error("acknowledged log entries {first} to {last} are missing")]
    EntriesLost {
        /// First missing index.
        first: u64,
        /// Last missing index.
        last: u64,
    },
    /// Entries are gone from the middle of the log.
    #[error("log entries {first} to {last} are missing from the middle of the log")]
    EntriesMissing {
        /// First missing index.
        first: u64,
        /// Last missing index.
        last: u64,
    },
    /// An entry does not match its checksum or its place.
    #[error("log entry {index} is damaged")]
    EntryDamaged {
        /// The damaged entry, or the first entry of the record in which the damage is.
        index: u64,
    },
    /// An entry is intact but does not follow from the one before it.
    #[error("log entry {index} does not follow from the entry before it")]
    ChainBroken {
        /// The first entry that does not fit.
        index: u64,
    },
    /// A vote or a mark cannot be read.
    #[error("a vote or mark in the log is damaged")]
    MarkDamaged,
    /// No readable snapshot reaches the place from which the log goes on.
    #[error("no usable snapshot reaches the purged part of the log")]
    SnapshotLost,
}
