//! The folders of `--dir` in the store. Each queue has its own, so no tenant learns what another has.
//!
//! The owners in a queue share equal chunks. But a chunk's id alone must open nothing, and must not confirm a
//! guess of its content. So the store keeps a *receipt* for each chunk that a tenant sends: a private folder
//! of only that chunk, which expires as any unused folder does. Without it, the tenant must send the chunk
//! again.

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use slotkeeper_api::ProblemCode;
use slotkeeper_api::cluster::store::{
    ContentId, DIR_CHUNKS_MAX, DIR_STREAM_BYTES_MAX, Dir, DirAccess, EntryAttributes, NewDir,
};
use slotkeeper_api::workload::launch_terms::LaunchTerms;
use slotkeeper_api::workload::work_files::StoredDir;
use slotkeeper_state::{Name, QueueName, WorkSpec};

use super::accounts::Payer;
use super::{OpenStore, ServiceError, chunk_key};
use crate::Store;
use crate::objects::ChunkList;

const LOOKUPS_AT_ONCE: usize = 16;
/// Enough for the attributes of the largest folder.
const ATTRIBUTE_CHUNKS_MAX: usize = 8;
/// The permissions in which the usual umasks differ.
const UMASK: u32 = 0o077;
pub(super) const SALT_KEY: &str = "salt";

pub(super) fn prefix_of(queue: &QueueName) -> String {
    format!("queues/{queue}")
}

pub(super) fn key_of(dir: &StoredDir) -> String {
    format!("{}/dirs/{}", prefix_of(&dir.queue), dir.id)
}

pub fn of_work(work: Option<&WorkSpec>) -> Option<StoredDir> {
    // Agents refuse work with unreadable files, so it needs no folder.
    LaunchTerms(&work?.launch.as_ref()?.env).files().ok()?.dir
}

/// Who sends the chunks of a folder.
#[derive(Clone)]
pub enum Sender {
    /// A caller who may read all folders anyway.
    Operator,
    /// A tenant, with the person behind the token.
    Tenant(Option<Name>),
}

impl OpenStore {
    /// Whether the store has this folder. If so, no sweep removes it for a while.
    pub async fn has_dir(&self, dir: &StoredDir) -> Result<bool, ServiceError> {
        Ok(self.keep(&key_of(dir)).await?.is_some())
    }

    /// Whether the store has a folder without `access` under this id. If so, no sweep removes it for a while.
    pub async fn has_unbound_dir(&self, dir: &StoredDir) -> Result<bool, ServiceError> {
        let key = key_of(dir);
        Ok(self.keep(&key).await?.is_some()
            && self.chunks_of(&key).await?.is_some_and(|ids| ChunkList::hash_of(&ids) == dir.id))
    }

    pub async fn has_dir_chunk(
        &self,
        queue: &QueueName,
        sender: &Sender,
        id: ContentId,
    ) -> Result<bool, ServiceError> {
        Ok(self.may_name(queue, sender, id).await?
            && self.keep(&chunk_key(&prefix_of(queue), id)).await?.is_some())
    }

    async fn may_name(
        &self,
        queue: &QueueName,
        sender: &Sender,
        id: ContentId,
    ) -> Result<bool, ServiceError> {
        match sender {
            Sender::Operator => Ok(true),
            Sender::Tenant(person) => self.has_dir(&self.receipt(queue, person.as_ref(), id).await?).await,
        }
    }

    async fn receipt(
        &self,
        queue: &QueueName,
        person: Option<&Name>,
        chunk: ContentId,
    ) -> Result<StoredDir, ServiceError> {
        let id = self.private_id(ChunkList::hash_of(&[chunk]), queue, person).await?;
        Ok(StoredDir { queue: queue.clone(), id })
    }

    /// Colleagues see the id, and must not be able to test a guessed password against it.
    async fn private_id(
        &self,
        sha256: ContentId,
        queue: &QueueName,
        owner: Option<&Name>,
    ) -> Result<ContentId, ServiceError> {
        let own = sha256.bound_to(queue, owner).to_string();
        let salted = [&self.salt().await?[..], own.as_bytes()].concat();
        Ok(ContentId::of(&salted).bound_to(queue, owner))
    }

    pub async fn put_dir_chunk(
        &self,
        queue: QueueName,
        sender: &Sender,
        id: ContentId,
        bytes: Bytes,
    ) -> Result<(), ServiceError> {
        let prefix = prefix_of(&queue);
        self.protect(&chunk_key(&prefix, id))?;
        self.put_chunk(&Payer { queue: queue.clone(), job: None }, &prefix, id, bytes).await?;

        let Sender::Tenant(person) = sender else { return Ok(()) };
        self.put_list(&self.receipt(&queue, person.as_ref(), id).await?, vec![id]).await
    }

