//! The state's facts beyond the released types. Each table has the key of the entity that it extends, and
//! invariant I31 says that no entry outlives that entity.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::attempts::{AttemptHistory, JobAttempts};
use super::credentials::Credentials;
use super::machines::MachineHealth;
use super::usage::Ledger;
use crate::collections::cow_map::CowMap;
use crate::collections::cow_set::CowSet;
use crate::domain::{
    FilesId, InputFile, Job, JobId, LauncherRules, LogicalTime, Name, PoolName, QueueName, State,
    TaskManagerId,
};

/// The parts of the state that feature level 4 added. Below it, all have their defaults.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(in crate::domain) struct Extension {
    /// A job without an entry has the default.
    pub(in crate::domain) jobs: CowMap<JobId, Arc<JobDetails>>,
    pub(in crate::domain) attempts: AttemptHistory,
    pub(in crate::domain) machines: CowMap<TaskManagerId, Arc<MachineHealth>>,
    /// The quarantined `machines`, by the end of their quarantine.
    pub(in crate::domain) quarantines: CowSet<(LogicalTime, TaskManagerId)>,
    pub(in crate::domain) launchers: CowMap<TaskManagerId, Arc<LauncherRules>>,
    /// Those of each pool's last worker.
    pub(in crate::domain) pool_launchers: CowMap<PoolName, Arc<LauncherRules>>,
    /// The content of the uploads that have no files of their own. Equal uploads share one entry.
    pub(in crate::domain) inputs: CowMap<FilesId, Arc<[InputFile]>>,
    pub(in crate::domain) last_job_number: u64,
    pub(in crate::domain) credentials: Credentials,
    pub(in crate::domain) usage: Ledger,
}

impl Extension {
    pub(in crate::domain) fn remove_job(&mut self, id: &JobId) {
        self.jobs.remove(id);
        self.attempts.remove_job(id);
    }
}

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
    pub(crate) fn attempts_of(&self, id: &JobId) -> Option<&JobAttempts> {
        self.extension.attempts.by_job.get(id).map(Arc::as_ref)
    }

    pub(crate) fn machine_health(&self, id: &TaskManagerId) -> Option<&MachineHealth> {
        self.extension.machines.get(id).map(Arc::as_ref)
    }

    pub(crate) fn launchers_of(&self, id: &TaskManagerId) -> Option<&LauncherRules> {
        self.extension.launchers.get(id).map(Arc::as_ref)
    }

    pub(crate) fn launchers_of_pool(&self, name: &PoolName) -> Option<&LauncherRules> {
        self.extension.pool_launchers.get(name).map(Arc::as_ref)
    }

    /// The files of one upload of `job`.
    pub(crate) fn input_files<'a>(&'a self, job: &'a Job, id: FilesId) -> Option<&'a [InputFile]> {
        let upload = job.uploads.get(&id)?;
        Some(if upload.is_shared() { self.extension.inputs.get(&id)? } else { &upload.files })
    }

    /// Whether these files already count against the limits of `queue`.
    pub(crate) fn has_input_files(&self, queue: &QueueName, id: FilesId) -> bool {
        self.indexes.input_users.get(&id).is_some_and(|queues| queues.contains_key(queue))
    }

    /// The TaskManagers that fail a check or are blamed.
    pub(crate) fn doubtful_machines(&self) -> impl Iterator<Item = (&TaskManagerId, &MachineHealth)> {
        self.extension.machines.iter().map(|(id, health)| (id, &**health))
    }

    pub(crate) fn job_details(&self, id: &JobId) -> JobDetails {
        self.extension.jobs.get(id).map(|details| JobDetails::clone(details)).unwrap_or_default()
    }

    pub(crate) fn pinned_digest(&self, job: &JobId, image: &str) -> Option<&Arc<str>> {
        self.extension.jobs.get(job)?.images.get(image)
    }

    pub(crate) fn has_private_env(&self, job: &JobId) -> bool {
        self.extension.jobs.get(job).is_some_and(|details| details.has_private_env)
    }
}
