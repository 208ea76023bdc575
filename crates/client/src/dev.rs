//! Finds the servers of `slotkeeper dev`, for a client that has neither addresses nor a context.

use std::env::temp_dir;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use slotkeeper_base::files;

pub use crate::options::API_PORT_DEFAULT;

/// The servers of a development cluster.
pub const SERVERS: u16 = 3;
/// Each server's ports are so far above those of the previous server.
pub const PORT_STEP: u16 = 10;

const MOVED_PORTS_FILE: &str = "slotkeeper-dev-ports.json";

/// A running development cluster has this socket for each server, also for a killed one.
pub fn control_socket(api_port: u16) -> PathBuf {
    socket_in(&temp_dir(), api_port)
}

fn socket_in(folder: &Path, api_port: u16) -> PathBuf {
    folder.join(format!("slotkeeper-dev-{api_port}.sock"))
}

/// A development cluster that could not get the default ports lists its API ports in this file.
pub fn moved_ports_file() -> PathBuf {
    temp_dir().join(MOVED_PORTS_FILE)
}

/// The servers of a development cluster, or else only the default address. The other ports may belong to any
/// program, which must not get the user's token.
pub fn default_servers() -> Vec<String> {
    ports_in(&temp_dir()).iter().map(|port| format!("127.0.0.1:{port}")).collect()
}

fn ports_in(folder: &Path) -> Vec<u16> {
    if let Some(moved) = moved_ports(folder) {
        return moved;
    }

    let usual: Vec<_> = (0..SERVERS).map(|number| API_PORT_DEFAULT + number * PORT_STEP).collect();
    if usual.iter().all(|port| socket_in(folder, *port).exists()) { usual } else { vec![API_PORT_DEFAULT] }
}

fn moved_ports(folder: &Path) -> Option<Vec<u16>> {
    // Other users can write to the folder.
    let ports: Vec<u16> = serde_json::from_str(&files::read_own(&folder.join(MOVED_PORTS_FILE))?).ok()?;

    // A cluster that was killed leaves its files behind.
    let is_running = UnixStream::connect(socket_in(folder, *ports.first()?)).is_ok();
    is_running.then_some(ports)
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn a_moved_cluster_is_found_only_while_it_runs() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        std::fs::write(folder.join(MOVED_PORTS_FILE), "[20000, 20002]").unwrap();
        assert_eq!(ports_in(folder), [API_PORT_DEFAULT]);

        let _running = UnixListener::bind(socket_in(folder, 20_000)).unwrap();
        assert_eq!(ports_in(folder), [20_000, 20_002]);
    }
}
