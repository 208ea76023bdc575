//! Clusters whose members have host names, under slow, changing and failing DNS. The resolver is a table; no
//! query is sent.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use slotkeeper_raft::replica::Replica;
use slotkeeper_raft::{Bootstrap, BoxedStream, Consensus, PeerListener, Resolver, TcpTransport, Transport};

use super::cluster::{Cluster, Node, Place, Settings, record, session};

/// A pre-vote may take 450 ms with the timing of these tests, and a connection 500 ms.
const SLOW: Duration = Duration::from_millis(600);

/// Loopback TCP with a table of host names. Clones share the table.
#[derive(Debug, Clone)]
struct Dns {
    delay: Duration,
    hosts: Arc<Mutex<BTreeMap<String, SocketAddr>>>,
}

#[async_trait]
impl Resolver for Dns {
    async fn lookup(&self, host: &str) -> io::Result<Vec<SocketAddr>> {
        tokio::time::sleep(self.delay).await;
        let address = self.hosts.lock().unwrap().get(host).copied();
        address.map(|address| vec![address]).ok_or_else(|| io::Error::other("SERVFAIL"))
    }
}

#[async_trait]
impl Transport for Dns {
    /// Resolves a name inside the call, as TCP does.
    async fn connect(&self, address: &str) -> io::Result<BoxedStream> {
        if address.parse::<SocketAddr>().is_ok() {
            return TcpTransport.connect(address).await;
        }
        let resolved = self.lookup(host(address)).await?;
        TcpTransport.connect(&resolved[0].to_string()).await
    }

    async fn listen(&self, address: &str) -> io::Result<Box<dyn PeerListener>> {
        TcpTransport.listen(address).await
    }

    fn resolver(&self) -> Option<Arc<dyn Resolver>> {
        Some(Arc::new(self.clone()))
    }
}

fn host(address: &str) -> &str {
    address.split_once(':').unwrap().0
}

/// Three members named `node0.test` to `node2.test`.
struct NamedCluster {
    cluster: Cluster,
    dns: Dns,
    /// The `host:port` of each member.
    names: Vec<String>,
}

impl NamedCluster {
    async fn found(delay: Duration) -> Self {
        let dns = Dns { delay, hosts: Arc::default() };
        let settings = Settings { transport: Arc::new(dns.clone()), ..Settings::default() };
        let (mut places, mut listeners, mut names) = (Vec::new(), Vec::new(), Vec::new());
        for index in 0..3 {
            let (place, listener) = Place::new().await;
            let address: SocketAddr = place.peer_addr.parse().unwrap();
            dns.hosts.lock().unwrap().insert(format!("node{index}.test"), address);
            names.push(format!("node{index}.test:{}", address.port()));
            places.push(place);
            listeners.push(listener);
        }
        let mut named = Self { cluster: Cluster { settings, places, nodes: Vec::new() }, dns, names };
        let starting =
            listeners.into_iter().enumerate().map(|(index, listener)| named.start(index, listener));
        let nodes = futures::future::join_all(starting).await;
        named.cluster.nodes = nodes.into_iter().map(Some).collect();
        named.cluster.apply(session(1)).await;
        named.cluster.agree().await;
        named
    }

    async fn start(&self, index: usize, listener: Box<dyn PeerListener>) -> Node {
        let bootstrap = Bootstrap::InitialCluster(self.names.clone());
        let mut options =
            self.cluster.places[index].options(listener, bootstrap, &self.cluster.settings).await;
        options.peer_addr.clone_from(&self.names[index]);
        let replica = Replica::new();
        let consensus = Consensus::start(options, replica.clone()).await.unwrap();
        Node { consensus, replica }
    }

    async fn restart(&mut self, index: usize) {
        let listener = self.cluster.places[index].listen().await;
        self.cluster.nodes[index] = Some(self.start(index, listener).await);
    }

    /// Kills the leader, and checks that the others commit without it.
    async fn fail_over(&mut self) {
        let leader = self.cluster.leader().await;
        self.cluster.kill(leader);
        self.cluster.apply(record(2_000)).await;
        self.cluster.agree().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lookups_slower_than_a_pre_vote_stop_neither_founding_nor_a_restart_nor_a_failover() {
    let mut named = NamedCluster::found(SLOW).await;
    for index in 0..3 {
        named.cluster.kill(index);
    }
    for index in 0..3 {
        named.restart(index).await;
    }
    named.cluster.apply(record(1_500)).await;
    named.fail_over().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_fails_over_during_a_dns_outage() {
    let mut named = NamedCluster::found(Duration::ZERO).await;
    // A restarted follower learns the members from its log, and must resolve them without connecting to them.
    let follower = named.cluster.follower().await;
    named.cluster.kill(follower);
    named.restart(follower).await;
    named.cluster.apply(record(1_500)).await;
    named.cluster.agree().await;
    named.dns.hosts.lock().unwrap().clear();
    named.fail_over().await;
}

// Other systems have only 127.0.0.1 on their loopback interface.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_returns_at_another_address_is_found() {
    let mut named = NamedCluster::found(SLOW).await;
    let follower = named.cluster.follower().await;
    named.cluster.kill(follower);
    named.cluster.apply(record(1_500)).await;

    let moved = named.cluster.places[follower].peer_addr.replace("127.0.0.1", "127.0.0.2");
    named.dns.hosts.lock().unwrap().insert(host(&named.names[follower]).to_owned(), moved.parse().unwrap());
    named.cluster.places[follower].peer_addr = moved;
    named.restart(follower).await;
    named.cluster.agree().await;
}
