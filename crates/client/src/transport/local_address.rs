//! The address from which this machine reaches the servers.

use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

use futures::future::join_all;

use super::call::Client;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

impl Client {
    /// A loopback address only if all servers are reached on one.
    #[doc(hidden)] // Internal.
    pub async fn local_address(&self) -> Option<IpAddr> {
        let urls: Vec<_> = {
            let servers = self.servers();
            (0..servers.count())
                .filter_map(|server| reqwest::Url::parse(servers.address(server)).ok())
                .collect()
        };
        let found = join_all(urls.iter().map(source_for)).await;
        found.into_iter().flatten().min_by_key(|address| (address.is_loopback(), address.is_ipv6()))
    }
}

async fn source_for(server: &reqwest::Url) -> Option<IpAddr> {
    let lookup =
        tokio::net::lookup_host(format!("{}:{}", server.host_str()?, server.port_or_known_default()?));
    let sources = tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await.ok()?.ok()?.filter_map(|target| {
        // Connecting a UDP socket chooses a route, and sends nothing.
        let socket = UdpSocket::bind(if target.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
        Some(socket.connect(target).and_then(|()| socket.local_addr()).ok()?.ip())
    });
    sources.min_by_key(IpAddr::is_ipv6)
}
