//! People.

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

use super::ids::{Name, QueueName};

/// The most jobs, and the most elections, that an answer names.
pub const NAMED_MAX: usize = 1_000;

pub(super) fn optional_name<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Name>, D::Error> {
    Option::<String>::deserialize(deserializer)?
        .map(|text| Name::of_person(&text).map_err(D::Error::custom))
        .transpose()
}

/// A person.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct User {
    /// The owner of her jobs.
    pub name: String,
    /// The queues of her logins as a tenant. The first is her default.
    pub queues: Vec<String>,
    /// The account under which a launcher with `as_owner` runs her work.
    pub unix_user: String,
    /// Whether she can have no token.
    pub disabled: bool,
}

/// A person, and what acts for her.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct UserDetails {
    /// Her record.
    #[serde(flatten)]
    pub user: User,
    /// The ids of her tokens, without those of her work.
    pub tokens: Vec<String>,
    /// The ids of her open invitations.
    pub invitations: Vec<String>,
    /// The number of her jobs that wait or run.
    pub jobs_active: u64,
    /// The first 1,000 of them.
    pub jobs: Vec<String>,
    /// Her running Flink clusters.
    pub applications: Vec<String>,
    /// Her first 1,000 elections.
    pub elections: Vec<String>,
}

/// A change of a person. An absent member stays as it is.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct PatchUser {
    /// 1 to 64 queues. Her logins get them, and her other tokens lose all others.
    #[schema(value_type = Option<Vec<String>>)]
    pub queues: Option<Vec<QueueName>>,
    /// Her account on the machines.
    #[serde(deserialize_with = "optional_name")]
    #[schema(value_type = Option<String>)]
    pub unix_user: Option<Name>,
    /// `true` ends her tokens, her invitations and the tokens of her work. `false` brings none of them back.
    pub disabled: Option<bool>,
    /// Whether to cancel her batches and delete her other jobs.
    pub cancel_jobs: bool,
}
