//! Health check of one specific server, without failover.

use slotkeeper_api::cluster::Readiness;

use crate::error::{ClientError, Failure};
use crate::transport::call::Client;
use crate::transport::request::{Method, Request, Target};

impl Client {
    /// Asks the preferred server once whether it is ready.
    ///
    /// # Errors
    /// [`ClientError::Unavailable`] if it does not answer, [`ClientError::Unreadable`] if it is no server of
    /// the API.
    pub async fn readiness(&self) -> Result<Readiness, ClientError> {
        let request = Request::new(Method::Get, Target::new(&["readyz"])?);
        let (server, exchanged) = self.single_exchange(&request).await;
        let exchanged =
            exchanged.map_err(|trouble| ClientError::Unavailable { tries: 1, last: trouble.failure })?;
        serde_json::from_slice(&exchanged.body).map_err(|error| {
            let (status, problem) = (exchanged.status, error.to_string());
            ClientError::Unreadable(Failure::Foreign { server, status, problem })
        })
    }
}
