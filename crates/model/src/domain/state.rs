//! The replicated state and its queries.
//!
//! Everything that affects a later outcome is serialized, including counters, the clock and the idempotency
//! table. Derived indexes are rebuilt instead. Only `domain` mutates the fields; the rules are in `apply` and
//! `check`.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::allocation::{Allocation, EndedAllocation};
use super::command::RequestKey;
use super::election::Elections;
use super::entities::cordons::KeptCordons;
use super::extension::state::Extension;
use super::idempotency::IdempotencyTable;
use super::ids::{
    AllocationId, ClusterId, Epoch, FencingToken, JobId, LogicalTime, QueueName, Revision, SessionNumber,
    TaskManagerId,
};
use super::indexes::Indexes;
use super::job::Job;
use super::outcome::{ChainHash, Grant, Outcome};
use super::pool::Pools;
use super::queue::Queue;
use super::settings::{FormerTimeout, SettingChanges, Settings};
use super::task_manager::TaskManager;
use super::token::Tokens;
use crate::codec::{FeatureLevel, level_2, level_3, level_4};
use crate::collections::cow_map::CowMap;
use crate::collections::cow_queue::CowQueue;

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

/// The parts of the state that feature level 2 added. At level 1 all have their defaults.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Level2 {
    pub(super) feature_level: FeatureLevel,
    pub(super) kept_cordons: KeptCordons,
    pub(super) elections: Elections,
    pub(super) pools: Pools,
    pub(super) tokens: Tokens,
}

/// The whole replicated state. A clone shares what neither side changes, so it is cheap.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct State {
    pub(super) cluster: Option<ClusterId>,
    pub(super) revision: Revision,
    pub(super) session: SessionNumber,
    pub(super) session_node: u64,
    pub(super) now: LogicalTime,
    pub(super) chain: ChainHash,
    pub(super) counters: Counters,
    pub(super) settings: Settings,
    pub(super) task_managers: CowMap<TaskManagerId, Arc<TaskManager>>,
    pub(super) jobs: CowMap<JobId, Arc<Job>>,
    pub(super) queues: BTreeMap<QueueName, Queue>,
    #[serde(deserialize_with = "super::entities::interning::allocations")]
    pub(super) allocations: CowMap<AllocationId, Arc<Allocation>>,
    pub(super) ended: CowQueue<Arc<EndedAllocation>>,
    #[serde(with = "level_2")]
    pub(super) level_2: Level2,
    #[serde(with = "level_4")]
    pub(super) extension: Extension,
    pub(super) idempotency: IdempotencyTable,
    pub(super) minted_nodes: Vec<MintedNode>,
    /// Encoded beside the state (`replica/format.rs`), so that states of earlier logs keep their bytes and
    /// hashes.
    #[serde(skip)]
    pub(super) setting_changes: SettingChanges,
    /// Encoded beside the state, too.
    #[serde(skip)]
    pub(super) former_timeout: Option<FormerTimeout>,
    #[serde(skip)]
    pub(super) indexes: Indexes,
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
            revision: Revision::default(),
            session: SessionNumber::default(),
            session_node: 0,
            now: LogicalTime::default(),
            chain: ChainHash::default(),
            counters: Counters::default(),
            settings: Settings::default(),
            task_managers: CowMap::new(),
            jobs: CowMap::new(),
            queues: BTreeMap::from([(default_queue, Queue::default())]),
            allocations: CowMap::new(),
            ended: CowQueue::default(),
            level_2: Level2::default(),
            extension: Extension::default(),
            idempotency: IdempotencyTable::default(),
            minted_nodes: Vec::new(),
            setting_changes: SettingChanges::default(),
            former_timeout: None,
            indexes: Indexes::default(),
        }
    }

    /// A clone without the indexes: all that a snapshot needs, at the least cost. Not to be applied to.
    #[must_use]
    pub fn without_indexes(&self) -> Self {
        Self {
            cluster: self.cluster,
            revision: self.revision,
            session: self.session,
            session_node: self.session_node,
            now: self.now,
            chain: self.chain,
            counters: self.counters.clone(),
            settings: self.settings.clone(),
            task_managers: self.task_managers.clone(),
            jobs: self.jobs.clone(),
            queues: self.queues.clone(),
            allocations: self.allocations.clone(),
            ended: self.ended.clone(),
            level_2: self.level_2.clone(),
            extension: self.extension.clone(),
            idempotency: self.idempotency.without_index(),
            minted_nodes: self.minted_nodes.clone(),
            setting_changes: self.setting_changes.clone(),
            former_timeout: self.former_timeout,
            indexes: Indexes::default(),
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
        // All fields are named, so that a new one can not be forgotten. Tuples and structs add nothing to
        // what they hold.
        let Self {
            cluster,
            revision,
            session,
            session_node,
            now,
            chain,
            counters,
            settings,
            task_managers,
            jobs,
            queues,
            allocations,
            ended,
            level_2: added,
            extension,
            idempotency,
            minted_nodes,
            // These two come beside the state, and what is derived is not encoded.
            setting_changes: _,
            former_timeout: _,
            indexes: _,
        } = self;
        let small = (cluster, revision, session, session_node, now, chain, counters, settings);
        let later = (level_2::Field(added), level_4::Field(extension));
        let before = (small, (task_managers, jobs, queues, allocations, ended), later);
        ((before, level_3::Field(&idempotency.sequences)), idempotency, minted_nodes.as_slice())
    }

    /// The cluster, once the first session has begun.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.cluster
    }

    /// The formats and the behaviour that the cluster uses. It never falls.
    pub fn feature_level(&self) -> FeatureLevel {
        self.level_2.feature_level
    }

    /// Cordons and drains of TaskManagers that are not registered.
    pub fn kept_cordons(&self) -> &KeptCordons {
        &self.level_2.kept_cordons
    }

    /// The elections and their records.
    pub fn elections(&self) -> &Elections {
        &self.level_2.elections
    }

    /// The pools and their workers.
    pub fn pools(&self) -> &Pools {
        &self.level_2.pools
    }

    /// The access tokens.
    pub fn tokens(&self) -> &Tokens {
        &self.level_2.tokens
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
        Some(Grant::of(id, allocation, &task_manager.address))
    }

    /// What a TaskManager should hold, in the order of its slots.
    pub fn assigned(&self, id: &TaskManagerId) -> Vec<Grant> {
        let Some(task_manager) = self.task_managers.get(id) else { return Vec::new() };
        let grant =
            |id: &AllocationId| Some(Grant::of(*id, self.allocations.get(id)?, &task_manager.address));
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
