//! People.

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

use crate::ids::{Name, QueueName};

/// The most jobs, and the most elections, that an answer names.
pub const NAMED_MAX: usize = 1_000;

pub(crate) fn optional_name<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Name>, D::Error> {
    Option::<String>::deserialize(deserializer)?
        .map(|text| Name::of_person(&text).map_err(D::Error::custom))
        .transpose()
}

/// A person.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct User {
    /// The name, which is the owner of the user's jobs.
    pub name: String,
    /// The queues of the user's logins as a tenant. The first is the default.
    pub queues: Vec<String>,
    /// The account under which a launcher with `as_owner` runs the user's work.
    pub unix_user: String,
    /// Whether the user is disabled, and so can have no token.
    pub disabled: bool,
}

/// A user, and everything that acts for that user.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct UserDetails {
    /// The user's record.
    #[serde(flatten)]
    pub user: User,
    /// The ids of the user's tokens, without the tokens of running work.
    pub tokens: Vec<String>,
    /// The ids of the user's open invitations.
    pub invitations: Vec<String>,
    /// The number of the user's jobs that wait or run.
    pub jobs_active: u64,
    /// The first 1,000 of them.
    pub jobs: Vec<String>,
    /// The user's running Flink clusters.
    pub applications: Vec<String>,
    /// The user's first 1,000 elections.
    pub elections: Vec<String>,
    /// The user's first 1,000 schedules.
    #[serde(default)]
    pub schedules: Vec<String>,
    /// The subject with which the user signs in at the identity provider.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sso_subject: Option<String>,
}

/// A change of a person. An absent member stays as it is.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct PatchUser {
    /// 1 to 64 queues. The user's logins get them, and the user's other tokens lose all other queues.
    #[schema(value_type = Option<Vec<String>>)]
    pub queues: Option<Vec<QueueName>>,
    /// The user's account on the machines.
    #[serde(deserialize_with = "optional_name")]
    #[schema(value_type = Option<String>)]
    pub unix_user: Option<Name>,
    /// `true` revokes the user's tokens and invitations, and pauses the user's schedules. `false` undoes none
    /// of that.
    pub disabled: Option<bool>,
    /// Whether to cancel the user's batches and delete the user's other jobs.
    pub cancel_jobs: bool,
    /// Lets the user sign in as this subject of the identity provider. It cannot be combined with other
    /// members.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 1_024)]
    pub sso_subject: Option<String>,
}
