//! Loopback port assignment for `slotkeeper dev`.
//!
//! A reused directory keeps its addresses, because the membership records them. Without a directory, the
//! default ports are used if they are free.

use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;

use serde::{Deserialize, Serialize};
use slotkeeper_base::files::write_private;
use slotkeeper_client::dev::PORT_STEP;

use crate::exit::ServerError;

/// The file that stores the addresses, in the cluster's data directory.
const FILE_NAME: &str = "addresses.toml";

/// The addresses of one server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DevServer {
    /// Where clients reach it, as `HOST:PORT`.
    pub api_addr: String,
    /// Where the other servers reach it, as `HOST:PORT`.
    pub peer_addr: String,
}

#[derive(Debug, Serialize, Deserialize)]
struct AddressFile {
    server: Vec<DevServer>,
}

/// The addresses of `count` servers: those stored in `folder`, or else the default ports from `first_port`,
/// or else free ports. Stores them for the next start.
///
/// # Errors
/// `Unavailable` if the addresses cannot be read, written or bound.
pub(crate) fn addresses(folder: &Path, count: u16, first_port: u16) -> Result<Vec<DevServer>, ServerError> {
    let path = folder.join(FILE_NAME);
    let refused = |problem: String| ServerError::Unavailable(format!("{}: {problem}", path.display()));
    match std::fs::read_to_string(&path) {
        Ok(text) => {
            let file: AddressFile = toml::from_str(&text).map_err(|error| refused(error.to_string()))?;
            Ok(file.server)
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let server = usual(count, first_port).map_or_else(|| free(count), Ok);
            let file = AddressFile { server: server.map_err(|error| refused(error.to_string()))? };
            let text = toml::to_string(&file).map_err(|error| refused(error.to_string()))?;
            write_private(&path, &text).map_err(|error| refused(error.to_string()))?;
            Ok(file.server)
        }
        Err(error) => Err(refused(error.to_string())),
    }
}

/// The default ports, if all are valid and free.
fn usual(count: u16, first_port: u16) -> Option<Vec<DevServer>> {
    if first_port == 0 {
        return None;
    }
    let ports = |number: u16| {
        let api = first_port.checked_add(number.checked_mul(PORT_STEP)?)?;
        Some((api, api.checked_add(1)?))
    };
    let ports: Vec<(u16, u16)> = (0..count).map(ports).collect::<Option<_>>()?;
    let is_free = |port: u16| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
    let all_free = ports.iter().all(|(api, peer)| is_free(*api) && is_free(*peer));
    all_free.then(|| ports.into_iter().map(|(api, peer)| server(api, peer)).collect())
}

/// Ports below the ephemeral range. A restarted cluster needs its old ports, and an outgoing connection could
/// take an ephemeral one.
const FREE_PORTS: std::ops::Range<u16> = 20_000..32_000;

/// Finds free ports, from an offset that differs by process. All stay bound until the last is found, so they
/// are distinct.
fn free(count: u16) -> io::Result<Vec<DevServer>> {
    let span = u32::from(FREE_PORTS.end - FREE_PORTS.start);
    let from =
        FREE_PORTS.start + u16::try_from(std::process::id().wrapping_mul(61) % span).unwrap_or_default();
    let mut ports = (from..FREE_PORTS.end).chain(FREE_PORTS.start..from);
    let mut bind = || {
        let bound = ports.find_map(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok());
        bound.ok_or_else(|| io::Error::new(io::ErrorKind::AddrInUse, "no port from 20000 to 31999 is free"))
    };
    let held: Vec<(TcpListener, TcpListener)> =
        (0..count).map(|_| Ok((bind()?, bind()?))).collect::<io::Result<_>>()?;
    held.iter().map(|(api, peer)| Ok(server(api.local_addr()?.port(), peer.local_addr()?.port()))).collect()
}

fn server(api_port: u16, peer_port: u16) -> DevServer {
    DevServer { api_addr: format!("127.0.0.1:{api_port}"), peer_addr: format!("127.0.0.1:{peer_port}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_that_is_used_again_keeps_its_addresses() {
        let folder = tempfile::tempdir().unwrap();
        let first = addresses(folder.path(), 3, 0).unwrap();
        assert_eq!(addresses(folder.path(), 3, 0).unwrap(), first);
        let port = |address: &str| address.rsplit(':').next().unwrap().parse::<u16>().unwrap();
        let none_is_lent = |server: &DevServer| {
            FREE_PORTS.contains(&port(&server.api_addr)) && FREE_PORTS.contains(&port(&server.peer_addr))
        };
        assert!(first.iter().all(none_is_lent), "an outgoing connection may take such a port: {first:?}");
    }

    #[test]
    fn a_port_that_is_taken_moves_all_servers_to_free_ports() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = taken.local_addr().unwrap().port();
        let folder = tempfile::tempdir().unwrap();
        let servers = addresses(folder.path(), 3, port).unwrap();
        let taken = format!("127.0.0.1:{port}");
        assert_eq!(servers.len(), 3);
        assert!(servers.iter().all(|server| server.api_addr != taken && server.api_addr != server.peer_addr));
    }
}