    /// Agents keep chunks by their ids alone, so a folder may name only those that its sender has stored.
    pub async fn put_dir(
        &self,
        queue: QueueName,
        sender: &Sender,
        NewDir { chunk_ids, access, dry_run, .. }: NewDir,
        owner: Option<Name>,
    ) -> Result<Dir, ServiceError> {
        if !(1..=DIR_CHUNKS_MAX).contains(&chunk_ids.len()) {
            return Err(ServiceError::invalid(
                "chunk_ids",
                format!("a folder has 1 to {DIR_CHUNKS_MAX} chunks"),
            ));
        }

        let sha256 = ChunkList::hash_of(&chunk_ids);
        let id = match access {
            None => sha256,
            Some(DirAccess::Queue) => sha256.bound_to(&queue, None),
            Some(DirAccess::Owner) => self.private_id(sha256, &queue, owner.as_ref()).await?,
        };
        if dry_run {
            return Ok(Dir { dir_id: id, chunk_ids, owner });
        }

        // A folder that a job still uses outlasts the receipts of its chunks.
        let dir = StoredDir { queue, id };
        let needs_receipts = !self.has_dir(&dir).await?;
        let queue = &dir.queue;
        let size_of = |id| async move {
            let missing =
                || ServiceError::invalid("chunk_ids", format!("the queue has no chunk {id}; upload it"));
            if needs_receipts && !self.may_name(queue, sender, id).await? {
                return Err(missing());
            }
            self.keep(&chunk_key(&prefix_of(queue), id)).await?.ok_or_else(missing)
        };
        let sizes = futures::stream::iter(chunk_ids.clone()).map(size_of).buffered(LOOKUPS_AT_ONCE);
        if sizes.try_collect::<Vec<u64>>().await?.iter().sum::<u64>() > DIR_STREAM_BYTES_MAX {
            return Err(ServiceError::invalid("chunk_ids", "a folder has at most 512 MiB of files"));
        }

        self.put_list(&dir, chunk_ids.clone()).await?;
        Ok(Dir { dir_id: id, chunk_ids, owner })
    }

    /// The id of a private copy. It does not reveal the id of the original.
    pub async fn copy_dir(&self, dir: &StoredDir, owner: &Name) -> Result<ContentId, ServiceError> {
        let chunk_ids = self.dir(dir).await?.chunk_ids;
        let copy = NewDir { chunk_ids, access: Some(DirAccess::Owner), ..NewDir::default() };
        Ok(self.put_dir(dir.queue.clone(), &Sender::Operator, copy, Some(owner.clone())).await?.dir_id)
    }

    async fn put_list(&self, dir: &StoredDir, chunk_ids: Vec<ContentId>) -> Result<(), ServiceError> {
        let list = ChunkList::Hashed { sha256: ChunkList::hash_of(&chunk_ids), chunk_ids };
        let list = serde_json::to_vec(&list).expect("ids are plain data");

        self.protect(&key_of(dir))?;
        self.put_once(&Payer { queue: dir.queue.clone(), job: None }, &key_of(dir), list.into()).await
    }

    /// A secret of the store. If it is lost, equal content gets another id, and stored folders stay usable.
    pub(super) async fn salt(&self) -> Result<&Bytes, ServiceError> {
        let read_or_create = || async {
            let store = match (self.service.store(), self.service.stores.known().record()) {
                (_, Some(record)) => return Ok(Bytes::copy_from_slice(&record.salt)),
                (Ok(Store::Shared(store)), None) => store,
                (store, None) => return Err(store.err().unwrap_or_else(super::no_store)),
            };
            if let Some(salt) = self.service.note_read(store.get(SALT_KEY).await)? {
                return Ok(salt);
            }
            let salt = Bytes::copy_from_slice(&rand::random::<[u8; 32]>());
            self.service.note_write(store.put(SALT_KEY, salt.clone()).await).map(|()| salt)
        };
        self.session.salt.get_or_try_init(read_or_create).await
    }

    /// `None` if the folder under `key` is missing or damaged.
    pub(super) async fn chunks_of(&self, key: &str) -> Result<Option<Vec<ContentId>>, ServiceError> {
        Ok(self.get(key).await?.and_then(|list| ChunkList::read(&list)))
    }

    pub async fn dir(&self, dir: &StoredDir) -> Result<Dir, ServiceError> {
        let key = key_of(dir);
        let Some(chunk_ids) = self.chunks_of(&key).await? else {
            self.suspect(&key);
            return Err(ServiceError::new(
                ProblemCode::OutputRemoved,
                "the store no longer has the job's folder",
            ));
        };
        Ok(Dir { dir_id: dir.id, chunk_ids, owner: None })
    }

    /// Whether two folders have the same files. Their times and the permissions that a umask changes may
    /// differ, as they do between two checkouts.
    pub async fn has_same_files(&self, first: &StoredDir, second: &StoredDir) -> Result<bool, ServiceError> {
        let first_ids = self.dir(first).await?.chunk_ids;
        let second_ids = self.dir(second).await?.chunk_ids;
        if first_ids == second_ids {
            return Ok(true);
        }

        // The attributes follow the archive in chunks of their own.
        let shared = first_ids.iter().zip(&second_ids).take_while(|(first, second)| first == second).count();
        let modes = self.modes_in(first, &first_ids[shared..]).await?;
        Ok(shared > 0 && modes.is_some() && modes == self.modes_in(second, &second_ids[shared..]).await?)
    }

    /// `None` unless the chunks are the attributes of the folder's entries.
    async fn modes_in(&self, dir: &StoredDir, ids: &[ContentId]) -> Result<Option<Vec<u32>>, ServiceError> {
        if ids.len() > ATTRIBUTE_CHUNKS_MAX {
            return Ok(None);
        }

        let mut bytes = Vec::new();
        for id in ids {
            bytes.extend(self.dir_chunk(dir, *id).await?);
        }
        let attributes = serde_json::from_slice::<Vec<EntryAttributes>>(&bytes).ok();
        Ok(attributes.map(|all| all.into_iter().map(|(mode, ..)| mode & !UMASK).collect()))
    }

    pub async fn dir_chunk(&self, dir: &StoredDir, id: ContentId) -> Result<Bytes, ServiceError> {
        self.chunk(&prefix_of(&dir.queue), id).await
    }
}
