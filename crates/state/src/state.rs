//! The replicated state and its queries.
//!
//! Everything that affects a later outcome is serialized, including counters, the clock and the idempotency
//! table. Derived indexes are rebuilt instead. Only this crate mutates the fields; the rules are in `apply`
//! and `check`.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::codec::{FeatureLevel, level_3, level_8};
use crate::election::Elections;
use crate::entities::access::credentials::Credentials;
use crate::entities::capacity::machine_kinds::MachineKinds;
use crate::entities::monitoring::usage::Ledger;
use crate::entities::workload::attempt::history::AttemptHistory;
use crate::formats::OldTables;
use crate::history::History;
use crate::idempotency::IdempotencyTable;
use crate::notifications::Outbox;
use crate::pool::Pools;
use crate::schedules::{Schedule, ScheduleName};
use crate::sso::Sso;
use crate::token::Tokens;
use crate::{
    Allocation, AllocationId, ChainHash, ClusterId, ClusterStore, CowMap, CowQueue, CowSet, Dates,
    EndedAllocation, Epoch, FencingToken, FilesId, FormerTimeout, Grant, Indexes, InputFile, Job, JobId,
    KeptCordons, LogicalTime, Outcome, Queue, QueueName, RequestKey, Revision, SessionNumber, SettingChanges,
    Settings, TaskManager, TaskManagerId,
};

/// The last values of everything that the state mints. None of them ever falls.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters {
    /// The last allocation.
    pub allocation: u64,
    /// The last fencing token.
    pub fencing_token: FencingToken,
    /// The last epoch, of TaskManagers and of jobs.
    pub epoch: Epoch,
    /// The last node id.
    pub node_id: u64,
}

/// A node that was given its id by this log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MintedNode {
    /// The id.
    pub node_id: u64,
    /// For which data directory.
    pub incarnation: uuid::Uuid,
    /// At which address.
    pub peer_addr: String,
}

/// The whole replicated state. A clone shares what neither side changes, so it is cheap.
///
/// The derived functions encode the tables that precede the remembered answers; see [`State::parts`].
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct State {
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) feature_level: FeatureLevel,
    pub(crate) revision: Revision,
    pub(crate) session: SessionNumber,
    pub(crate) session_node: u64,
    pub(crate) now: LogicalTime,
    pub(crate) dates: Dates,
    pub(crate) chain: ChainHash,
    pub(crate) counters: Counters,
    pub(crate) settings: Settings,

    pub(crate) task_managers: CowMap<TaskManagerId, Arc<TaskManager>>,
    /// The quarantined TaskManagers, by the end of their quarantine.
    pub(crate) quarantines: CowSet<(LogicalTime, TaskManagerId)>,
    pub(crate) kept_cordons: KeptCordons,
    pub(crate) pools: Pools,

    pub(crate) queues: BTreeMap<QueueName, Queue>,
    pub(crate) usage: Ledger,
    pub(crate) jobs: CowMap<JobId, Arc<Job>>,
    pub(crate) last_job_number: u64,
    /// The content of the uploads that have no files of their own. Equal uploads share one entry.
    pub(crate) inputs: CowMap<FilesId, Arc<[InputFile]>>,
    pub(crate) attempts: AttemptHistory,
    pub(crate) history: History,
    pub(crate) schedules: CowMap<ScheduleName, Arc<Schedule>>,
    #[serde(deserialize_with = "crate::entities::interning::allocations")]
    pub(crate) allocations: CowMap<AllocationId, Arc<Allocation>>,
    pub(crate) ended: CowQueue<Arc<EndedAllocation>>,

    pub(crate) tokens: Tokens,
    pub(crate) credentials: Credentials,
    pub(crate) sso: Sso,
    pub(crate) elections: Elections,
    pub(crate) outbox: Outbox,
    pub(crate) store: ClusterStore,
    pub(crate) last_backup_at: Option<LogicalTime>,

    // A snapshot has these four after the tables.
    #[serde(skip)]
    pub(crate) idempotency: IdempotencyTable,
    #[serde(skip)]
    pub(crate) minted_nodes: Vec<MintedNode>,
    #[serde(skip)]
    pub(crate) setting_changes: SettingChanges,
    #[serde(skip)]
    pub(crate) former_timeout: Option<FormerTimeout>,

    // These two are derived.
    #[serde(skip)]
    pub(crate) indexes: Indexes,
    #[serde(skip)]
    pub(crate) machine_kinds: MachineKinds,
}

