//! Client calls for pools and workers.

use serde::de::DeserializeOwned;
use slotkeeper_api::Page;
use slotkeeper_api::capacity::pools::{Notice, Pool, PoolDeleted, PoolSpec, PoolsResumed, Worker};
use slotkeeper_api::capacity::task_managers::TaskManagerChanged;

use crate::error::ClientError;
use crate::transport::call::Client;
use crate::transport::request::{Method, Request, Target};

impl Client {
    /// All pools.
    pub async fn all_pools(&self) -> Result<Vec<Pool>, ClientError> {
        self.all_pages("pools", None).await
    }

    /// The workers of one pool, or of all.
    pub async fn all_workers(&self, pool: Option<&str>) -> Result<Vec<Worker>, ClientError> {
        self.all_pages("workers", pool).await
    }

    pub(crate) async fn all_pages<T: DeserializeOwned>(
        &self,
        list: &str,
        pool: Option<&str>,
    ) -> Result<Vec<T>, ClientError> {
        self.pages_of(Target::new(&["v1", list])?.query_if("pool", pool)).await
    }

    /// The items of all pages of a list.
    pub(crate) async fn pages_of<T: DeserializeOwned>(&self, list: Target) -> Result<Vec<T>, ClientError> {
        let (mut all, mut cursor) = (Vec::new(), None::<String>);
        loop {
            let target = list.clone().query_if("cursor", cursor.as_deref());
            let page: Page<T> = self.call(Request::new(Method::Get, target)).await?;
            all.extend(page.items);
            cursor = page.next_cursor;
            if cursor.is_none() {
                return Ok(all);
            }
        }
    }

    /// One pool.
    pub async fn pool(&self, name: &str) -> Result<Pool, ClientError> {
        self.call(Request::new(Method::Get, Target::new(&["v1", "pools", name])?)).await
    }

    /// Creates a pool, or replaces its configuration as a whole.
    pub async fn put_pool(&self, name: &str, pool: &PoolSpec) -> Result<Pool, ClientError> {
        self.call(Request::new(Method::Put, Target::new(&["v1", "pools", name])?).with_body(pool)?).await
    }

    /// Deletes a pool; its workers are drained and terminated.
    pub async fn delete_pool(&self, name: &str) -> Result<PoolDeleted, ClientError> {
        self.call(Request::new(Method::Delete, Target::new(&["v1", "pools", name])?)).await
    }

    /// Resumes the pools of a restored cluster.
    pub async fn resume_pools(&self) -> Result<PoolsResumed, ClientError> {
        let target = Target::new(&["v1", "cluster", "resume-pools"])?;
        self.call(Request::new(Method::Post, target).repeatable()).await
    }

    /// Forgets a stopping worker that its provider cannot terminate.
    pub async fn forget_worker(&self, id: &str) -> Result<TaskManagerChanged, ClientError> {
        self.call(Request::new(Method::Delete, Target::new(&["v1", "workers", id])?)).await
    }

    /// Announces the loss of a TaskManager.
    pub async fn notice_task_manager(
        &self,
        id: &str,
        notice: &Notice,
    ) -> Result<TaskManagerChanged, ClientError> {
        let target = Target::new(&["v1", "task-managers", id, "notice"])?;
        self.call(Request::new(Method::Post, target).with_body(notice)?).await
    }
}
