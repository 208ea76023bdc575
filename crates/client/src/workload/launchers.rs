//! Client calls for launchers and the tokens of their processes.

use slotkeeper_api::access::tokens::CreateAllocationToken;
use slotkeeper_api::capacity::task_managers::TaskManagerChanged;
use slotkeeper_api::ids::QueueName;
use slotkeeper_api::workload::launch::Launch;
use slotkeeper_api::workload::launchers::LauncherOffers;

use crate::error::ClientError;
use crate::transport::call::Client;
use crate::transport::request::{Method, Request, Target};

impl Client {
    /// What `queue` may use, or else any queue of this client's token.
    pub async fn launchers(&self, queue: Option<&QueueName>) -> Result<LauncherOffers, ClientError> {
        let target = Target::new(&["v1", "launchers"])?.query_if("queue", queue.map(QueueName::as_str));
        self.call(Request::new(Method::Get, target)).await
    }

    /// A launch of these words, by the one launcher with `any_command` that `queue` may use.
    ///
    /// # Errors
    /// See [`ClientError`]. Without such a launcher, or with several, it is `Unsendable`.
    pub async fn command(
        &self,
        words: Vec<String>,
        queue: Option<&QueueName>,
    ) -> Result<Launch, ClientError> {
        let launcher = self.launchers(queue).await?.command_launcher().map_err(ClientError::Unsendable)?;
        Ok(Launch { launcher, args: words, env: Default::default() })
    }

    #[doc(hidden)] // Internal.
    pub async fn create_allocation_token(
        &self,
        task_manager: &str,
        request: &CreateAllocationToken,
    ) -> Result<TaskManagerChanged, ClientError> {
        let target = Target::new(&["v1", "task-managers", task_manager, "allocation-tokens"])?;
        self.call(Request::new(Method::Post, target).with_body(request)?.unkeyed()).await
    }
}