/// The tables of a state, in the form of the level in use.
struct Tables<S>(S);

impl Serialize for Tables<&State> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if level_8::is_in_use() {
            State::serialize(self.0, serializer)
        } else {
            OldTables::from(self.0).serialize(serializer)
        }
    }
}

impl<'de> Deserialize<'de> for Tables<State> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if level_8::is_in_use() {
            return State::deserialize(deserializer).map(Self);
        }
        let state = OldTables::deserialize(deserializer)?.into_state();
        state.map(Self).ok_or_else(|| D::Error::custom("a table has an entry for an unknown entity"))
    }
}

impl Serialize for State {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (Tables(self), &self.idempotency, &self.minted_nodes).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for State {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (Tables::<Self>(tables), idempotency, minted_nodes) = Deserialize::deserialize(deserializer)?;
        Ok(Self { idempotency, minted_nodes, ..tables })
    }
}

/// The name of the queue that always exists.
pub const DEFAULT_QUEUE: &str = "default";

impl Default for State {
    fn default() -> Self {
        Self::new()
    }
}

impl State {
    /// The state before the first record: no cluster, default settings, the default queue without a maximum.
    pub fn new() -> Self {
        let default_queue = QueueName::new(DEFAULT_QUEUE).expect("the default queue has a valid name");
        Self {
            cluster: None,
            feature_level: FeatureLevel::default(),
            revision: Revision::default(),
            session: SessionNumber::default(),
            session_node: 0,
            now: LogicalTime::default(),
            dates: Dates::default(),
            chain: ChainHash::default(),
            counters: Counters::default(),
            settings: Settings::default(),
            task_managers: CowMap::new(),
            quarantines: CowSet::default(),
            kept_cordons: KeptCordons::default(),
            pools: Pools::default(),
            queues: BTreeMap::from([(default_queue, Queue::default())]),
            usage: Ledger::default(),
            jobs: CowMap::new(),
            last_job_number: 0,
            inputs: CowMap::new(),
            attempts: AttemptHistory::default(),
            history: History::default(),
            schedules: CowMap::new(),
            allocations: CowMap::new(),
            ended: CowQueue::default(),
            tokens: Tokens::default(),
            credentials: Credentials::default(),
            sso: Sso::default(),
            elections: Elections::default(),
            outbox: Outbox::default(),
            store: ClusterStore::default(),
            last_backup_at: None,
            idempotency: IdempotencyTable::default(),
            minted_nodes: Vec::new(),
            setting_changes: SettingChanges::default(),
            former_timeout: None,
            indexes: Indexes::default(),
            machine_kinds: MachineKinds::default(),
        }
    }

