//! Client calls for queues.

use slotkeeper_api::Page;
use slotkeeper_api::capacity::queues::Queue;
use slotkeeper_api::capacity::queues::{ChangeQueues, PatchQueue, QueueDeleted, QueueSpec, QueuesChanged};

use crate::error::ClientError;
use crate::transport::call::Client;
use crate::transport::request::{Method, Request, Target};

impl Client {
    /// One page of the queues; `cursor` is where it begins.
    pub async fn queues(&self, cursor: Option<&str>) -> Result<Page<Queue>, ClientError> {
        let target = Target::new(&["v1", "queues"])?.query_if("cursor", cursor);
        self.call(Request::new(Method::Get, target)).await
    }

    /// All queues, page after page.
    pub async fn all_queues(&self) -> Result<Vec<Queue>, ClientError> {
        self.all_pages("queues", None).await
    }

    /// One queue.
    pub async fn queue(&self, name: &str) -> Result<Queue, ClientError> {
        self.call(Request::new(Method::Get, Target::new(&["v1", "queues", name])?)).await
    }

    /// Puts a queue: creates it, or replaces its configuration as a whole. `force` allows a maximum below the
    /// use.
    pub async fn replace_queue(
        &self,
        name: &str,
        queue: &QueueSpec,
        force: bool,
    ) -> Result<Queue, ClientError> {
        let target = Target::new(&["v1", "queues", name])?.query_if("force", force.then_some("true"));
        self.call(Request::new(Method::Put, target).with_body(queue)?).await
    }

    /// Deletes a queue that has no jobs.
    pub async fn delete_queue(&self, name: &str) -> Result<QueueDeleted, ClientError> {
        self.call(Request::new(Method::Delete, Target::new(&["v1", "queues", name])?)).await
    }

    /// Changes the named fields of a queue. `force` allows a maximum below the use.
    pub async fn patch_queue(
        &self,
        name: &str,
        patch: &PatchQueue,
        force: bool,
    ) -> Result<Queue, ClientError> {
        let target = Target::new(&["v1", "queues", name])?.query_if("force", force.then_some("true"));
        self.call(Request::new(Method::Patch, target).with_body(patch)?).await
    }

    /// Puts and deletes several queues, all or nothing.
    pub async fn change_queues(&self, change: &ChangeQueues) -> Result<QueuesChanged, ClientError> {
        self.call(Request::new(Method::Patch, Target::new(&["v1", "queues"])?).with_body(change)?).await
    }
}
