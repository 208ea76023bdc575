//! Client calls for the images of jobs.

use slotkeeper_api::workload::images::{JobImages, PullAnswer, PullReport};

use crate::error::ClientError;
use crate::transport::call::Client;
use crate::transport::request::{Method, Request, Target};

impl Client {
    /// The images of a job, with their digests and pulls.
    pub async fn job_images(&self, job_id: &str) -> Result<JobImages, ClientError> {
        self.call(Request::new(Method::Get, Target::new(&["v1", "jobs", job_id, "images"])?)).await
    }

    #[doc(hidden)] // Internal.
    pub async fn report_pull(
        &self,
        id: &str,
        allocation_id: &str,
        report: &PullReport,
    ) -> Result<PullAnswer, ClientError> {
        let target = Target::new(&["v1", "task-managers", id, "pulls", allocation_id])?;
        self.call(Request::new(Method::Post, target).with_body(report)?.unkeyed()).await
    }
}
