//! Invitations, and the tokens that invited workers renew.

mod line;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub use self::line::{InvitationLine, LineError};
use super::tokens::{Role, Secret, TokenDetails};
use crate::ids::{Name, QueueName, TaskManagerId};
use crate::units::{DurationText, Timestamp};

pub const INVITATION_TTL: DurationText = DurationText { ms: 86_400_000 };

/// Who may accept an invitation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum InvitationKind {
    /// Any number of servers.
    Server,
    /// Any number of workers.
    Worker,
    /// One person.
    User,
}

impl InvitationKind {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Worker => "worker",
            Self::User => "user",
        }
    }
}

/// A request for an invitation.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateInvitation {
    /// Who may accept it.
    pub kind: InvitationKind,
    /// For a user: the `user` of the token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    #[serde(deserialize_with = "super::users::optional_name")]
    pub user: Option<Name>,
    /// For a user: the role of the token; by default `tenant`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<Role>,
    /// For a tenant: its queues. At most 64.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub queues: Vec<QueueName>,
    /// How long the invitation is valid; by default 24 hours.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub ttl: Option<DurationText>,
    /// At least 128 random bits, in hexadecimal. It makes a retry safe. By default the server makes one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub secret: Option<Secret>,
}

/// An invitation, without its secret.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct InvitationDetails {
    /// Its public id.
    pub invitation_id: String,
    /// `server`, `worker` or `user`.
    pub kind: String,
    /// The name of a person's token.
    pub name: Option<String>,
    /// The role of a person's token.
    #[serde(default, deserialize_with = "crate::tolerant::value_if_known")]
    pub role: Option<Role>,
    /// A tenant's queues.
    #[schema(value_type = Vec<String>)]
    pub queues: Vec<QueueName>,
    /// `open`, `used`, `revoked` or `expired`.
    pub status: String,
    /// How often it was accepted.
    pub uses: u64,
    /// When it was created.
    #[schema(value_type = String, format = DateTime)]
    pub created_at: Timestamp,
    /// When it stops working.
    #[schema(value_type = String, format = DateTime)]
    pub expires_at: Timestamp,
}

/// A new invitation. No later answer has its line.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct InvitationCreated {
    /// The line for the invitee: addresses, the CA's fingerprint and the secret.
    pub invitation: String,
    /// What it gives.
    #[serde(flatten)]
    pub details: InvitationDetails,
}

/// Accepts an invitation. The same request again gets the same answer.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AcceptInvitation {
    /// What the caller is.
    pub kind: InvitationKind,
    /// The invitation's secret.
    #[schema(value_type = String)]
    pub secret: Secret,
    /// The caller's future token, made from at least 128 random bits.
    #[schema(value_type = String)]
    pub token: Secret,
    /// For a worker: its id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub task_manager_id: Option<TaskManagerId>,
    /// For a worker: a second random text, with which it renews its token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub renewal_key: Option<Secret>,
    /// For a server: its advertised API address, which names its token in the audit log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_addr: Option<String>,
}

impl AcceptInvitation {
    pub fn new(line: &InvitationLine, token: Secret) -> Self {
        let secret = line.secret.clone();
        Self { kind: line.kind, secret, token, task_manager_id: None, renewal_key: None, api_addr: None }
    }
}

/// What an invitee needs to reach the cluster.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct InvitationAccepted {
    /// The token that the request has named.
    pub details: TokenDetails,
    /// The API addresses of the members.
    pub servers: Vec<String>,
    /// The cluster's CAs.
    pub ca_pem: String,
    /// For a server: the CA's key, with which it signs its own certificates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_key_pem: Option<String>,
}

/// An invited worker's request for its next token.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RenewToken {
    /// The key with which it accepted its invitation.
    #[schema(value_type = String)]
    pub renewal_key: Secret,
    /// The next token, made from at least 128 random bits.
    #[schema(value_type = String)]
    pub token: Secret,
}

/// Where clients reach the cluster.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ClusterServers {
    /// The advertised API addresses of the members.
    pub servers: Vec<String>,
}
