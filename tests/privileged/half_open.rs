//! Tests of half-open connections, as left by a power loss or a cut link. No FIN or reset ever arrives.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use serde_json::json;
use slotkeeper_testkit::wait::Polling;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

use super::cluster::{Cluster, Ground, SETTLE};
use super::drill::{must, turn};
use super::http::Caller;
use super::private_network::{DOOMED_CLIENTS, HOST, PrivateNetwork};

/// What a client may be doing when it vanishes: nothing after an answer, waiting for one, and sending a
/// request.
const REQUESTS: [&str; 3] = [
    "GET /livez HTTP/1.1\r\nhost: a\r\n\r\n",
    "GET /livez HTTP/1.1\r\nhost: a\r\n\r\nGET /v1/task-managers/tm/allocations?generation=2&wait=5s HTTP/1.1\r\nhost: a\r\n\r\n",
    "GET /livez HTTP/1.1\r\nhost: a\r\n\r\nPUT /v1/jobs/half HTTP/1.1\r\nhost: a\r\ncontent-length: 9\r\n\r\n{",
];

/// Connections of clients that will vanish, to one server.
async fn connect_doomed_clients(api_addr: &str) -> Vec<TcpStream> {
    let server: SocketAddr = api_addr.parse().unwrap();
    let mut connections = Vec::new();
    for request in REQUESTS {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(format!("{DOOMED_CLIENTS}:0").parse().unwrap()).unwrap();
        let mut connection = socket.connect(server).await.unwrap();
        connection.write_all(request.as_bytes()).await.unwrap();
        let mut first = [0; 12];
        connection.read_exact(&mut first).await.unwrap();
        assert_eq!(&first, b"HTTP/1.1 200");
        connections.push(connection);
    }
    connections
}

/// How many connections a server holds open to an address, as its kernel lists them.
fn held(cluster: &Cluster, number: usize, address: &str) -> usize {
    let address: Ipv4Addr = address.parse().unwrap();
    let remote = format!("{:08X}:", u32::from_ne_bytes(address.octets()));
    let table = std::fs::read_to_string(format!("/proc/{}/net/tcp", cluster.pid(number))).unwrap();
    let is_held = |line: &&str| {
        let words: Vec<&str> = line.split_whitespace().collect();
        words.len() > 3 && words[2].starts_with(&remote) && words[3] == "01"
    };
    table.lines().filter(is_held).count()
}

async fn until_freed(cluster: &Cluster, number: usize, address: &str) {
    let mut polling = Polling::begin();
    while held(cluster, number, address) > 0 {
        let left = held(cluster, number, address);
        polling.pause(|| format!("server {number} still holds {left} connections to {address}")).await;
    }
}

#[test]
fn who_vanishes_without_a_word_holds_no_connection_for_ever() {
    let network = PrivateNetwork::new();
    let runtime = || tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    network.among_clients(|| runtime().block_on(the_leader_and_some_clients_vanish(&network)));
}

async fn the_leader_and_some_clients_vanish(network: &PrivateNetwork) {
    let _turn = turn().await;
    let ground = Ground { host: HOST.to_owned(), namespaces: Some(network.name.clone()) };
    let binary = Path::new(env!("CARGO_BIN_EXE_slotkeeper"));
    let cluster = Cluster::start_on(ground, binary, 3, &["--auth", "off"]).await;
    let mut caller = Caller::new(&cluster.api_addrs(), 0);
    let offer = json!({"task_manager_id": "tm", "session_id": "s", "address": "a:1", "slots": 1});
    must(&mut caller, ("POST", "/v1/task-managers"), "before", &offer).await;
    let gone = cluster.leader().await;
    let left = [(gone + 1) % 3, (gone + 2) % 3];
    let gone_address = format!("{HOST}{}", gone + 1);
    let mut doomed = Vec::new();
    for number in left {
        doomed.extend(connect_doomed_clients(&cluster.addresses(number).0).await);
    }

    network.unplug_server(gone);
    network.lose_doomed_clients();
    for number in left {
        assert_eq!(held(&cluster, number, DOOMED_CLIENTS), REQUESTS.len());
        assert!(held(&cluster, number, &gone_address) > 0, "the leader had no connection to server {number}");
    }
    must(&mut caller, ("PUT", "/v1/jobs/meanwhile"), "meanwhile", &json!({})).await;
    for number in left {
        until_freed(&cluster, number, &gone_address).await;
        until_freed(&cluster, number, DOOMED_CLIENTS).await;
    }

    network.plug_in_server(gone);
    cluster.wait_until_ready(SETTLE).await;
    must(&mut caller, ("PUT", "/v1/jobs/after"), "after", &json!({})).await;
    drop(doomed);
}
