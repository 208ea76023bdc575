//! A plain connection to a server, for a program that speaks HTTP itself.

use std::io;
use std::sync::Arc;

use slotkeeper_base::tls::server_name;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::Client;

pub trait Connection: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Connection for T {}

impl Client {
    /// Connects to the first server that answers, and verifies it as for any call. No token is sent.
    #[doc(hidden)] // Internal.
    pub async fn open_connection(&self) -> io::Result<Box<dyn Connection>> {
        let mut tries_left = self.servers().count();
        loop {
            let server = self.servers().preferred();
            let address = self.servers().address(server).to_owned();
            let opened = tokio::time::timeout(self.options().try_timeout, self.connect_to(&address)).await;
            let opened = opened.unwrap_or_else(|elapsed| Err(elapsed.into()));
            tries_left -= 1;
            if opened.is_ok() || tries_left == 0 {
                return opened;
            }
            self.servers().failed(server);
        }
    }

    async fn connect_to(&self, address: &str) -> io::Result<Box<dyn Connection>> {
        let (scheme, authority) = address.split_once("://").unwrap_or_default();
        let stream = TcpStream::connect(authority).await?;
        stream.set_nodelay(true)?;
        if scheme != "https" {
            return Ok(Box::new(stream));
        }
        let connector = TlsConnector::from(Arc::new(self.credentials().tls_config()));
        Ok(Box::new(connector.connect(server_name(authority)?, stream).await?))
    }
}
