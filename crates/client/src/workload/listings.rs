//! The lists of batches and of machines.

use slotkeeper_api::ProblemCode;
use slotkeeper_api::workload::listings::{ListedBatch, Machines};

use crate::error::ClientError;
use crate::transport::call::Client;
use crate::transport::request::{Method, Request, Target};

impl Client {
    /// `parameters` are those of `GET /v1/batches`.
    pub async fn all_batches(&self, parameters: &[(&str, String)]) -> Result<Vec<ListedBatch>, ClientError> {
        let target = Target::new(&["v1", "batches"])?.query("limit", "1000");
        self.pages_of(parameters.iter().fold(target, |target, (name, value)| target.query(name, value))).await
    }

    /// As [`Self::all_batches`], with further parameters that only shorten the answer. A server of 0.7.0
    /// refuses those, so the caller must also expect the answer without them.
    #[doc(hidden)] // Internal.
    pub async fn all_batches_narrowed(
        &self,
        parameters: &[(&str, String)],
        narrowing: &[(&str, String)],
    ) -> Result<Vec<ListedBatch>, ClientError> {
        let is_narrowing = |field: &str| narrowing.iter().any(|(name, _)| *name == field);
        match self.all_batches(&[parameters, narrowing].concat()).await {
            Err(ClientError::Refused(problem))
                if problem.code == ProblemCode::InvalidRequest
                    && problem.field.as_deref().is_some_and(is_narrowing) =>
            {
                self.all_batches(parameters).await
            }
            answer => answer,
        }
    }

    /// The machines, with their cores, memory and GPUs.
    pub async fn machines(&self) -> Result<Machines, ClientError> {
        self.call(Request::new(Method::Get, Target::new(&["v1", "machines"])?)).await
    }
}
