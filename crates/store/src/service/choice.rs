//! Which store a server uses, by its own option `store` and the cluster's record.
//!
//! | The cluster's record | The option `store` | The server uses |
//! |---|---|---|
//! | names a store | not given | the recorded store |
//! | names a store | of the same kind | the recorded store, by the option's path |
//! | names a store | another kind, or `off` | none, until the leader has changed the store |
//! | undecided, or missing | not `off` | none, until the leader has recorded one |
//!
//! A missing record stays missing if the cluster has several servers and their option is not given.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Mutex;

use slotkeeper_base::sync::locked;
use slotkeeper_raft::replica::Replica;
use slotkeeper_raft::store::{ReplicatedStore, Replication};
use slotkeeper_raft_log::STORE_FOLDER;
use slotkeeper_state::{ClusterStore, StorePlace, StoreRecord};
use uuid::Uuid;

use crate::{Reserve, SharedStore, Store, StoreError, failure};

/// A value of the option `store`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Setting {
    Off,
    At(StorePlace),
}

impl Setting {
    /// Checks the value, and makes a path absolute. It does not touch the store.
    pub fn parse(value: &Path) -> Result<Self, StoreError> {
        match Self::from_text(&value.to_string_lossy()) {
            Self::At(StorePlace::Shared(_)) => {
                Ok(Self::At(StorePlace::Shared(SharedStore::new(value)?.location().to_owned())))
            }
            setting => Ok(setting),
        }
    }

    pub(super) fn from_text(text: &str) -> Self {
        match text {
            "off" => Self::Off,
            "replicated" => Self::At(StorePlace::Replicated),
            location => Self::At(StorePlace::Shared(location.to_owned())),
        }
    }

    pub fn text(&self) -> String {
        match self {
            Self::Off => "off".to_owned(),
            Self::At(place) => place.to_string(),
        }
    }

    /// Two folders or buckets are of one kind, because they may be two ways to one store.
    pub(super) fn is_of_kind(&self, place: &StorePlace) -> bool {
        matches!(self, Self::At(own) if std::mem::discriminant(own) == std::mem::discriminant(place))
    }
}

/// The stores that one server can reach.
pub struct Stores {
    pub(super) setting: Option<Setting>,
    /// Whether a new cluster, or a lone server, gets a store without the option.
    pub(super) has_default: bool,
    pub(super) replica: Replica,
    pub(super) replication: Replication,
    reserve: Reserve,
    /// The objects that this server has brought to a new store. After a failure it need not read them again.
    pub(super) moved_keys: Mutex<BTreeSet<String>>,
    /// Those that have been used. Each bounds its own calls.
    shared: Mutex<Vec<(String, SharedStore)>>,
}

impl Stores {
    pub fn new(
        setting: Option<Setting>,
        has_default: bool,
        replica: Replica,
        replication: Replication,
        reserve: Reserve,
    ) -> Self {
        Self {
            setting,
            has_default,
            replica,
            replication,
            reserve,
            moved_keys: Mutex::default(),
            shared: Mutex::default(),
        }
    }

    pub(super) fn known(&self) -> ClusterStore {
        self.replica.read().store().clone()
    }

    pub(super) fn own_location(&self) -> Option<&str> {
        match &self.setting {
            Some(Setting::At(StorePlace::Shared(location))) => Some(location),
            _ => None,
        }
    }

    /// Whether the cluster has a store, even if this server cannot use it.
    pub(super) fn exists(&self, member_count: impl FnOnce() -> usize) -> bool {
        match (self.known(), &self.setting) {
            (ClusterStore::Recorded { .. }, _) => true,
            (_, Some(Setting::Off)) => false,
            (_, None) if !self.has_default => false,
            (ClusterStore::Undecided, _) => true,
            (ClusterStore::Unrecorded, _) => self.own_location().is_some() || member_count() <= 1,
        }
    }

    /// The store to use, if one [exists](Self::exists).
    pub(super) fn current(&self) -> Result<Store, StoreError> {
        match self.known().record() {
            Some(record) => self.open(self.place_of(record)?, record.id),
            // The leader may not have created the folder yet. Callers retry as after an election.
            None => Err(StoreError::NotLeader),
        }
    }

    pub(super) fn replicated(&self) -> Option<ReplicatedStore> {
        self.replication.current()
    }

    fn place_of<'a>(&'a self, record: &'a StoreRecord) -> Result<&'a StorePlace, StoreError> {
        match &self.setting {
            None => Ok(&record.place),
            Some(setting @ Setting::At(own)) if setting.is_of_kind(&record.place) => Ok(own),
            Some(setting) => Err(failure(format!(
                "the cluster's store is `{}`, and this server's option `store` is `{}`; the leader changes \
                 the store once all running servers have that option; to keep the store, remove the option",
                record.place,
                setting.text()
            ))),
        }
    }

    pub(super) fn open(&self, place: &StorePlace, id: Uuid) -> Result<Store, StoreError> {
        Ok(match place {
            StorePlace::Replicated => Store::Replicated(self.replication.store(id)),
            StorePlace::Shared(location) => Store::Shared(self.shared(location)?.with_id(id)),
        })
    }

    /// The files of a store as this server sees them, whatever its id.
    pub(super) fn files_at(&self, place: &StorePlace) -> Result<SharedStore, StoreError> {
        match place {
            StorePlace::Replicated => {
                self.shared(&self.reserve.data_dir.join(STORE_FOLDER).to_string_lossy())
            }
            StorePlace::Shared(location) => self.shared(location),
        }
    }

    pub(super) fn shared(&self, location: &str) -> Result<SharedStore, StoreError> {
        let mut used = locked(&self.shared);
        if let Some((_, store)) = used.iter().find(|(known, _)| known == location) {
            return Ok(store.clone());
        }

        let store = SharedStore::new(Path::new(location))?.with_reserve(self.reserve.clone());
        used.push((location.to_owned(), store.clone()));
        Ok(store)
    }
}