    /// A clone without the indexes: all that a snapshot needs, at the least cost. Not to be applied to.
    #[must_use]
    pub fn without_indexes(&self) -> Self {
        Self {
            cluster: self.cluster,
            feature_level: self.feature_level,
            revision: self.revision,
            session: self.session,
            session_node: self.session_node,
            now: self.now,
            dates: self.dates.clone(),
            chain: self.chain,
            counters: self.counters.clone(),
            settings: self.settings.clone(),
            task_managers: self.task_managers.clone(),
            quarantines: self.quarantines.clone(),
            kept_cordons: self.kept_cordons.clone(),
            pools: self.pools.clone(),
            queues: self.queues.clone(),
            usage: self.usage.clone(),
            jobs: self.jobs.clone(),
            last_job_number: self.last_job_number,
            inputs: self.inputs.clone(),
            attempts: self.attempts.clone(),
            history: self.history.clone(),
            schedules: self.schedules.clone(),
            allocations: self.allocations.clone(),
            ended: self.ended.clone(),
            tokens: self.tokens.clone(),
            credentials: self.credentials.clone(),
            sso: self.sso.clone(),
            elections: self.elections.clone(),
            outbox: self.outbox.clone(),
            store: self.store.clone(),
            last_backup_at: self.last_backup_at,
            idempotency: self.idempotency.without_index(),
            minted_nodes: self.minted_nodes.clone(),
            setting_changes: self.setting_changes.clone(),
            former_timeout: self.former_timeout,
            indexes: Indexes::default(),
            machine_kinds: self.machine_kinds.clone(),
        }
    }

    /// Keeps only what [`State::violations_since`] needs of an earlier state. The rest would soon be unshared
    /// memory.
    #[must_use]
    pub fn into_earlier(self) -> Self {
        let (ended, idempotency, indexes) = Default::default();
        Self { ended, idempotency, indexes, ..self }
    }

    /// A clone to take the place of an equal one, by [`State::take_place_of`]. Not to be applied to before.
    #[must_use]
    pub fn successor(&self) -> Self {
        Self { indexes: self.indexes.clone(), ..self.without_indexes() }
    }

    /// Swaps this [successor](State::successor) with `copy` if their revisions and chain hashes match, and
    /// returns whether it did. The key index stays in place: new keys spread over all of it, so `apply` would
    /// copy a shared index within a second.
    pub fn take_place_of(&mut self, copy: &mut Self) -> bool {
        let is_equal = (self.revision, self.chain) == (copy.revision, copy.chain)
            && self.idempotency.take_index_of(&mut copy.idempotency);
        if is_equal {
            std::mem::swap(self, copy);
        }
        is_equal
    }

    /// What a state encodes, in its order: what comes before the remembered answers, these, and what comes
    /// after them. They are most of a state, and encoded already.
    pub fn parts(&self) -> (impl Serialize, &IdempotencyTable, &[MintedNode]) {
        ((Tables(self), level_3::Field(&self.idempotency.sequences)), &self.idempotency, &self.minted_nodes)
    }

