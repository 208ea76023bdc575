//! `Client::connect`, which takes its credentials from the environment.

use std::time::Instant;

use super::{
    Client, ClientDeps, ClientError, ClientOptions, Credentials, CredentialsError, ServerAddressError,
};

/// Why there is no client.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// An address is invalid.
    #[error(transparent)]
    Address(#[from] ServerAddressError),
    /// The token or the CA of the environment cannot be used.
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    /// The cluster does not answer, or refuses the token.
    #[error(transparent)]
    Cluster(#[from] ClientError),
}

impl Client {
    /// Connects to a cluster, with the token and the CA of [`Credentials::from_env`]. `servers` are addresses
    /// separated by commas.
    ///
    /// ```
    /// use slotkeeper::api::allocations::{Release, SlotRequest};
    /// use slotkeeper::api::jobs::PutJob;
    /// use slotkeeper::client::Client;
    /// # use slotkeeper::server::dev::{Dev, DevOptions};
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (log_format, log) = Default::default();
    /// # let small = DevOptions { data_dir: None, port: 0, task_managers: 1, slots: 2, log_format, log };
    /// # let dev = Dev::start(&small).await?;
    /// # let servers = &dev.cluster().servers[0].api_addr;
    ///
    /// let client = Client::connect(servers).await?;
    /// client.put_job("demo", &PutJob::default()).await?;
    /// let granted = client.request_slots("demo", &SlotRequest::new(2)).await?;
    /// assert_eq!(granted.allocations.len(), 2);
    ///
    /// let allocation_ids = granted.allocations.iter().map(|slot| slot.allocation_id).collect();
    /// client.release("demo", &Release { allocation_ids }).await?;
    /// # dev.stop().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// See [`ConnectError`].
    pub async fn connect(servers: &str) -> Result<Self, ConnectError> {
        let deps = ClientDeps::new(Instant::now, rand::random);
        let client =
            Self::with_credentials(ClientOptions::new(servers.split(',')), deps, Credentials::from_env()?)?;
        client.settings().await?;
        Ok(client)
    }

    /// A client of the same cluster with the token in `file`.
    pub(crate) fn with_token_file(&self, file: &std::path::Path) -> Result<Self, ConnectError> {
        let (deps, credentials) =
            (ClientDeps::new(Instant::now, rand::random), self.credentials().clone().with_token_file(file)?);
        Ok(Self::with_credentials(self.options().clone(), deps, credentials)?)
    }
}
