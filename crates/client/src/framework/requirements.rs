//! Client calls for a job's declared requirements.

use slotkeeper_api::framework::requirements::{Declaration, DeclarationEffect, Requirements};

use crate::error::ClientError;
use crate::transport::call::Client;
use crate::transport::request::{Method, Request, Target};

impl Client {
    /// Declares all that a job wants; replaces the last declaration.
    ///
    /// # Errors
    /// See [`ClientError`]; `stale_version` if the current version is higher.
    pub async fn declare(
        &self,
        job_id: &str,
        requirements: &Declaration,
    ) -> Result<Requirements, ClientError> {
        let target = Target::new(&["v1", "jobs", job_id, "requirements"])?;
        self.call(Request::new(Method::Put, target).with_body(requirements)?).await
    }

    /// The slots that a declaration would end at once. It changes nothing.
    pub async fn check_declaration(
        &self,
        job_id: &str,
        requirements: &Declaration,
    ) -> Result<DeclarationEffect, ClientError> {
        let target = Target::new(&["v1", "jobs", job_id, "requirement-checks"])?;
        self.call(Request::new(Method::Post, target).with_body(requirements)?.unkeyed()).await
    }

    /// A job's requirements with their granted and pending slots.
    pub async fn requirements(&self, job_id: &str) -> Result<Requirements, ClientError> {
        let target = Target::new(&["v1", "jobs", job_id, "requirements"])?;
        self.call(Request::new(Method::Get, target)).await
    }
}
