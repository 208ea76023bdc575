//! Client call for a dry run of an allocation request.

use slotkeeper_api::framework::plan::{DryRun, Plan};

use crate::error::ClientError;
use crate::transport::call::Client;
use crate::transport::request::{Method, Request, Target};

impl Client {
    /// What the leader would decide now about a request, without doing it. Has no key: nothing is remembered.
    pub async fn dry_run(&self, request: &DryRun) -> Result<Plan, ClientError> {
        let target = Target::new(&["v1", "plan"])?;
        self.call(Request::new(Method::Post, target).with_body(request)?.unkeyed()).await
    }
}
