//! The state's facts beyond the released types. Each table has the key of the entity that it extends, and
//! invariant I31 says that no entry outlives that entity.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::collections::cow_map::CowMap;
use crate::domain::token::{ALLOCATION_TOKEN_PREFIX, Token};
use crate::domain::{AllocationId, JobId, Name, State};

/// The parts of the state that feature level 4 added. Below it, all have their defaults.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(in crate::domain) struct Extension {
    /// A job without an entry has the default.
    pub(in crate::domain) jobs: CowMap<JobId, Arc<JobDetails>>,
}

/// What a job has beside its `Job`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobDetails {
    /// The name of the token that created it.
    pub owner: Option<Name>,
    /// A text for people, which need not be unique.
    pub name: Option<Arc<str>>,
}

impl State {
    pub(crate) fn job_details(&self, id: &JobId) -> JobDetails {
        self.extension.jobs.get(id).map(|details| JobDetails::clone(details)).unwrap_or_default()
    }

    /// The owner of the jobs that `token` creates. Launched work acts for the owner of its own job.
    pub(crate) fn owner_behind(&self, token: &Token) -> Option<Name> {
        let named = token.name.as_str().strip_prefix(ALLOCATION_TOKEN_PREFIX).and_then(|id| id.parse().ok());
        // An admin can give any token such a name.
        let allocation = named
            .map(AllocationId)
            .filter(|id| self.tokens().of_allocations.get(id) == Some(&token.hash.id()));
        match allocation.and_then(|id| self.allocations().get(&id)) {
            Some(slot) => self.job_details(&slot.job).owner,
            None => Some(token.name.clone()),
        }
    }
}
