//! Finds the servers of `slotkeeper dev`, for a client that has neither addresses nor a context.

use std::path::PathBuf;

use super::options::API_PORT_DEFAULT;

/// The servers of a development cluster.
pub const SERVERS: u16 = 3;
/// Each server's ports are so far above those of the previous server.
pub const PORT_STEP: u16 = 10;

/// A running development cluster has this socket for each server, also for a killed one.
pub fn control_socket(api_port: u16) -> PathBuf {
    std::env::temp_dir().join(format!("slotkeeper-dev-{api_port}.sock"))
}

/// The default address, and the two others if a development cluster has it. Otherwise their ports may belong
/// to any program, which must not get the user's token.
pub fn default_servers() -> Vec<String> {
    let mut ports: Vec<_> = (0..SERVERS).map(|number| API_PORT_DEFAULT + number * PORT_STEP).collect();
    if !ports.iter().all(|port| control_socket(*port).exists()) {
        ports.truncate(1);
    }
    ports.iter().map(|port| format!("127.0.0.1:{port}")).collect()
}