    /// The cluster, once the first session has begun.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.cluster
    }

    /// The formats and the behaviour that the cluster uses. It never falls.
    pub fn feature_level(&self) -> FeatureLevel {
        self.feature_level
    }

    /// Cordons and drains of TaskManagers that are not registered.
    pub fn kept_cordons(&self) -> &KeptCordons {
        &self.kept_cordons
    }

    /// The elections and their records.
    pub fn elections(&self) -> &Elections {
        &self.elections
    }

    /// The pools and their workers.
    pub fn pools(&self) -> &Pools {
        &self.pools
    }

    /// The access tokens.
    pub fn tokens(&self) -> &Tokens {
        &self.tokens
    }

    /// How many records have been applied.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The leadership session in force.
    pub fn session(&self) -> SessionNumber {
        self.session
    }

    /// The node that began the session in force.
    pub fn session_node(&self) -> u64 {
        self.session_node
    }

    /// The state's clock.
    pub fn now(&self) -> LogicalTime {
        self.now
    }

    /// Hash of everything that was ever applied.
    pub fn chain(&self) -> ChainHash {
        self.chain
    }

    /// The last minted values.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// The settings in force.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// When each setting was changed last.
    pub fn setting_changes(&self) -> &SettingChanges {
        &self.setting_changes
    }

    /// The heartbeat timeout from before it was last lowered, if ever. It is kept even when no lease relies
    /// on it.
    pub fn former_timeout(&self) -> Option<FormerTimeout> {
        self.former_timeout
    }

    /// The longest timeout on which a TaskManager may still rely.
    pub fn promised_timeout_ms(&self) -> u64 {
        let former = self.former_timeout.filter(|former| self.now <= former.until);
        former.map_or(0, |former| former.timeout_ms).max(self.settings.heartbeat_timeout_ms)
    }

    /// This state with what was encoded beside it; needed once after decoding a state.
    #[must_use]
    pub fn with(mut self, changes: SettingChanges, former_timeout: Option<FormerTimeout>) -> Self {
        (self.setting_changes, self.former_timeout) = (changes, former_timeout);
        self
    }

    /// All TaskManagers, lost ones included.
    pub fn task_managers(&self) -> &CowMap<TaskManagerId, Arc<TaskManager>> {
        &self.task_managers
    }

    /// All jobs, finished ones included.
    pub fn jobs(&self) -> &CowMap<JobId, Arc<Job>> {
        &self.jobs
    }

    /// All queues.
    pub fn queues(&self) -> &BTreeMap<QueueName, Queue> {
        &self.queues
    }

    /// All living allocations.
    pub fn allocations(&self) -> &CowMap<AllocationId, Arc<Allocation>> {
        &self.allocations
    }

    /// The last allocations that ended, oldest first.
    pub fn ended_allocations(&self) -> &CowQueue<Arc<EndedAllocation>> {
        &self.ended
    }

    /// Answers that are remembered.
    pub fn idempotency(&self) -> &IdempotencyTable {
        &self.idempotency
    }

    /// Nodes that this log gave an id.
    pub fn minted_nodes(&self) -> &[MintedNode] {
        &self.minted_nodes
    }

    /// What is derived from the rest.
    pub fn indexes(&self) -> &Indexes {
        &self.indexes
    }

    /// Derives the indexes anew; needed once after decoding a state.
    pub fn rebuild_indexes(&mut self) {
        self.rebuild_indexes_yielding(&|| ());
    }

    /// Like [`Self::rebuild_indexes`], but calls `yield_now` between small steps.
    pub fn rebuild_indexes_yielding(&mut self, yield_now: &dyn Fn()) {
        self.indexes = Indexes::rebuilt_yielding(self, yield_now);
    }

    /// When the next drain deadline, confirmation or tombstone is due, so that `Command::ExpireDue` has work.
    pub fn due_at(&self) -> Option<LogicalTime> {
        self.indexes.due_at(self)
    }

    /// A living allocation as answers show it.
    pub fn grant(&self, id: AllocationId) -> Option<Grant> {
        let allocation = self.allocations.get(&id)?;
        let task_manager = self.task_managers.get(&allocation.task_manager)?;
        Some(Grant::for_allocation(id, allocation, &task_manager.address))
    }

    /// What a TaskManager should hold, in the order of its slots.
    pub fn assigned(&self, id: &TaskManagerId) -> Vec<Grant> {
        let Some(task_manager) = self.task_managers.get(id) else { return Vec::new() };
        let grant = |id: &AllocationId| {
            Some(Grant::for_allocation(*id, self.allocations.get(id)?, &task_manager.address))
        };
        task_manager.slots.allocations().filter_map(grant).filter(|grant| !grant.is_stopping).collect()
    }

    /// An allocation that ended and is still remembered.
    pub fn ended_allocation(&self, id: AllocationId) -> Option<&EndedAllocation> {
        self.indexes.ended_by_id.get(&id).map(|ended| &**ended)
    }

    /// Whether this cluster ever minted the id, also if the allocation is long forgotten.
    pub fn was_ever_allocated(&self, id: AllocationId) -> bool {
        let counter = self.cluster.and_then(|cluster| id.counter_in(cluster));
        counter.is_some_and(|counter| (1..=self.counters.allocation).contains(&counter))
    }

    /// The answer that is remembered for `key`, or the refusal of a key that is reused or superseded.
    /// `None` means that the key is new.
    pub fn replay(&self, key: &RequestKey) -> Option<Outcome> {
        self.idempotency.replay(key)
    }
}
