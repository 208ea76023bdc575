//! Opens connections to peers by `host:port`, with host names taken from the DNS cache.
//!
//! IP addresses, and all addresses of a transport without a resolver, go to the transport unchanged.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use openraft::async_runtime::WatchReceiver;
use slotkeeper_base::dns::NameCache;
use slotkeeper_base::tls::ServerTls;
use tokio::time::{Instant, sleep, timeout};

use super::tls::warn_rarely;
use super::transport::{BoxedStream, Transport};
use crate::ProbeError;
use crate::types::Raft;

/// Interval between two background lookups of every member.
const PREFETCH_EVERY: Duration = Duration::from_secs(10);
/// How long [`Dialer::resolve`] waits for the first answer.
const RESOLVE_WITHIN: Duration = Duration::from_secs(10);
/// How long an address may be silent before the next one is tried beside it (RFC 8305). It is well below the
/// connect timeout of every timing profile.
const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(100);

/// A transport with its DNS cache. Clones share both.
#[derive(Debug, Clone)]
pub struct Dialer {
    transport: Arc<dyn Transport>,
    names: Option<NameCache>,
    tls: Option<Arc<ServerTls>>,
}

impl Dialer {
    pub fn new(transport: Arc<dyn Transport>) -> Self {
        Self { names: transport.resolver().map(NameCache::new), transport, tls: None }
    }

    pub(crate) fn with_tls(self, tls: Option<Arc<ServerTls>>) -> Self {
        Self { tls, ..self }
    }

    pub(crate) fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Connects to the first of the host's addresses that accepts. The caller sets the deadline.
    pub(crate) async fn connect(&self, address: &str) -> io::Result<BoxedStream> {
        let stream = self.connect_plainly(address).await?;
        match self.tls.as_ref().filter(|tls| tls.connects_securely()) {
            Some(tls) => Ok(Box::new(
                tls.connect_peer(address, stream).await.inspect_err(|error| warn_rarely(address, error))?,
            )),
            None => Ok(stream),
        }
    }

    /// Opens a connection without TLS, to find out whether the port can be reached.
    pub async fn probe(&self, address: &str, within: Duration) -> Result<BoxedStream, ProbeError> {
        let opened = timeout(within, self.connect_plainly(address)).await;
        opened
            .unwrap_or_else(|elapsed| Err(elapsed.into()))
            .map_err(|error| ProbeError::Connect(error.to_string()))
    }

    async fn connect_plainly(&self, address: &str) -> io::Result<BoxedStream> {
        let Some((names, host, port)) = self.named(address) else {
            return self.transport.connect(address).await;
        };
        let mut last_error = io::Error::from(io::ErrorKind::AddrNotAvailable);
        let mut untried = alternating(&names.cached(host).await?).into_iter();
        let mut under_way = FuturesUnordered::new();
        loop {
            if let Some(resolved) = untried.next() {
                under_way.push(async move { self.transport.connect(&with_port(resolved, port)).await });
            }
            tokio::select! {
                biased;
                outcome = under_way.next() => match outcome {
                    Some(Ok(stream)) => return Ok(stream),
                    Some(Err(error)) => last_error = error,
                    None => return Err(last_error),
                },
                () = sleep(NEXT_ADDRESS_AFTER), if untried.len() > 0 => {}
            }
        }
    }

    /// Brings the cache up to date, before a single call starts its deadline.
    pub(crate) async fn resolve(&self, address: &str) -> io::Result<()> {
        let Some((names, host, _)) = self.named(address) else { return Ok(()) };
        let late =
            || io::Error::other(format!("the DNS lookup of {host} took longer than {RESOLVE_WITHIN:?}"));
        timeout(RESOLVE_WITHIN, names.current(host)).await.map_err(|_| late())?.map(drop)
    }

    /// Whether every address of the host refuses connections. Only a lookup that started at `since` or later
    /// counts, because the peer may be running at a newer address than the cached one.
    pub(crate) async fn is_refused(&self, address: &str, since: Instant) -> bool {
        let Some((names, host, port)) = self.named(address) else { return self.refuses(address).await };
        let Some(addresses) = names.confirmed_since(host, since).await else { return false };
        for resolved in addresses {
            if !self.refuses(&with_port(resolved, port)).await {
                return false;
            }
        }
        true
    }

    /// Keeps the names of the other members resolved until Raft stops. A follower may not connect to them
    /// before an election.
    pub(crate) async fn prefetch_members(self, raft: Raft) {
        if self.names.is_none() {
            return;
        }
        let mut metrics = raft.server_metrics();
        loop {
            let stored = Arc::clone(&metrics.borrow_watched().membership_config);
            let others = stored.membership().nodes().filter(|(node_id, _)| *node_id != raft.node_id());
            for (names, host, _) in others.filter_map(|(_, member)| self.named(&member.peer_addr)) {
                names.prefetch(host);
            }
            if let Ok(Err(_)) = timeout(PREFETCH_EVERY, metrics.changed()).await {
                return;
            }
        }
    }

