//! Client call for the cluster overview.

use slotkeeper_api::overview::Overview;

use super::call::Client;
use super::error::ClientError;
use super::request::{Method, Request, Target};

impl Client {
    /// Counts over the whole state.
    pub async fn overview(&self) -> Result<Overview, ClientError> {
        self.call(Request::new(Method::Get, Target::new(&["v1", "overview"])?)).await
    }
}
