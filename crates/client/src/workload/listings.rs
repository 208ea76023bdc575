//! The lists of batches and of machines.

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

    /// The machines, with their cores, memory and GPUs.
    pub async fn machines(&self) -> Result<Machines, ClientError> {
        self.call(Request::new(Method::Get, Target::new(&["v1", "machines"])?)).await
    }
}
