//! Access tokens, and which tenants own which elections.
//!
//! The state holds only the hash of a token. A token has enough entropy that a fast hash without a salt is
//! safe.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::codec::level_3;
use crate::collections::cow_map::CowMap;
use crate::entities::framework::election::ElectionName;
use crate::entities::ids::{AllocationId, LogicalTime, Name, QueueName, TaskManagerId};

/// Tokens, including those of workers (`tokens`). Beyond it: `limit_reached`.
pub const TOKENS_MAX: usize = 250_000;
/// Queues of one token. Beyond it: `invalid_request`.
pub const TOKEN_QUEUES_MAX: usize = 64;
/// Elections that tenants own. Beyond it: `limit_reached`.
pub const OWNED_ELECTIONS_MAX: usize = 100_000;

/// The name of an allocation's token is this and the allocation's id.
pub(crate) const ALLOCATION_TOKEN_PREFIX: &str = "allocation-";

/// What a token may do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Access {
    /// Reads everything but tokens and backups.
    Viewer,
    /// Uses these queues and the queues below them.
    Tenant(BTreeSet<QueueName>),
    /// Acts as this TaskManager.
    Worker(TaskManagerId),
    /// Everything but tokens, members and backups.
    Operator,
    /// Everything.
    Admin,
}

/// The hash of a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenHash([u8; 32]);

impl TokenHash {
    /// Hashes the text of a token.
    pub fn of(token: &[u8]) -> Self {
        Self(*blake3::hash(token).as_bytes())
    }

    /// The token's public id, which is the start of the hash.
    pub fn id(&self) -> TokenId {
        TokenId(self.0.iter().take(8).fold(0, |id, byte| id << 8 | u64::from(*byte)))
    }

    /// Compares in constant time.
    pub fn matches(&self, other: &Self) -> bool {
        blake3::Hash::from_bytes(self.0) == blake3::Hash::from_bytes(other.0)
    }
}

/// The public name of a token: 16 hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TokenId(u64);

/// A text that is not a token's id. It is not repeated, because it may be a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the id of a token has 16 hexadecimal digits")]
pub struct TokenIdError;

impl fmt::Display for TokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for TokenId {
    type Err = TokenIdError;

    fn from_str(text: &str) -> Result<Self, TokenIdError> {
        u64::from_str_radix(text, 16).ok().filter(|_| text.len() == 16).map(Self).ok_or(TokenIdError)
    }
}

/// One token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// The hash of its text.
    pub hash: TokenHash,
    /// Its name in the audit log; not unique.
    pub name: Name,
    /// What it may do.
    pub access: Access,
    /// When it was created, by the leader's wall clock.
    pub created_at: LogicalTime,
    /// When it stops working, by each server's wall clock.
    pub expires_at: Option<LogicalTime>,
    /// Requests per second on each server.
    pub rate_limit: Option<u32>,
}

/// All tokens.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Tokens {
    pub(crate) by_id: CowMap<TokenId, Arc<Token>>,
    /// The tokens that end with a pool's worker.
    pub(crate) of_workers: CowMap<TaskManagerId, Vec<TokenId>>,
    pub(crate) election_owners: CowMap<ElectionName, BTreeSet<QueueName>>,
    pub(crate) is_bootstrapped: bool,
    /// The tokens of allocations. They count towards no limit, because an allocation has at most one.
    #[serde(with = "level_3")]
    pub(crate) of_work: CowMap<TokenId, Arc<Token>>,
    #[serde(with = "level_3")]
    pub(crate) of_allocations: CowMap<AllocationId, TokenId>,
    /// A deleted election counts towards the share of this queue until its lease has ended.
    #[serde(with = "level_3")]
    pub(crate) former_owners: CowMap<ElectionName, QueueName>,
}

impl Tokens {
    /// All tokens but those of allocations, expired ones included.
    pub fn all(&self) -> &CowMap<TokenId, Arc<Token>> {
        &self.by_id
    }

    /// The token with this hash.
    pub fn find(&self, hash: &TokenHash) -> Option<&Arc<Token>> {
        self.by_id
            .get(&hash.id())
            .or_else(|| self.of_work.get(&hash.id()))
            .filter(|token| token.hash.matches(hash))
    }

    /// The queues of the tenant that owns an election.
    pub fn owner_of(&self, election: &ElectionName) -> Option<&BTreeSet<QueueName>> {
        self.election_owners.get(election)
    }

    /// The elections of tenants, each with the queue towards whose share it counts.
    pub fn charged_elections(&self) -> impl Iterator<Item = (&ElectionName, &QueueName)> {
        let owned = self.election_owners.iter().filter_map(|(name, queues)| Some((name, queues.first()?)));
        owned.chain(&self.former_owners)
    }

    pub fn charged_election_count(&self) -> usize {
        self.election_owners.len() + self.former_owners.len()
    }

    /// Whether any token was ever created. That takes an admin, whose token may be in no state.
    pub fn is_bootstrapped(&self) -> bool {
        self.is_bootstrapped
    }
}
