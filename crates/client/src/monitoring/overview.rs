//! Client call for the cluster overview.

use slotkeeper_api::monitoring::overview::Overview;

use crate::error::ClientError;
use crate::transport::call::Client;
use crate::transport::request::{Method, Request, Target};

impl Client {
    /// Counts over the whole state.
    pub async fn overview(&self) -> Result<Overview, ClientError> {
        self.call(Request::new(Method::Get, Target::new(&["v1", "overview"])?)).await
    }
}