    async fn refuses(&self, address: &str) -> bool {
        let connected = self.transport.connect(address).await;
        connected.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
    }

    /// The cache, host and port, if `address` needs a lookup.
    fn named<'a>(&self, address: &'a str) -> Option<(&NameCache, &'a str, u16)> {
        let names = self.names.as_ref().filter(|_| address.parse::<SocketAddr>().is_err())?;
        let (host, port) = address.rsplit_once(':')?;
        Some((names, host, port.parse().ok()?))
    }
}

/// IPv6 and IPv4 addresses in turn, because a firewall often drops all of one family.
fn alternating(addresses: &[SocketAddr]) -> Vec<SocketAddr> {
    let mut counts = [0, 0];
    let mut ranked = Vec::new();
    for address in addresses {
        let count = &mut counts[usize::from(address.is_ipv6())];
        *count += 1;
        ranked.push((*count, *address));
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, address)| address).collect()
}

fn with_port(mut address: SocketAddr, port: u16) -> String {
    address.set_port(port);
    address.to_string()
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;
    use slotkeeper_base::dns::Resolver;

    use super::super::transport::PeerListener;
    use super::*;

    const PEER: &str = "peer.test:7401";
    const LISTENING: &str = "127.0.0.2:7401";

    /// Answers after a delay, with the addresses that were set when the lookup started. `None` fails.
    #[derive(Debug)]
    struct ScriptedResolver(std::sync::Mutex<Option<Vec<SocketAddr>>>);

    impl ScriptedResolver {
        fn set(&self, addresses: Option<Vec<SocketAddr>>) {
            *self.0.lock().unwrap() = addresses;
        }
    }

    #[async_trait]
    impl Resolver for ScriptedResolver {
        async fn lookup(&self, _host: &str) -> io::Result<Vec<SocketAddr>> {
            let addresses = self.0.lock().unwrap().clone();
            sleep(Duration::from_millis(5)).await;
            addresses.ok_or_else(|| io::Error::other("SERVFAIL"))
        }
    }

    fn loopback(last: u8) -> Vec<SocketAddr> {
        vec![SocketAddr::from(([127, 0, 0, last], 0))]
    }

    /// An in-memory network in which only [`LISTENING`] accepts connections, and `fd00::/16` is silent.
    #[derive(Debug)]
    struct OneListener(Arc<ScriptedResolver>);

    #[async_trait]
    impl Transport for OneListener {
        async fn connect(&self, address: &str) -> io::Result<BoxedStream> {
            if address.starts_with("[fd00:") {
                return std::future::pending().await;
            }
            if address != LISTENING {
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            Ok(Box::new(tokio::io::duplex(1).0))
        }

        async fn listen(&self, _address: &str) -> io::Result<Box<dyn PeerListener>> {
            Err(io::ErrorKind::Unsupported.into())
        }

        fn resolver(&self) -> Option<Arc<dyn Resolver>> {
            Some(self.0.clone())
        }
    }

    fn dialer(addresses: Vec<SocketAddr>) -> (Dialer, Arc<ScriptedResolver>) {
        let resolver = Arc::new(ScriptedResolver(Some(addresses).into()));
        (Dialer::new(Arc::new(OneListener(Arc::clone(&resolver)))), resolver)
    }

    #[tokio::test(start_paused = true)]
    async fn every_address_of_a_host_is_tried_and_an_ip_address_needs_no_lookup() {
        let (dialer, resolver) = dialer([loopback(1), loopback(2)].concat());
        assert!(dialer.connect(PEER).await.is_ok());
        assert!(!dialer.is_refused(PEER, Instant::now()).await);
        resolver.set(None);
        assert!(dialer.connect(LISTENING).await.is_ok());
        assert!(dialer.is_refused("[::1]:7401", Instant::now()).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_refusal_at_a_stale_address_does_not_count() {
        for (now_resolves_to, is_refused) in
            [(Some(loopback(1)), true), (Some(loopback(2)), false), (None, false)]
        {
            let (dialer, resolver) = dialer(loopback(1));
            dialer.resolve(PEER).await.unwrap();
            resolver.set(now_resolves_to);
            sleep(Duration::from_millis(1)).await;
            assert_eq!(dialer.is_refused(PEER, Instant::now()).await, is_refused);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn silent_addresses_do_not_hide_one_that_accepts() {
        let silent = (1..=8).map(|host| format!("[fd00::{host}]:0").parse().unwrap());
        let (dialer, _) = dialer(silent.chain(loopback(2)).collect());
        assert!(timeout(2 * NEXT_ADDRESS_AFTER, dialer.connect(PEER)).await.unwrap().is_ok());
    }
}
