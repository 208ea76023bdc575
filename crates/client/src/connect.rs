//! `Client::connect`, which takes its credentials from the environment.

use std::time::Instant;

use crate::access::contexts::Contexts;
use crate::access::credentials::variable;
use crate::dev::default_servers;
use crate::{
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
    /// separated by commas. An empty text stands for `SLOTKEEPER_SERVERS`, or else for the context of
    /// `slotkeeper login`, whose members the client then follows.
    pub async fn connect(servers: &str) -> Result<Self, ConnectError> {
        let deps = ClientDeps::new(Instant::now, rand::random);
        let named = Some(servers.to_owned()).filter(|servers| !servers.trim().is_empty());
        let named = named.or_else(|| variable("SLOTKEEPER_SERVERS"));
        let Some(saved) = (if named.is_none() { Contexts::current()? } else { None }) else {
            let options = match named {
                Some(named) => ClientOptions::new(named.split(',')),
                None => ClientOptions::new(default_servers()),
            };
            let client = Self::with_credentials(options, deps, Credentials::from_env()?)?;
            client.settings().await?;
            return Ok(client);
        };
        let credentials = saved.credentials(Credentials::from_env()?)?;
        let client = Self::with_credentials(ClientOptions::new(saved.servers()?), deps, credentials)?;
        saved.start_at_preferred(&client);
        client.settings().await?;
        // The client works without the newest list, too.
        let _ = saved.follow_once(&client).await;
        tokio::spawn(saved.follow(client.clone()));
        Ok(client)
    }

    /// A client of the same cluster with the token in `file`.
    #[doc(hidden)] // Internal.
    pub fn with_token_file(&self, file: &std::path::Path) -> Result<Self, ConnectError> {
        let (deps, credentials) =
            (ClientDeps::new(Instant::now, rand::random), self.credentials().clone().with_token_file(file)?);
        Ok(Self::with_credentials(self.options().clone(), deps, credentials)?)
    }
}
