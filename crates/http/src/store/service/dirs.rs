//! The folders of `--dir` in the store. Each queue has its own, so no tenant learns what another has.

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};

use super::accounts::Payer;
use super::{OpenStore, ServiceError, chunk_key};
use crate::api::ProblemCode;
use crate::api::launch_terms::LaunchTerms;
use crate::api::store::{ContentId, DIR_CHUNKS_MAX, DIR_STREAM_BYTES_MAX, Dir};
use crate::api::work_files::StoredDir;
use crate::domain::{QueueName, WorkSpec};

const LOOKUPS_AT_ONCE: usize = 16;

pub(super) fn prefix_of(queue: &QueueName) -> String {
    format!("queues/{queue}")
}

pub(super) fn key_of(dir: &StoredDir) -> String {
    format!("{}/dirs/{}", prefix_of(&dir.queue), dir.id)
}

pub(crate) fn of_work(work: Option<&WorkSpec>) -> Option<StoredDir> {
    // Agents refuse work with unreadable files, so it needs no folder.
    LaunchTerms(&work?.launch.as_ref()?.env).files().ok()?.dir
}

impl OpenStore {
    /// Whether the store has the folder. If so, no sweep removes it for a while.
    pub(crate) async fn has_dir(&self, dir: &StoredDir) -> Result<bool, ServiceError> {
        Ok(self.keep(&key_of(dir)).await?.is_some())
    }

    pub(crate) async fn has_dir_chunk(&self, queue: &QueueName, id: ContentId) -> Result<bool, ServiceError> {
        Ok(self.keep(&chunk_key(&prefix_of(queue), id)).await?.is_some())
    }

    pub(crate) async fn put_dir_chunk(
        &self,
        queue: QueueName,
        id: ContentId,
        bytes: Bytes,
    ) -> Result<(), ServiceError> {
        let prefix = prefix_of(&queue);
        self.protect(&chunk_key(&prefix, id))?;
        self.put_chunk(&Payer { queue, job: None }, &prefix, id, bytes).await
    }

    /// Agents keep chunks by their ids alone, so a folder may name only those that its queue has stored.
    pub(crate) async fn put_dir(
        &self,
        queue: QueueName,
        chunk_ids: Vec<ContentId>,
    ) -> Result<Dir, ServiceError> {
        if !(1..=DIR_CHUNKS_MAX).contains(&chunk_ids.len()) {
            return Err(ServiceError::invalid(
                "chunk_ids",
                format!("a folder has 1 to {DIR_CHUNKS_MAX} chunks"),
            ));
        }
        let prefix = &prefix_of(&queue);
        let size_of = |id| async move {
            let missing =
                || ServiceError::invalid("chunk_ids", format!("the queue has no chunk {id}; upload it"));
            self.keep(&chunk_key(prefix, id)).await?.ok_or_else(missing)
        };
        let sizes = futures::stream::iter(chunk_ids.clone()).map(size_of).buffered(LOOKUPS_AT_ONCE);
        if sizes.try_collect::<Vec<u64>>().await?.iter().sum::<u64>() > DIR_STREAM_BYTES_MAX {
            return Err(ServiceError::invalid("chunk_ids", "a folder has at most 512 MiB of files"));
        }
        let list = serde_json::to_vec(&chunk_ids).expect("ids are plain data");
        let dir = StoredDir { queue, id: ContentId::of(&list) };
        self.protect(&key_of(&dir))?;
        self.put_once(&Payer { queue: dir.queue.clone(), job: None }, &key_of(&dir), list.into()).await?;
        Ok(Dir { dir_id: dir.id, chunk_ids })
    }

    /// `None` if the folder under `key` is missing or damaged.
    pub(super) async fn chunks_of(&self, key: &str) -> Result<Option<Vec<ContentId>>, ServiceError> {
        Ok(self.get(key).await?.and_then(|list| serde_json::from_slice(&list).ok()))
    }

    pub(crate) async fn dir(&self, dir: &StoredDir) -> Result<Dir, ServiceError> {
        let gone =
            || ServiceError::new(ProblemCode::OutputRemoved, "the store no longer has the job's folder");
        Ok(Dir { dir_id: dir.id, chunk_ids: self.chunks_of(&key_of(dir)).await?.ok_or_else(gone)? })
    }

    pub(crate) async fn dir_chunk(&self, dir: &StoredDir, id: ContentId) -> Result<Bytes, ServiceError> {
        self.chunk(&prefix_of(&dir.queue), id).await
    }
}
