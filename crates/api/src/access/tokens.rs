//! Tokens and roles.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use slotkeeper_state::token::TokenHash;
use utoipa::ToSchema;

use crate::ids::{Name, QueueName, Revision, TaskManagerId};
use crate::tolerant::{self, Fallback};
use crate::units::{DurationText, Timestamp};

/// The text of a token. `Debug` and errors never show it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Secret(String);

/// A text that cannot be a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a token has 32 to 256 visible ASCII characters and no spaces")]
pub struct SecretError;

impl Secret {
    /// A new token of 256 random bits.
    pub fn generate() -> Self {
        Self(format!("sk_{}", hex::encode(rand::random::<[u8; 32]>())))
    }

    /// Whether it has the form of a token that Slotkeeper has made. Other systems' keys begin with `sk_` too.
    pub fn is_generated(&self) -> bool {
        let random = self.0.strip_prefix("sk_").and_then(|rest| rest.split('.').next());
        random.is_some_and(|digits| digits.len() == 64 && digits.bytes().all(|byte| byte.is_ascii_hexdigit()))
    }

    /// A token that names its allocation, so that the leader can ask for it at its first use.
    pub fn generate_deferred(allocation: uuid::Uuid) -> Self {
        Self(format!("{}.{allocation}", Self::generate().0))
    }

    /// The allocation that a text of [`Self::generate_deferred`] names.
    pub fn deferred_for(text: &[u8]) -> Option<uuid::Uuid> {
        uuid::Uuid::try_parse_ascii(text.trim_ascii().last_chunk::<37>()?.strip_prefix(b".")?).ok()
    }

    /// The text, for a header or for the token's owner.
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// The token's public id.
    pub fn token_id(&self) -> String {
        self.hash().id().to_string()
    }

    pub fn hash(&self) -> TokenHash {
        TokenHash::of(self.0.as_bytes())
    }
}

impl FromStr for Secret {
    type Err = SecretError;

    /// Ignores a byte order mark and surrounding white space, which files and variables often have.
    fn from_str(text: &str) -> Result<Self, SecretError> {
        let text = text.trim_start_matches('\u{feff}').trim();
        let is_valid = (32..=256).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic());
        is_valid.then(|| Self(text.to_owned())).ok_or(SecretError)
    }
}

impl TryFrom<String> for Secret {
    type Error = SecretError;

    fn try_from(text: String) -> Result<Self, SecretError> {
        text.parse()
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// What a token may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Role {
    /// Reads everything but tokens and backups.
    Viewer,
    /// Uses its queues, with their jobs, elections and events.
    Tenant,
    /// Acts as one TaskManager.
    Worker,
    /// Everything but tokens, members and backups.
    Operator,
    /// Everything.
    Admin,
}

impl Role {
    /// All roles.
    pub const ALL: [Self; 5] = [Self::Viewer, Self::Tenant, Self::Worker, Self::Operator, Self::Admin];

    /// Its name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Tenant => "tenant",
            Self::Worker => "worker",
            Self::Operator => "operator",
            Self::Admin => "admin",
        }
    }
}

impl Fallback for Role {
    const FALLBACK: Self = Self::Viewer;
}

/// A request for a token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct CreateToken {
    /// Its name in the audit log.
    #[schema(value_type = String)]
    pub name: Name,
    /// What it may do.
    pub role: Role,
    /// For a tenant: its queues, each with the queues below it. At most 64.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub queues: Vec<QueueName>,
    /// For a worker: its TaskManager.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub task_manager_id: Option<TaskManagerId>,
    /// Lifetime of the token; by default until it is revoked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, example = "24h")]
    pub ttl: Option<DurationText>,
    /// Requests per second on each server; by default no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate_limit: Option<u32>,
    /// The person who owns the jobs that it creates, and as whom a launcher with `as_owner` runs them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    #[serde(deserialize_with = "super::users::optional_name")]
    pub user: Option<Name>,
    /// The token's text, made by the caller from at least 128 random bits. With it, a retry is safe. By
    /// default the server makes one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub token: Option<Secret>,
}

impl CreateToken {
    /// A request with a new random text, so that a retry creates no second token.
    pub fn new(name: Name, role: Role) -> Self {
        let token = Some(Secret::generate());
        Self {
            name,
            role,
            queues: Vec::new(),
            task_manager_id: None,
            ttl: None,
            rate_limit: None,
            user: None,
            token,
        }
    }
}

/// An agent's request for the token of a process that it is about to launch.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateAllocationToken {
    /// The registered process of the TaskManager.
    #[schema(value_type = String)]
    pub session_id: crate::ids::TaskManagerSession,
    /// An allocation with `launch` on this TaskManager.
    pub allocation_id: uuid::Uuid,
    /// The token's text, made by the agent from at least 128 random bits.
    #[schema(value_type = String)]
    pub token: Secret,
}

/// A request for the first admin token.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Bootstrap {
    /// As in a request for any token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub token: Option<Secret>,
}

impl Bootstrap {
    pub fn new(token: Secret) -> Self {
        Self { token: Some(token) }
    }
}

/// A token, without its text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct TokenDetails {
    /// Its public id.
    pub token_id: String,
    /// Its name in the audit log.
    pub name: String,
    /// What it may do.
    #[serde(deserialize_with = "tolerant::value")]
    pub role: Role,
    /// A tenant's queues.
    #[serde(default)]
    #[schema(value_type = Vec<String>)]
    pub queues: Vec<QueueName>,
    /// A worker's TaskManager.
    #[schema(value_type = Option<String>)]
    pub task_manager_id: Option<TaskManagerId>,
    /// When it was created.
    #[schema(value_type = String, format = DateTime)]
    pub created_at: Timestamp,
    /// When it stops working.
    #[schema(value_type = Option<String>, format = DateTime)]
    pub expires_at: Option<Timestamp>,
    /// Requests per second on each server.
    pub rate_limit: Option<u32>,
    /// The person who owns the jobs that it creates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The queue of a tenant's jobs that name none, unless that is `default`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub default_queue: Option<QueueName>,
}

/// A new token. No later answer has its text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct TokenCreated {
    /// The text for `Authorization: Bearer`.
    #[schema(value_type = String)]
    pub token: Secret,
    /// The token's id, role and limits.
    #[serde(flatten)]
    pub details: TokenDetails,
}

impl TokenCreated {
    pub fn new(token: Secret, details: TokenDetails) -> Self {
        Self { token, details }
    }
}

/// A token is revoked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct TokenRevoked {
    /// Its id.
    pub token_id: String,
    /// The revision of the change.
    #[schema(value_type = u64)]
    pub revision: Revision,
}

impl TokenRevoked {
    pub fn new(token_id: String, revision: Revision) -> Self {
        Self { token_id, revision }
    }
}
