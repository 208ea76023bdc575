//! The leader records the cluster's store, and changes it when the voters ask for another one.

use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _};
use slotkeeper_base::sync::locked;
use slotkeeper_raft::store::Lookup;
use slotkeeper_state::{ClusterStore, StorePlace, StoreRecord};
use uuid::Uuid;

use super::choice::{Setting, Stores};
use super::dirs::SALT_KEY;
use super::{Host, LOG_TARGET};
use crate::{Object, Store, StoreError, failure, objects};

const COPIES_AT_ONCE: usize = 8;

impl Stores {
    /// Returns whether it has changed the record.
    pub(super) async fn update_record(&self, host: &dyn Host) -> Result<bool, StoreError> {
        let basis = || (self.known(), self.replica.read().session());
        let (known, session) = basis();
        let Some(setting) = self.wanted(&known).await else { return Ok(false) };
        let confirm = || async {
            let is_current = host.read_barrier().await.is_ok() && basis() == (known.clone(), session);
            if is_current { Ok(()) } else { Err(StoreError::NotLeader) }
        };

        confirm().await?;
        let record = match (setting.clone(), known.record()) {
            (Setting::Off, _) => None,
            (Setting::At(place), None) => Some(self.adopt(place).await?),
            (Setting::At(place), Some(record)) => Some(self.relocate(record, place).await?),
        };

        confirm().await?;
        host.set_store(record.map(Arc::new)).await?;
        tracing::info!(target: LOG_TARGET, store = setting.text(), "the cluster has recorded its store");
        Ok(true)
    }

    /// `None` leaves the record as it is.
    async fn wanted(&self, known: &ClusterStore) -> Option<Setting> {
        let own = self.setting.clone();
        let default = self.has_default.then_some(Setting::At(StorePlace::Replicated));
        match (known, own) {
            (ClusterStore::Undecided, None) if self.has_default => {
                self.settings_of_voters().await.into_iter().flatten().next().or(default)
            }
            (ClusterStore::Unrecorded, None) if self.replication.has_one_voter() => default,
            (ClusterStore::Unrecorded, Some(Setting::Off)) | (_, None) => None,
            (ClusterStore::Undecided | ClusterStore::Unrecorded, own) => own,
            (ClusterStore::Recorded { record, .. }, Some(own)) => self.if_agreed(own, &record.place).await,
        }
    }

    async fn if_agreed(&self, own: Setting, recorded: &StorePlace) -> Option<Setting> {
        if own == Setting::At(recorded.clone()) {
            return None;
        }

        // The servers may reach their new shared store by different paths.
        let agrees = |other: &Setting| match &own {
            Setting::At(place) if !own.is_of_kind(recorded) => other.is_of_kind(place),
            _ => *other == own,
        };
        let all_agree =
            self.settings_of_voters().await.iter().all(|other| other.as_ref().is_some_and(agrees));
        all_agree.then_some(own)
    }

    async fn settings_of_voters(&self) -> Vec<Option<Setting>> {
        let texts = self.replication.settings_of_voters().await;
        texts.iter().map(|text| text.as_deref().map(Setting::from_text)).collect()
    }

    /// A store that has an id or a salt keeps them.
    async fn adopt(&self, place: StorePlace) -> Result<StoreRecord, StoreError> {
        let files = self.files_at(&place)?;
        files.prepare(true).await?;
        let salt = files.get(SALT_KEY).await?.and_then(|salt| salt[..].try_into().ok());

        // Every leader chooses the same id, so a deposed one cannot overwrite it with another.
        let cluster = self.replica.read().cluster().map_or(Uuid::nil(), |cluster| cluster.0);
        let id = files.claim(cluster).await?;
        Ok(StoreRecord { id, place, salt: salt.unwrap_or_else(rand::random) })
    }

    /// No leader writes meanwhile: its option differs from the record, or its election cancels the move.
    async fn relocate(&self, record: &StoreRecord, place: StorePlace) -> Result<StoreRecord, StoreError> {
        let files = self.files_at(&place)?;
        let is_marked = files.id().await? == Some(record.id);
        let is_moved_by_hand = Setting::At(place.clone()).is_of_kind(&record.place)
            || (is_marked && self.is_gone(record).await?);

        if is_moved_by_hand {
            files.with_id(record.id).check_marker().await?;
        } else {
            let source = self.open(&record.place, record.id)?;
            // An empty target must not get the id, or it would count as moved by hand.
            source.list(objects::FOLDERS[0], (), |(), _| ()).await?;
            if files.claim(record.id).await? != record.id {
                return Err(failure(format!("`{}` is another store; name an empty one", files.location())));
            }
            if place != StorePlace::Replicated
                && let Some(node_id) = self.replication.voters_without(record.id).await.first()
            {
                return Err(failure(format!(
                    "node {node_id} does not see the new store yet; check the mounts"
                )));
            }
            self.copy_objects(&source, &self.open(&place, record.id)?).await?;
            locked(&self.moved_keys).clear();
        }
        Ok(StoreRecord { place, ..record.clone() })
    }

    /// A follower looks at the shared store to which its option asks to move.
    pub(super) async fn look_at_new_place(&self) {
        if let Some(location) = self.own_location()
            && self.replicated().is_some()
            && let Ok(files) = self.files_at(&StorePlace::Shared(location.to_owned()))
        {
            self.replication.note_seen_id(files.id().await.unwrap_or(None));
        }
    }

    /// Whether the folder of a lone server has been taken away.
    async fn is_gone(&self, record: &StoreRecord) -> Result<bool, StoreError> {
        Ok(record.place == StorePlace::Replicated
            && self.replication.has_one_voter()
            && self.files_at(&record.place)?.id().await?.is_none())
    }

    async fn copy_objects(&self, source: &Store, target: &Store) -> Result<(), StoreError> {
        for folder in objects::FOLDERS {
            let mut listed = source.list(folder, Vec::new(), Vec::push).await?;
            listed.retain(|object| objects::is_key(&object.key));
            tracing::info!(target: LOG_TARGET, folder, objects = listed.len(), "copying objects to the new store");

            let copies = futures::stream::iter(listed).map(|object| self.copy_object(source, target, object));
            copies.buffer_unordered(COPIES_AT_ONCE).try_collect::<()>().await?;
        }
        Ok(())
    }

    async fn copy_object(
        &self,
        source: &Store,
        target: &Store,
        Object { key, bytes, .. }: Object,
    ) -> Result<(), StoreError> {
        let is_moved = locked(&self.moved_keys).contains(&key);
        let is_there = target.size_of(&key).await? == Some(bytes)
            && (is_moved || matches!(target.get(&key).await?, Lookup::Found(_)));

        if !is_there {
            match source.get(&key).await? {
                Lookup::Found(content) => target.put(&key, content.bytes).await?,
                Lookup::Damaged => {
                    tracing::warn!(target: LOG_TARGET, key, "a damaged object stays in the old store");
                    return Ok(());
                }
                Lookup::Missing => return Ok(()),
            }
        }
        locked(&self.moved_keys).insert(key);
        Ok(())
    }
}
