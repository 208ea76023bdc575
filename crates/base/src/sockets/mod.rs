//! This machine's TCP sockets and their users, which only Linux tells, and its loopback addresses.

#[cfg(target_os = "linux")]
mod diag;

use std::fs;
use std::net::{IpAddr, SocketAddr};

/// Whether this system tells which user has opened a connection.
pub const TELLS_USERS: bool = cfg!(target_os = "linux");

const LISTENING: &str = "0A";

/// A socket that a process has open.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Socket {
    pub local: SocketAddr,
    pub remote: SocketAddr,
    pub is_listening: bool,
    pub uid: u32,
    pub inode: u64,
}

/// Whether `HOST` or `HOST:PORT` is a loopback address or `localhost`. Other names are not resolved, because
/// their owner chooses the answer.
pub fn is_loopback(address: &str) -> bool {
    let host = host_in(address);
    host.eq_ignore_ascii_case("localhost")
        || host.parse::<IpAddr>().is_ok_and(|address| address.to_canonical().is_loopback())
}

/// The host of `HOST` or `HOST:PORT`, without the brackets of an IPv6 address.
pub fn host_in(address: &str) -> &str {
    let host = match address.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        _ => address,
    };
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

/// Whether the connection from `peer` to `local` belongs to the Unix user of this process.
pub fn is_own_user(peer: SocketAddr, local: SocketAddr) -> bool {
    user_of(peer, local) == Some(rustix::process::geteuid().as_raw())
}

/// `None` if no process of this machine has the socket open.
fn user_of(local: SocketAddr, remote: SocketAddr) -> Option<u32> {
    #[cfg(target_os = "linux")]
    if let Ok(user) = diag::user_of(local, remote) {
        return user;
    }

    // Sandboxes such as gVisor have only the list, which takes milliseconds to read.
    let sockets = on_port(local.port());
    sockets.iter().find(|socket| socket.local == local && socket.remote == remote).map(|socket| socket.uid)
}

/// The sockets with this local port. Blocks.
pub fn on_port(port: u16) -> Vec<Socket> {
    let tables = ["/proc/self/net/tcp", "/proc/self/net/tcp6"].map(fs::read_to_string);
    let sockets = tables.iter().flatten().flat_map(|table| table.lines()).filter_map(parse);
    // A socket that its process has closed has no inode, and may be listed as root's.
    sockets.filter(|socket| socket.local.port() == port && socket.inode != 0).collect()
}

fn parse(line: &str) -> Option<Socket> {
    let fields: Vec<_> = line.split_whitespace().collect();
    let [_, local, remote, state, _, _, _, uid, _, inode, ..] = fields[..] else { return None };
    Some(Socket {
        local: address(local)?,
        remote: address(remote)?,
        is_listening: state == LISTENING,
        uid: uid.parse().ok()?,
        inode: inode.parse().ok()?,
    })
}

/// The kernel prints each four bytes of an address as a number in the machine's byte order.
fn address(text: &str) -> Option<SocketAddr> {
    let (host, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for start in (0..host.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(host.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    }

    let ip = match <[u8; 4]>::try_from(bytes) {
        Ok(bytes) => IpAddr::from(bytes),
        Err(bytes) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_canonical(),
    };
    Some(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_literal_addresses_and_localhost_are_loopback() {
        for address in
            ["localhost:5000", "LOCALHOST", "127.0.0.2", "[::1]:1", "[::1]", "[::ffff:127.0.0.1]:1"]
        {
            assert!(is_loopback(address), "{address}");
        }
        for address in
            ["localhost.example", "127.0.0.1.example:1", "localhost:1@a", "10.0.0.1:1", "0.0.0.0", ""]
        {
            assert!(!is_loopback(address), "{address}");
        }
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_connection_has_its_user_only_while_it_is_open() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let local = listener.local_addr().unwrap();
        let client = std::net::TcpStream::connect(local).unwrap();
        let (_accepted, peer) = listener.accept().unwrap();
        assert!(is_own_user(peer, local));

        // Unlike a drop, this also reaches the copy in a child that another test is starting.
        rustix::net::connect_unspec(&client).unwrap();
        assert!(!is_own_user(peer, local));
        assert!(!is_own_user(local, "127.0.0.1:1".parse().unwrap()), "a listener is no connection");
    }
}
