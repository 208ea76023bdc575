//! The state's facts beyond the released types. Each table has the key of the entity that it extends, and
//! invariant I31 says that no entry outlives that entity.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::codec::{level_5, level_6};
use crate::collections::cow_map::CowMap;
use crate::collections::cow_set::CowSet;
use crate::domain::entities::attempt::history::AttemptHistory;
use crate::domain::entities::credentials::Credentials;
use crate::domain::entities::machine_health::MachineHealth;
use crate::domain::entities::machine_kinds::MachineKinds;
use crate::domain::entities::usage::Ledger;
use crate::domain::history::History;
use crate::domain::notifications::Outbox;
use crate::domain::schedules::{Schedule, ScheduleName};
use crate::domain::sso::Sso;
use crate::domain::{
    ClusterStore, Dates, FilesId, InputFile, JobDetails, JobId, LauncherRules, LogicalTime, PoolName,
    QueueLimits, QueueName, TaskManagerId,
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
    #[serde(with = "level_5")]
    pub(in crate::domain) history: History,
    #[serde(with = "level_5")]
    pub(in crate::domain) dates: Dates,
    #[serde(with = "level_6")]
    pub(in crate::domain) last_backup_at: Option<LogicalTime>,
    #[serde(with = "level_6")]
    pub(in crate::domain) store: ClusterStore,
    /// A queue without an entry has none.
    #[serde(with = "level_6")]
    pub(in crate::domain) queue_limits: CowMap<QueueName, Arc<QueueLimits>>,
    #[serde(with = "level_6")]
    pub(in crate::domain) schedules: CowMap<ScheduleName, Arc<Schedule>>,
    #[serde(with = "level_6")]
    pub(in crate::domain) outbox: Outbox,
    #[serde(with = "level_6")]
    pub(in crate::domain) sso: Sso,
    #[serde(skip)]
    pub(in crate::domain) machine_kinds: MachineKinds,
}

impl Extension {
    pub(in crate::domain) fn remove_job(&mut self, id: &JobId) {
        self.jobs.remove(id);
        self.attempts.remove_job(id);
    }
}
