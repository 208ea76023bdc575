//! Client calls for the store, and the agent's side of them.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use slotkeeper_api::ProblemCode;
use slotkeeper_api::cluster::store::{
    CHUNK_BYTES_MAX, ChunkStatus, ContentId, Dir, DirAccess, ForgetLost, NewDir, ObjectPage, Pack,
    StoreStatus,
};
use slotkeeper_api::ids::{JobId, QueueName};
use slotkeeper_api::workload::secrets::{EnvFile, NewSecret, SecretStored, SecretVariables};
use slotkeeper_api::workload::tables::{TableFormat, TaskTable};
use slotkeeper_api::workload::task_inputs::{ResultsPage, RowVariables};

use super::chunks::upload_stream;
use crate::error::ClientError;
use crate::transport::call::Client;
use crate::transport::request::{Method, Request, Target};
use crate::transport::transfer::SMALL_BODY_BYTES_MAX;
use crate::workload::dir::{LocalDir, OwnCredentials};

/// What a server may wait for its store.
const STORE_WAIT: Duration = Duration::from_secs(12);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

fn for_queue(segments: &[&str], queue: Option<&QueueName>) -> Result<Target, ClientError> {
    Ok(Target::new(segments)?.query_if("queue", queue.map(QueueName::as_str)))
}

impl Client {
    /// Whether the cluster has a store, and how full it is.
    pub async fn store(&self) -> Result<StoreStatus, ClientError> {
        self.call(Request::new(Method::Get, Target::new(&["v1", "store"])?)).await
    }

    /// Gives up these [lost files](StoreStatus::lost_files). That deletes their jobs, with logs and results.
    pub async fn forget_lost_files(&self, keys: Vec<String>) -> Result<StoreStatus, ClientError> {
        let request = Request::new(Method::Post, Target::new(&["v1", "store", "forget-lost"])?);
        self.call(request.unkeyed().with_body(&ForgetLost { keys })?).await
    }

    #[doc(hidden)] // Internal.
    pub async fn backup_objects(&self, after_key: &str) -> Result<ObjectPage, ClientError> {
        let target = Target::new(&["v1", "backup", "objects"])?.query("after_key", after_key);
        self.call_store(self.transfer(Method::Get, target)).await
    }

    #[doc(hidden)] // Internal.
    pub async fn backup_object(&self, key: &str) -> Result<Bytes, ClientError> {
        let target = Target::new(&["v1", "backup", "object"])?.query("object_key", key);
        let request = self.transfer(Method::Get, target).waiting(STORE_WAIT);
        Ok(self.while_store_is_away(|| self.raw_call(request.clone())).await?.body)
    }

    /// Fails as an upload of so many bytes would. `payer` is `job` or `queue`, with its name.
    #[doc(hidden)] // Internal.
    pub async fn check_store_room(&self, bytes: u64, payer: (&str, Option<&str>)) -> Result<(), ClientError> {
        let target =
            Target::new(&["v1", "store"])?.query("bytes", &bytes.to_string()).query_if(payer.0, payer.1);
        self.call::<StoreStatus>(Request::new(Method::Get, target)).await.map(drop)
    }

    /// Refuses a folder whose new chunks do not fit. Only a store that may be too full costs a second
    /// reading.
    async fn check_room_for(&self, dir: Arc<LocalDir>, queue: Option<&QueueName>) -> Result<(), ClientError> {
        let payer = ("queue", queue.map(QueueName::as_str));
        if dir.bytes() <= CHUNK_BYTES_MAX as u64 || self.check_store_room(dir.bytes(), payer).await.is_ok() {
            return Ok(());
        }

        let ((), chunks) = upload_stream(move |stream| dir.write(stream), |_, _| async { Ok(()) }).await?;
        let mut missing = BTreeMap::new();
        let mut start = 0;
        for (id, end) in chunks {
            let target = for_queue(&["v1", "store", "chunks", &id.to_string()], queue)?;
            if !self.call_store::<ChunkStatus>(Request::new(Method::Get, target)).await?.stored {
                missing.insert(id, end - start);
            }
            start = end;
        }
        self.check_store_room(missing.values().sum(), payer).await
    }

