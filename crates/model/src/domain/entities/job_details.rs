//! A job's owner, name and pinned images.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::domain::{JobId, Name, State};

/// What a job has beside its `Job`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobDetails {
    /// The user of the token that created it, or else that token's name.
    pub owner: Option<Name>,
    /// Whether the owner is a token's user.
    pub is_owned_by_user: bool,
    /// Whether only its owner and operators see the values of its variables.
    pub has_private_env: bool,
    /// Whether a request has got it launched work.
    pub has_run: bool,
    /// A text for people, which need not be unique.
    pub name: Option<Arc<str>>,
    /// The digest of each image that its work has named.
    pub images: BTreeMap<Arc<str>, Arc<str>>,
}

impl State {
    pub fn job_details(&self, id: &JobId) -> JobDetails {
        self.extension.jobs.get(id).map(|details| JobDetails::clone(details)).unwrap_or_default()
    }

    pub(crate) fn job_owner(&self, id: &JobId) -> Option<&Name> {
        self.extension.jobs.get(id)?.owner.as_ref()
    }

    pub fn pinned_digest(&self, job: &JobId, image: &str) -> Option<&Arc<str>> {
        self.extension.jobs.get(job)?.images.get(image)
    }

    pub fn has_private_env(&self, job: &JobId) -> bool {
        self.extension.jobs.get(job).is_some_and(|details| details.has_private_env)
    }
}
