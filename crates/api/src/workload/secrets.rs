//! JSON types for the secrets of jobs. The store keeps each value, and the replicated state only its id.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

use super::work_files::StoredDir;
use crate::ids::JobId;

/// Size of a secret.
pub const SECRET_BYTES_MAX: usize = 64 << 10;
/// Secrets of a job.
pub const SECRETS_MAX: usize = 64;

/// By the names of their variables.
pub type StoredSecrets = BTreeMap<String, StoredSecret>;

/// The value of a secret variable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct EnvFile {
    /// The answer of `POST /v1/store/secrets`.
    pub secret_id: String,
    /// The file on the submitter's machine. Clients leave it out of a folder that they upload for the job
    /// later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 4_096)]
    pub path: Option<String>,
}

impl EnvFile {
    /// Names an uploaded secret.
    pub fn new(secret_id: String) -> Self {
        Self { secret_id, path: None }
    }
}

/// Reads the secrets of an answer, and ignores unknown members.
pub(crate) fn tolerant<'de, D: Deserializer<'de>>(from: D) -> Result<BTreeMap<String, EnvFile>, D::Error> {
    #[derive(Deserialize)]
    struct Reader {
        secret_id: String,
        path: Option<String>,
    }

    let read = BTreeMap::<String, Reader>::deserialize(from)?.into_iter();
    Ok(read.map(|(name, Reader { secret_id, path })| (name, EnvFile { secret_id, path })).collect())
}

/// A secret as a launch names it. Its JSON is also that of a [`StoredDir`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StoredSecret {
    #[serde(flatten)]
    pub dir: StoredDir,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
}

/// The secrets as an answer shows them.
pub(crate) fn env_files(secrets: StoredSecrets) -> BTreeMap<String, EnvFile> {
    let shown = |secret: StoredSecret| EnvFile { secret_id: secret.dir.id.to_string(), path: secret.path };
    secrets.into_iter().map(|(name, secret)| (name, shown(secret))).collect()
}

/// A value to store. It has no `Debug`, so that no log can get it.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewSecret {
    /// A text of 1 byte to 64 KiB, without NUL.
    #[schema(min_length = 1, max_length = 65_536)]
    pub value: String,
    /// If this job runs, its owner owns the secret, in place of the caller.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub job_id: Option<JobId>,
}

/// A value in the store.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct SecretStored {
    /// Names it in the `env_files` of work in the same queue. It says nothing about the value.
    pub secret_id: String,
    /// The person who alone may use it. A token without a `user` stores for its whole queue.
    pub owner: Option<String>,
}

/// The secrets of one process.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct SecretVariables {
    /// Their values by their names.
    pub env: BTreeMap<String, String>,
}
