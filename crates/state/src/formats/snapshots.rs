//! The state as the levels 1 to 7 store it.
//!
//! Those levels keep some facts of jobs, TaskManagers, pools and queues in tables of their own. The state's
//! hash covers the order of the fields, and a table has no entry with a default.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::codec::{FeatureLevel, level_2, level_4, level_5, level_6, level_8};
use crate::election::Elections;
use crate::entities::access::credentials::Credentials;
use crate::entities::monitoring::usage::Ledger;
use crate::entities::workload::attempt::history::AttemptHistory;
use crate::history::History;
use crate::notifications::Outbox;
use crate::pool::Pools;
use crate::schedules::{Schedule, ScheduleName};
use crate::sso::Sso;
use crate::token::Tokens;
use crate::{
    Allocation, AllocationId, ChainHash, ClusterId, ClusterStore, Counters, CowMap, CowQueue, CowSet, Dates,
    EndedAllocation, FilesId, InputFile, Job, JobId, KeptCordons, LauncherRules, LogicalTime, MachineHealth,
    Name, PoolName, Queue, QueueLimits, QueueName, Revision, SessionNumber, Settings, State, TaskManager,
    TaskManagerId,
};

/// All that precedes the remembered answers.
#[derive(Serialize, Deserialize)]
pub(crate) struct OldTables {
    cluster: Option<ClusterId>,
    revision: Revision,
    session: SessionNumber,
    session_node: u64,
    now: LogicalTime,
    chain: ChainHash,
    counters: Counters,
    settings: Settings,
    task_managers: CowMap<TaskManagerId, Arc<TaskManager>>,
    jobs: CowMap<JobId, Arc<Job>>,
    queues: BTreeMap<QueueName, Queue>,
    #[serde(deserialize_with = "crate::entities::interning::allocations")]
    allocations: CowMap<AllocationId, Arc<Allocation>>,
    ended: CowQueue<Arc<EndedAllocation>>,
    #[serde(with = "level_2")]
    since_2: SinceLevel2,
    #[serde(with = "level_4")]
    since_4: SinceLevel4,
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct SinceLevel2 {
    feature_level: FeatureLevel,
    kept_cordons: KeptCordons,
    elections: Elections,
    pools: Pools,
    tokens: Tokens,
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct SinceLevel4 {
    job_details: Vec<(JobId, JobDetails)>,
    attempts: AttemptHistory,
    machine_health: Vec<(TaskManagerId, Arc<MachineHealth>)>,
    quarantines: CowSet<(LogicalTime, TaskManagerId)>,
    launcher_rules: Vec<(TaskManagerId, Arc<LauncherRules>)>,
    pool_launcher_rules: Vec<(PoolName, Arc<LauncherRules>)>,
    inputs: CowMap<FilesId, Arc<[InputFile]>>,
    last_job_number: u64,
    credentials: Credentials,
    usage: Ledger,
    #[serde(with = "level_5")]
    history: History,
    #[serde(with = "level_5")]
    dates: Dates,
    #[serde(with = "level_6")]
    last_backup_at: Option<LogicalTime>,
    #[serde(with = "level_6")]
    store: ClusterStore,
    #[serde(with = "level_6")]
    queue_limits: Vec<(QueueName, QueueLimits)>,
    #[serde(with = "level_6")]
    schedules: CowMap<ScheduleName, Arc<Schedule>>,
    #[serde(with = "level_6")]
    outbox: Outbox,
    #[serde(with = "level_6")]
    sso: Sso,
}

/// The moved fields of a job.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct JobDetails {
    owner: Option<Name>,
    is_owned_by_user: bool,
    has_private_env: bool,
    has_run: bool,
    name: Option<Arc<str>>,
    images: BTreeMap<Arc<str>, Arc<str>>,
}

impl From<&Job> for JobDetails {
    fn from(job: &Job) -> Self {
        Self {
            owner: job.owner.clone(),
            is_owned_by_user: job.is_owned_by_user,
            has_private_env: job.has_private_env,
            has_run: job.has_run,
            name: job.name.clone(),
            images: job.images.clone(),
        }
    }
}

impl JobDetails {
    fn move_into(self, job: &mut Job) {
        (job.owner, job.is_owned_by_user) = (self.owner, self.is_owned_by_user);
        (job.has_private_env, job.has_run) = (self.has_private_env, self.has_run);
        (job.name, job.images) = (self.name, self.images);
    }
}

/// A job in the history. Below level 8, its details follow it.
pub(crate) struct StoredJob(pub(crate) Job);

impl Serialize for StoredJob {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if level_8::is_in_use() {
            return self.0.serialize(serializer);
        }
        (&self.0, JobDetails::from(&self.0)).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for StoredJob {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if level_8::is_in_use() {
            return Job::deserialize(deserializer).map(Self);
        }
        let (mut job, details): (Job, JobDetails) = Deserialize::deserialize(deserializer)?;
        details.move_into(&mut job);
        Ok(Self(job))
    }
}

/// The table with one field of these entities.
fn table<'a, K: Clone + 'a, E: 'a, V>(
    entities: impl IntoIterator<Item = (&'a K, &'a E)>,
    field: impl Fn(&E) -> Option<V>,
) -> Vec<(K, V)> {
    entities.into_iter().filter_map(|(key, entity)| field(entity).map(|value| (key.clone(), value))).collect()
}

