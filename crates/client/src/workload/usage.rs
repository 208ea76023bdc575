//! Client calls for the real use of slots.

use slotkeeper_api::monitoring::past_use::PastUse;
use slotkeeper_api::workload::usage::{JobUsage, UsageReport, UsageTaken};

use crate::error::ClientError;
use crate::transport::call::Client;
use crate::transport::request::{Method, Request, Target};

impl Client {
    /// Reports what a TaskManager has measured. Reports are idempotent, so they carry no key.
    pub async fn report_usage(&self, id: &str, report: &UsageReport) -> Result<UsageTaken, ClientError> {
        let target = Target::new(&["v1", "task-managers", id, "usage"])?;
        self.call(Request::new(Method::Post, target).with_body(report)?.unkeyed()).await
    }

    /// What the slots of a job really use, with hints at better sizes.
    pub async fn job_usage(&self, job_id: &str) -> Result<JobUsage, ClientError> {
        self.call(Request::new(Method::Get, Target::new(&["v1", "jobs", job_id, "usage"])?)).await
    }

    /// The record of use, with the parameters of `GET /v1/usage`.
    pub async fn past_use(&self, parameters: &[(&str, Option<String>)]) -> Result<PastUse, ClientError> {
        let mut target = Target::new(&["v1", "usage"])?;
        for (name, value) in parameters {
            target = target.query_if(name, value.as_deref());
        }
        self.call(Request::new(Method::Get, target)).await
    }
}