    /// Stores a folder without `.git`, what git ignores, what its `.slotkeeperignore` files name, and
    /// Slotkeeper's own credentials. Returns the `dir_id`, which a batch or a request in `queue` must name
    /// within an hour.
    ///
    /// # Errors
    /// See [`ClientError`]. A folder that cannot be read, or is too large, is `Unsendable`.
    pub async fn upload_dir(&self, folder: &Path, queue: Option<&QueueName>) -> Result<String, ClientError> {
        let folder = folder.to_owned();
        let own = OwnCredentials::of(self.credentials());
        let listed = tokio::task::spawn_blocking(move || LocalDir::list(&folder, &own)).await;
        let listed = listed.unwrap_or_else(|error| Err(error.into()));
        let dir = listed.map_err(|error| ClientError::Unsendable(error.to_string()))?;
        Ok(self.upload_listed(Arc::new(dir), queue, None, &|_| ()).await?.dir_id.to_string())
    }

    /// Stores a table, which a batch in `queue` must name within an hour. Only the caller's jobs can use it,
    /// or with a running `job`, those of its owner.
    pub async fn upload_table(
        &self,
        text: &str,
        format: TableFormat,
        queue: Option<&QueueName>,
        job: Option<&JobId>,
    ) -> Result<TaskTable, ClientError> {
        let mut dir = NewDir { access: Some(DirAccess::Owner), job_id: job.cloned(), ..NewDir::default() };
        for chunk in text.as_bytes().chunks(CHUNK_BYTES_MAX) {
            let id = ContentId::of(chunk);
            self.put_dir_chunk(id, Bytes::copy_from_slice(chunk), queue).await?;
            dir.chunk_ids.push(id);
        }
        Ok(TaskTable::new(self.create_dir(&dir, queue).await?.dir_id.to_string(), format))
    }

    /// `on_progress` gets the bytes of each chunk that the store then has.
    #[doc(hidden)] // Internal.
    pub async fn upload_listed(
        &self,
        dir: Arc<LocalDir>,
        queue: Option<&QueueName>,
        job: Option<&JobId>,
        on_progress: &(dyn Fn(u64) + Sync),
    ) -> Result<Dir, ClientError> {
        self.check_room_for(Arc::clone(&dir), queue).await?;

        let upload = |id: ContentId, bytes: Bytes| async move {
            let count = bytes.len() as u64;
            self.put_dir_chunk(id, bytes, queue).await?;
            on_progress(count);
            Ok(())
        };
        let ((), chunks) = upload_stream(move |stream| dir.write(stream), upload).await?;
        self.put_dir(chunks.into_iter().map(|(id, _)| id).collect(), queue, job).await
    }

    #[doc(hidden)] // Internal.
    pub async fn put_dir(
        &self,
        chunk_ids: Vec<ContentId>,
        queue: Option<&QueueName>,
        job: Option<&JobId>,
    ) -> Result<Dir, ClientError> {
        self.create_dir(&NewDir { chunk_ids, job_id: job.cloned(), ..NewDir::default() }, queue).await
    }

    #[doc(hidden)] // Internal.
    pub async fn create_dir(&self, dir: &NewDir, queue: Option<&QueueName>) -> Result<Dir, ClientError> {
        let request = self.transfer(Method::Post, for_queue(&["v1", "store", "dirs"], queue)?);
        self.call_store(request.with_body(dir)?).await
    }

    /// Stores a value for `env_files`, and returns its name there. Work in `queue` must name it within an
    /// hour. Only the caller's jobs can use it, or with a running `job`, those of its owner.
    pub async fn upload_secret(
        &self,
        value: &str,
        queue: Option<&QueueName>,
        job: Option<&JobId>,
    ) -> Result<EnvFile, ClientError> {
        let secret = NewSecret { value: value.to_owned(), job_id: job.cloned() };
        Ok(EnvFile::new(self.store_secret(&secret, queue).await?.secret_id))
    }

    #[doc(hidden)] // Internal.
    pub async fn store_secret(
        &self,
        secret: &NewSecret,
        queue: Option<&QueueName>,
    ) -> Result<SecretStored, ClientError> {
        let request = self.transfer(Method::Post, for_queue(&["v1", "store", "secrets"], queue)?);
        self.call_store(request.with_body(secret)?).await
    }

