//! The store's messages between servers. The encoding is positional, so variants may only be appended.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::disk::{Content, Object};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct StoreRequest {
    pub(super) store_id: Uuid,
    /// The sender's term, which must be the receiver's too. `Setting` and `Read` ignore it.
    pub(super) term: u64,
    pub(super) operation: Operation,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Operation {
    /// Asks for the receiver's option `store`.
    Setting,
    Status,
    Read(String),
    Sizes(Vec<String>),
    List {
        prefix: String,
        after: String,
        count: u32,
    },
    Write(String, Content),
    /// A write that a lost copy takes too.
    Repair(String, Content),
    /// A lost copy has all objects again.
    Mark,
    /// Replaces the prepared removal. A later write of a key, or a question for its size, takes it out.
    PrepareRemoval {
        ticket: u64,
        keys: Vec<String>,
    },
    CommitRemoval {
        ticket: u64,
    },
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct StoreReply {
    /// The copy has been lost, so it may lack objects that it has acknowledged.
    pub(super) is_lost: bool,
    pub(super) answer: Answer,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Answer {
    Done,
    /// The option, and the id that the server has seen at that place.
    Setting(Option<String>, Option<Uuid>),
    Status {
        room_bytes: u64,
        damaged_keys: Vec<String>,
    },
    Content(Option<Content>),
    Damaged,
    /// `None` for an object that is missing, or known to be damaged.
    Sizes(Vec<Option<u64>>),
    Objects(Vec<Object>),
    /// In place of `Status`.
    StatusWithoutInodes {
        damaged_keys: Vec<String>,
    },
}

/// Why one server has not done an operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum CopyError {
    #[error("{0}")]
    Unreachable(String),
    #[error("it has seen a later leader")]
    LaterTerm,
    #[error("its disk is full, apart from the room for the log")]
    Full,
    #[error(
        "its folder `store` has lost the file `slotkeeper-store`, or is an older copy; put the folder back, \
         or, if no other server can refill it, make `slotkeeper-store` in it an empty file"
    )]
    Lost,
    #[error("{0}")]
    Failed(String),
    #[error("its disk has too few free inodes, apart from those for the log; see `df -i`")]
    NoInodes,
}

impl From<std::io::Error> for CopyError {
    fn from(error: std::io::Error) -> Self {
        match error.kind() {
            std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded => Self::Full,
            _ => Self::Failed(error.to_string()),
        }
    }
}
