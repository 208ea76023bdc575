//! Tells commands where a development cluster is that could not get the default ports.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use slotkeeper_base::{files, logging};
use slotkeeper_client::dev::{API_PORT_DEFAULT, moved_ports_file};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::DevServer;

const PROBE_DEADLINE: Duration = Duration::from_secs(1);
const ANSWER_BYTES_MAX: u64 = 4_096;
/// The first byte of a TLS alert.
const TLS_ALERT: u8 = 21;

/// The file with this cluster's ports. Dropping it removes the file.
pub(super) struct MovedPorts(String);

impl MovedPorts {
    /// Writes the file, unless the cluster was asked for other ports, or commands already reach a server.
    pub(super) async fn publish(servers: &[DevServer], asked_port: u16) -> Option<Self> {
        let addresses = servers.iter().filter_map(|server| server.api_addr.parse::<SocketAddr>().ok());
        let ports: Vec<u16> = addresses.map(|address| address.port()).collect();
        let has_moved = asked_port == API_PORT_DEFAULT && !ports.contains(&API_PORT_DEFAULT);
        if !has_moved || may_be_slotkeeper(API_PORT_DEFAULT).await {
            return None;
        }

        let text = serde_json::json!(ports).to_string();
        if let Err(error) = files::write_private(&moved_ports_file(), &text) {
            logging::warn!(%error, "commands will not find this cluster");
            return None;
        }
        Some(Self(text))
    }
}

impl Drop for MovedPorts {
    fn drop(&mut self) {
        // A later cluster may have replaced the file.
        if files::read_own(&moved_ports_file()).is_some_and(|text| text == self.0) {
            let _ = std::fs::remove_file(moved_ports_file());
        }
    }
}

/// A program that speaks TLS, or that does not answer in time, may be a server too.
async fn may_be_slotkeeper(port: u16) -> bool {
    let probe = async {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.ok()?;
        stream
            .write_all(b"GET /livez HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n")
            .await
            .ok()?;
        let mut answer = Vec::new();
        // A reset can follow the answer.
        let _ = stream.take(ANSWER_BYTES_MAX).read_to_end(&mut answer).await;
        Some(answer)
    };
    let Ok(answer) = tokio::time::timeout(PROBE_DEADLINE, probe).await else { return true };

    answer.is_some_and(|answer| {
        answer.first() == Some(&TLS_ALERT)
            || String::from_utf8_lossy(&answer).to_lowercase().contains("slotkeeper")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_server_on_the_default_port_is_told_from_another_program() {
        for (answer, is_server) in [
            (&b"HTTP/1.1 200 OK\r\nslotkeeper-node: 1\r\n\r\n"[..], true),
            (&[TLS_ALERT, 3, 3], true),
            (b"HTTP/1.1 404 Not Found\r\n\r\n", false),
        ] {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let serve = async {
                let mut stream = listener.accept().await.unwrap().0;
                stream.write_all(answer).await.unwrap();
                stream.shutdown().await.unwrap();
                stream
            };
            let (found, _stream) =
                tokio::join!(may_be_slotkeeper(listener.local_addr().unwrap().port()), serve);
            assert_eq!(found, is_server);
        }
    }
}