    #[doc(hidden)] // Internal.
    pub async fn secrets_of(&self, agent: &str, allocation: &str) -> Result<SecretVariables, ClientError> {
        let target = Target::new(&["v1", "task-managers", agent, "allocations", allocation, "secrets"])?;
        self.call(self.transfer(Method::Get, target).waiting(STORE_WAIT)).await
    }

    /// Sends the chunk unless the queue has it.
    #[doc(hidden)] // Internal.
    pub async fn put_dir_chunk(
        &self,
        id: ContentId,
        bytes: Bytes,
        queue: Option<&QueueName>,
    ) -> Result<(), ClientError> {
        let target = for_queue(&["v1", "store", "chunks", &id.to_string()], queue)?;
        let status: ChunkStatus = self.call_store(Request::new(Method::Get, target.clone())).await?;
        if !status.stored {
            self.call_store::<ChunkStatus>(self.admitted_upload(target, bytes).await?).await?;
        }
        Ok(())
    }

    async fn call_store<T: serde::de::DeserializeOwned>(&self, request: Request) -> Result<T, ClientError> {
        let request = request.unkeyed().waiting(STORE_WAIT);
        self.while_store_is_away(|| self.call(request.clone())).await
    }

    /// Repeats the call while the store is away, for the client's deadline.
    async fn while_store_is_away<T, F>(&self, call: impl Fn() -> F) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        let deadline = self.now() + self.options().deadline;
        loop {
            match call().await {
                Err(error)
                    if error.code() == Some(ProblemCode::StoreUnavailable) && self.now() < deadline =>
                {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                answer => return answer,
            }
        }
    }

    #[doc(hidden)] // Internal.
    pub async fn row_of(&self, agent: &str, allocation: &str) -> Result<RowVariables, ClientError> {
        let target = Target::new(&["v1", "task-managers", agent, "allocations", allocation, "row"])?;
        self.call(self.transfer(Method::Get, target).waiting(STORE_WAIT)).await
    }

    #[doc(hidden)] // Internal.
    pub async fn results_for(
        &self,
        agent: &str,
        allocation: &str,
        source: &str,
        cursor: Option<&str>,
    ) -> Result<ResultsPage, ClientError> {
        let target =
            Target::new(&["v1", "task-managers", agent, "allocations", allocation, "inputs", source])?;
        self.call(self.transfer(Method::Get, target.query_if("cursor", cursor)).waiting(STORE_WAIT)).await
    }

    #[doc(hidden)] // Internal.
    pub async fn dir_of(&self, agent: &str, allocation: &str) -> Result<Dir, ClientError> {
        let target = Target::new(&["v1", "task-managers", agent, "allocations", allocation, "dir"])?;
        self.call(self.transfer(Method::Get, target).waiting(STORE_WAIT)).await
    }

    #[doc(hidden)] // Internal.
    pub async fn dir_chunk_of(
        &self,
        agent: &str,
        allocation: &str,
        id: ContentId,
    ) -> Result<Bytes, ClientError> {
        let target =
            Target::new(&["v1", "task-managers", agent, "allocations", allocation, "dir", &id.to_string()])?;
        Ok(self.raw_call(self.transfer(Method::Get, target).waiting(STORE_WAIT)).await?.body)
    }

    #[doc(hidden)] // Internal.
    pub async fn put_result_chunk(
        &self,
        (agent, job): (&str, &str),
        id: ContentId,
        bytes: Bytes,
    ) -> Result<(), ClientError> {
        let target = Target::new(&["v1", "task-managers", agent, "results", job, "chunks", &id.to_string()])?;
        // An earlier try of the pack, or an earlier agent, may have stored it.
        if bytes.len() > SMALL_BODY_BYTES_MAX {
            let question = Request::new(Method::Get, target.clone()).waiting(STORE_WAIT);
            if self.call::<ChunkStatus>(question).await?.stored {
                return Ok(());
            }
        }
        self.raw_call(self.admitted_upload(target, bytes).await?.waiting(STORE_WAIT)).await.map(drop)
    }

    #[doc(hidden)] // Internal.
    pub async fn put_pack(&self, (agent, job): (&str, &str), pack: &Pack) -> Result<(), ClientError> {
        let request =
            self.transfer(Method::Post, Target::new(&["v1", "task-managers", agent, "results", job])?);
        self.raw_call(request.with_body(pack)?.waiting(STORE_WAIT)).await.map(drop)
    }
}
