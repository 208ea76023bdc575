//! Commands, rejections and events of tokens.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::election::ElectionName;
use crate::ids::{AllocationId, Name, QueueName, TaskManagerId, TaskManagerSession};
use crate::token::{Token, TokenHash, TokenId};

/// A change of the tokens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TokenCommand {
    /// Creates a token. The same token again changes nothing.
    Create(Arc<Token>),
    /// Creates the first token. Refused if another token was ever created.
    Bootstrap(Arc<Token>),
    /// Creates the token of a pool's worker. It ends with the worker.
    CreateForWorker(Arc<Token>),
    /// Removes a token.
    Revoke(TokenId),
    /// Gives an election to a tenant, unless the election exists or has an owner.
    ClaimElection(ElectionName, BTreeSet<QueueName>),
    /// Gives a launched allocation a token in place of its former one. It ends with the allocation.
    CreateForAllocation(#[serde(with = "crate::codec::level_3::variant")] Arc<AllocationToken>),
}

/// The token that an agent has made for a process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AllocationToken {
    /// The TaskManager, which must hold the allocation.
    pub task_manager: TaskManagerId,
    /// Its process, so that a delayed request of an earlier agent replaces no token.
    pub session: TaskManagerSession,
    /// The allocation.
    pub allocation: AllocationId,
    /// The hash of the token's text.
    pub hash: TokenHash,
}

/// Why the tokens stay as they are.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum TokenRejection {
    /// No such token.
    #[error("no token has the id {0}")]
    Unknown(TokenId),
    /// The bootstrap was used.
    #[error("this cluster has had an admin token already")]
    AlreadyBootstrapped,
}

/// A token was created or removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenEvent {
    /// The token.
    pub id: TokenId,
    /// Its name.
    pub name: Name,
    /// Whether it exists now.
    pub exists: bool,
}
