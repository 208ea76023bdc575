//! Asks another server for `/livez` on a new connection, as a new client would.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use slotkeeper_base::tls::{ServerTls, server_name};
use slotkeeper_raft::{BoxedStream, Dialer, ProbeError, TcpTransport};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::client::Resumption;

const ANSWER_BYTES_MAX: u64 = 4_096;

pub struct ApiProbe {
    dialer: Dialer,
    tls: Option<Arc<ServerTls>>,
}

impl ApiProbe {
    pub fn new(tls: Option<Arc<ServerTls>>) -> Self {
        let dialer = Dialer::new(Arc::new(TcpTransport));
        Self { dialer, tls: tls.filter(|tls| tls.connects_securely()) }
    }

    /// The caller limits the wait for the answer.
    pub async fn ask(&self, address: &str, connect_timeout: Duration) -> Result<(), ProbeError> {
        let stream = self.dialer.probe(address, connect_timeout).await?;
        self.request(stream, address).await.map_err(|error| ProbeError::Answer(error.to_string()))
    }

    async fn request(&self, mut stream: BoxedStream, address: &str) -> io::Result<()> {
        if let Some(tls) = &self.tls {
            // A resumed session would hide an expired certificate.
            let mut config = Arc::unwrap_or_clone(tls.client_config());
            config.resumption = Resumption::disabled();
            stream =
                Box::new(TlsConnector::from(Arc::new(config)).connect(server_name(address)?, stream).await?);
        }

        let request = format!("GET /livez HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        stream.flush().await?;

        let mut status_line = String::new();
        BufReader::new(stream.take(ANSWER_BYTES_MAX)).read_line(&mut status_line).await?;
        match status_line.split_whitespace().nth(1) {
            Some("200") => Ok(()),
            _ => Err(io::Error::other("`/livez` was not served")),
        }
    }
}