fn unless_default<T: Default + PartialEq>(value: T) -> Option<T> {
    (value != T::default()).then_some(value)
}

impl From<&State> for OldTables {
    fn from(state: &State) -> Self {
        let since_2 = SinceLevel2 {
            feature_level: state.feature_level,
            kept_cordons: state.kept_cordons.clone(),
            elections: state.elections.clone(),
            pools: state.pools.clone(),
            tokens: state.tokens.clone(),
        };
        let since_4 = SinceLevel4 {
            job_details: table(&state.jobs, |job| unless_default(JobDetails::from(&**job))),
            attempts: state.attempts.clone(),
            machine_health: table(&state.task_managers, |known| known.machine_health.clone()),
            quarantines: state.quarantines.clone(),
            launcher_rules: table(&state.task_managers, |known| known.launcher_rules.clone()),
            pool_launcher_rules: table(state.pools.all(), |pool| pool.launcher_rules.clone()),
            inputs: state.inputs.clone(),
            last_job_number: state.last_job_number,
            credentials: state.credentials.clone(),
            usage: state.usage.clone(),
            history: state.history.clone(),
            dates: state.dates.clone(),
            last_backup_at: state.last_backup_at,
            store: state.store.clone(),
            queue_limits: table(&state.queues, |queue| unless_default(queue.limits.clone())),
            schedules: state.schedules.clone(),
            outbox: state.outbox.clone(),
            sso: state.sso.clone(),
        };
        Self {
            cluster: state.cluster,
            revision: state.revision,
            session: state.session,
            session_node: state.session_node,
            now: state.now,
            chain: state.chain,
            counters: state.counters.clone(),
            settings: state.settings.clone(),
            task_managers: state.task_managers.clone(),
            jobs: state.jobs.clone(),
            queues: state.queues.clone(),
            allocations: state.allocations.clone(),
            ended: state.ended.clone(),
            since_2,
            since_4,
        }
    }
}

impl OldTables {
    /// The state without its remembered answers. `None` if a table has an entry for an unknown entity.
    pub(crate) fn into_state(self) -> Option<State> {
        let Self { since_2, since_4, .. } = self;
        let mut state = State {
            cluster: self.cluster,
            revision: self.revision,
            session: self.session,
            session_node: self.session_node,
            now: self.now,
            chain: self.chain,
            counters: self.counters,
            settings: self.settings,
            task_managers: self.task_managers,
            jobs: self.jobs,
            queues: self.queues,
            allocations: self.allocations,
            ended: self.ended,
            feature_level: since_2.feature_level,
            kept_cordons: since_2.kept_cordons,
            elections: since_2.elections,
            pools: since_2.pools,
            tokens: since_2.tokens,
            attempts: since_4.attempts,
            quarantines: since_4.quarantines,
            inputs: since_4.inputs,
            last_job_number: since_4.last_job_number,
            credentials: since_4.credentials,
            usage: since_4.usage,
            history: since_4.history,
            dates: since_4.dates,
            last_backup_at: since_4.last_backup_at,
            store: since_4.store,
            schedules: since_4.schedules,
            outbox: since_4.outbox,
            sso: since_4.sso,
            ..State::new()
        };

        for (id, details) in since_4.job_details {
            details.move_into(Arc::make_mut(state.jobs.get_mut(&id)?));
        }
        for (id, health) in since_4.machine_health {
            Arc::make_mut(state.task_managers.get_mut(&id)?).machine_health = Some(health);
        }
        for (id, rules) in since_4.launcher_rules {
            Arc::make_mut(state.task_managers.get_mut(&id)?).launcher_rules = Some(rules);
        }
        for (name, rules) in since_4.pool_launcher_rules {
            state.pools.by_name.get_mut(&name)?.launcher_rules = Some(rules);
        }
        for (name, limits) in since_4.queue_limits {
            state.queues.get_mut(&name)?.limits = limits;
        }
        Some(state)
    }
}
