//! The replicated store: every server keeps a copy of every object, outside the log.
//!
//! - A key names its content, so any intact copy of an object is the right one.
//! - A write succeeds once a majority of the voters has synced it. So "missing" needs a majority's word.
//! - A server takes changes only from the leader of its own term.
//! - The voters change only when every majority of the new ones would still find every object.
//!
//! `objects` has the calls, `quorum` sends them as `requests`, and `local` answers them from a `disk`. The
//! leader's `tracker` knows what each copy may lack, and `repair` sends that. `scrub` looks for damage, and
//! `gate` delays a change of the voters.

mod disk;
mod gate;
pub(crate) mod local;
pub(crate) mod messages;
mod objects;
mod quorum;
mod repair;
mod requests;
mod scrub;
mod tracker;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use slotkeeper_base::sync::locked;
use slotkeeper_state::StorePlace;
use tokio::sync::{Notify, RwLock};
use uuid::Uuid;

pub use self::disk::{Content, Object, Room, StoreDisk};
use self::local::LocalCopy;
use self::messages::{Answer, Operation};
pub use self::objects::{Lookup, Page};
use self::tracker::Tracker;
pub use self::tracker::{CopyReport, StoreReport};
use crate::Consensus;
use crate::replica::Replica;
use crate::rpc::client::Peers;
use crate::types::Raft;

/// Only a history file with one very large job exceeds a few MiB.
pub const OBJECT_BYTES_MAX: usize = 64 << 20;
pub const PAGE_OBJECTS_MAX: u32 = 4_096;
/// A server remembers so many damaged objects. Later reads find the others again.
const DAMAGED_KEYS_MAX: usize = 1_000;

/// Why a call to a store has failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    #[error("{0}")]
    Unavailable(String),
    /// No majority of the servers has room.
    #[error("{0}")]
    Full(String),
    #[error("only the leader uses the store")]
    NotLeader,
}

/// One server's part in the replication. Clones share it.
#[derive(Clone)]
pub struct Replication {
    shared: Arc<Shared>,
}

/// The replicated store with one id.
#[derive(Clone)]
pub struct ReplicatedStore {
    shared: Arc<Shared>,
    store_id: Uuid,
}

pub(crate) struct Shared {
    raft: Raft,
    peers: Peers,
    replica: Replica,
    local: Arc<LocalCopy>,
    page_objects: u32,
    turns: Mutex<BTreeMap<u64, Arc<requests::Turns>>>,
    tracker: Mutex<Tracker>,
    /// Each write shares it, and a change of the voters takes it alone.
    writes: Arc<RwLock<()>>,
    /// The ticket of the last removal. It is locked during a removal.
    last_ticket: tokio::sync::Mutex<u64>,
    /// Ends the pauses of the repair.
    urgency: Notify,
}

impl Replication {
    /// From now on, the server answers its peers from `disk`. `setting` is its option `store`. A message of a
    /// listing has `page_objects` objects. Call it once.
    pub fn new(
        consensus: &Consensus,
        disk: Arc<dyn StoreDisk>,
        setting: Option<String>,
        page_objects: u32,
    ) -> Self {
        let node = &consensus.shared;
        let local = Arc::new(LocalCopy::new(node.engine.0.clone(), disk, setting));
        let shared = Arc::new(Shared {
            raft: node.engine.0.clone(),
            peers: node.peers.clone(),
            replica: node.replica.clone(),
            local: Arc::clone(&local),
            page_objects: page_objects.clamp(1, PAGE_OBJECTS_MAX),
            turns: Mutex::default(),
            tracker: Mutex::default(),
            writes: Arc::default(),
            last_ticket: tokio::sync::Mutex::default(),
            urgency: Notify::new(),
        });

        let _ = node.server.store.set(local);
        let _ = node.membership.store.set(Arc::clone(&shared));
        Self { shared }
    }

    pub fn store(&self, store_id: Uuid) -> ReplicatedStore {
        ReplicatedStore { shared: Arc::clone(&self.shared), store_id }
    }

    /// The cluster's store, if it is a replicated one.
    pub fn current(&self) -> Option<ReplicatedStore> {
        let record = self.shared.replica.read().store().record().cloned()?;
        (record.place == StorePlace::Replicated).then(|| self.store(record.id))
    }

    pub fn has_one_voter(&self) -> bool {
        self.store(Uuid::nil()).view().voters().len() == 1
    }

    /// Tells the leader which store this server finds at the place of its option `store`.
    pub fn note_seen_id(&self, id: Option<Uuid>) {
        *locked(&self.shared.local.seen_id) = id;
    }

    /// The other voters that have not found this store at the place of their option `store`. A silent
    /// minority does not count.
    pub async fn voters_without(&self, id: Uuid) -> Vec<u64> {
        let mut settings = self.settings().await;
        settings.retain(|node_id, (_, seen)| *node_id != self.shared.peers.node_id() && *seen != Some(id));
        settings.into_keys().collect()
    }

    /// Each voter's option `store`; `None` if it has none. A silent minority is left out.
    pub async fn settings_of_voters(&self) -> Vec<Option<String>> {
        self.settings().await.into_values().map(|(setting, _)| setting).collect()
    }

    async fn settings(&self) -> BTreeMap<u64, (Option<String>, Option<Uuid>)> {
        let store = self.store(Uuid::nil());
        let view = store.view();
        let mut replies = store.ask_all(&view, &view.voters(), &Operation::Setting).await;
        let has_majority = replies.have_majority(&view);

        let setting_of = |node_id| match replies.answers.remove(&node_id).map(|reply| reply.answer) {
            Some(Answer::Setting(setting, seen)) => Some((node_id, (setting, seen))),
            _ if has_majority => None,
            _ => Some((node_id, (None, None))),
        };
        view.voters().into_iter().filter_map(setting_of).collect()
    }
}
