//! etcd baseline: three nodes on loopback, with a compare-and-put and a delete per slot over gRPC.
//!
//! - etcd runs with its defaults and full durability.
//! - Clients share up to 100 connections, which is where etcd's own benchmark does best.
//! - A transaction with an unknown outcome is not retried.
//! - With certificates, clients use TLS and the token of a user that may only use the slots' keys.
//!   Peers use mutual TLS.

use std::cell::{Cell, RefCell};
use std::error::Error;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use http::uri::PathAndQuery;
use tempfile::TempDir;
use tokio::process::Command;
use tokio::task::LocalSet;
use tonic::client::Grpc;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint};
use tonic_prost::ProstCodec;

use crate::certificates::Certificates;
use crate::figures::Figures;
use crate::processes::{Process, free_port, output_of, secret};
use crate::wire::{
    AuthenticateRequest, AuthenticateResponse, StatusRequest, StatusResponse, TxnRequest, TxnResponse,
    release_slot, take_slot,
};

type Failed = Box<dyn Error>;

const CONNECTIONS_MAX: usize = 100;
const READY_DEADLINE: Duration = Duration::from_secs(60);
const REQUEST_LIMIT: Duration = Duration::from_secs(10);
/// The request timeout during a failover. A follower forwards requests to the dead leader, and these would
/// wait for etcd's own timeout of seven seconds, long after a new leader serves.
const FAIL_OVER_LIMIT: Duration = Duration::from_millis(250);
const PAUSE: Duration = Duration::from_millis(5);
/// The value stored for an allocated slot.
const HOLDER: &[u8] = b"{\"job_id\":\"bench-job\",\"fencing_token\":1}";

/// The cluster.
pub struct Etcd {
    folder: TempDir,
    nodes: Vec<Node>,
    /// Slots that were asked for; each allocation takes the next one.
    slots: Rc<Cell<u64>>,
    /// The password of the user `load`, if authentication is on.
    password: Option<String>,
}

struct Node {
    endpoint: Endpoint,
    args: Vec<String>,
    process: Option<Process>,
}

impl Etcd {
    /// Starts three nodes and waits until they have a leader.
    pub async fn start(folder: TempDir, certificates: Option<&Certificates>) -> Result<Self, Failed> {
        let scheme = if certificates.is_some() { "https" } else { "http" };
        let url = |port: &u16| format!("{scheme}://127.0.0.1:{port}");
        let ports: Vec<(u16, u16)> =
            (0..3).map(|_| Ok((free_port()?, free_port()?))).collect::<std::io::Result<_>>()?;
        let peers: Vec<String> =
            ports.iter().enumerate().map(|(number, (_, peer))| format!("n{number}={}", url(peer))).collect();
        let nodes = ports.iter().enumerate().map(|(number, (client, peer))| {
            let (client, peer) = (url(client), url(peer));
            let data = folder.path().join(format!("data-{number}")).display().to_string();
            let args = [
                ("--name", format!("n{number}")),
                ("--data-dir", data),
                ("--listen-client-urls", client.clone()),
                ("--advertise-client-urls", client.clone()),
                ("--listen-peer-urls", peer.clone()),
                ("--initial-advertise-peer-urls", peer),
                ("--initial-cluster", peers.join(",")),
                ("--initial-cluster-state", "new".to_owned()),
            ];
            let args = args.into_iter().flat_map(|(name, value)| [name.to_owned(), value]);
            let args = args.chain(certificates.into_iter().flat_map(tls_args)).collect();
            Ok(Node { endpoint: endpoint(client, certificates)?, args, process: None })
        });
        let nodes = nodes.collect::<Result<_, Failed>>()?;
        let mut cluster = Self { folder, nodes, slots: Rc::new(Cell::new(0)), password: None };
        for number in 0..3 {
            cluster.start_node(number)?;
        }
        cluster.wait_until_whole().await?;
        if let Some(files) = certificates {
            cluster.password = Some(enable_authentication(&url(&ports[0].0), files).await?);
        }
        Ok(cluster)
    }

    /// A new token, if authentication is on. A node forgets its tokens when it restarts.
    async fn token(&self, node: usize) -> Result<Option<AsciiMetadataValue>, Failed> {
        let Some(password) = self.password.clone() else { return Ok(None) };
        let mut grpc = Grpc::new(self.nodes[node].endpoint.connect().await?);
        grpc.ready().await?;
        let request = tonic::Request::new(AuthenticateRequest { name: "load".to_owned(), password });
        let path = PathAndQuery::from_static("/etcdserverpb.Auth/Authenticate");
        let codec = ProstCodec::<AuthenticateRequest, AuthenticateResponse>::default();
        Ok(Some(grpc.unary(request, path, codec).await?.into_inner().token.parse()?))
    }

    fn start_node(&mut self, number: usize) -> Result<(), Failed> {
        let log = self.folder.path().join(format!("node-{number}.log"));
        let node = &mut self.nodes[number];
        node.process = Some(Process::start(&PathBuf::from("etcd"), &node.args, &log)?);
        Ok(())
    }

    /// Waits until every node knows the leader.
    pub async fn wait_until_whole(&self) -> Result<(), Failed> {
        let deadline = Instant::now() + READY_DEADLINE;
        'look: loop {
            if Instant::now() > deadline {
                return Err("etcd has no leader".into());
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
            for node in &self.nodes {
                match status(&node.endpoint).await {
                    Ok(status) if status.leader != 0 => {}
                    _ => continue 'look,
                }
            }
            return Ok(());
        }
    }

    /// The number of the node that leads.
    async fn leader(&self) -> Result<usize, Failed> {
        for (number, node) in self.nodes.iter().enumerate() {
            let Ok(status) = status(&node.endpoint).await else { continue };
            if status.header.is_some_and(|header| header.member_id == status.leader) {
                return Ok(number);
            }
        }
        Err("no etcd node leads".into())
    }

    /// Processor time of all nodes so far.
    fn cpu(&self) -> Duration {
        self.nodes.iter().filter_map(|node| node.process.as_ref()).map(Process::cpu).sum()
    }

    /// Has `clients` take and release slots at the leader.
    pub async fn load(&self, clients: usize, seconds: f64) -> Result<Figures, Failed> {
        let leader = self.leader().await?;
        let cpu = self.cpu();
        let asked = Asked { clients, seconds, limit: REQUEST_LIMIT };
        let mut figures = self.load_from(leader, asked).await?;
        // Leaves out the share of the one-second warm-up.
        figures.server_cpu = self.cpu().saturating_sub(cpu).mul_f64(seconds / (seconds + 1.0));
        Ok(figures)
    }

    /// Kills the leader during a load, restarts it afterwards, and returns the load's figures.
    pub async fn fail_over(&mut self, clients: usize, seconds: f64) -> Result<Figures, Failed> {
        let leader = self.leader().await?;
        let mut process = self.nodes[leader].process.take().ok_or("the leader does not run")?;
        let killing = async {
            tokio::time::sleep(Duration::from_secs_f64(1.0 + seconds / 4.0)).await;
            process.kill();
        };
        let asked = Asked { clients, seconds, limit: FAIL_OVER_LIMIT };
        let (figures, ()) = tokio::join!(self.load_from(leader, asked), killing);
        self.start_node(leader)?;
        self.wait_until_whole().await?;
        figures
    }

    async fn load_from(&self, leader: usize, asked: Asked) -> Result<Figures, Failed> {
        let Asked { clients, seconds, limit } = asked;
        let token = self.token(leader).await?;
        let connections = clients.min(CONNECTIONS_MAX);
        let starts = Instant::now();
        let counts = starts + Duration::from_secs(1);
        let ends = counts + Duration::from_secs_f64(seconds);
        let tally = Rc::new(RefCell::new(Tally::new(counts)));
        let all = LocalSet::new();
        let mut shared = Vec::new();
        for _ in 0..connections {
            shared.push(self.nodes.iter().map(|node| node.endpoint.connect_lazy()).collect::<Vec<_>>());
        }
        for number in 0..clients {
            let client = Client {
                channels: shared[number % connections].clone(),
                at: leader,
                token: token.clone(),
                slots: Rc::clone(&self.slots),
                tally: Rc::clone(&tally),
                window: (counts, ends),
                limit,
            };
            all.spawn_local(client.run());
        }
        all.await;
        let tally = tally.borrow();
        Ok(tally.figures(Instant::now()))
    }
}

fn tls_args(Certificates { ca, cert, key, .. }: &Certificates) -> [String; 6] {
    [
        format!("--cert-file={cert}"),
        format!("--key-file={key}"),
        format!("--peer-cert-file={cert}"),
        format!("--peer-key-file={key}"),
        format!("--peer-trusted-ca-file={ca}"),
        "--peer-client-cert-auth".to_owned(),
    ]
}

/// Makes the user `load`, turns authentication on, and gives the user's password.
async fn enable_authentication(url: &str, files: &Certificates) -> Result<String, Failed> {
    let password = secret()?;
    for line in [
        &format!("user add root:{}", secret()?),
        "role add root",
        "user grant-role root root",
        &format!("user add load:{password}"),
        "role add slots",
        "role grant-permission slots --prefix readwrite slots/",
        "user grant-role load slots",
        "auth enable",
    ] {
        let mut command = Command::new("etcdctl");
        output_of(command.args(["--endpoints", url, "--cacert", &files.ca]).args(line.split(' '))).await?;
    }
    Ok(password)
}

fn endpoint(url: String, certificates: Option<&Certificates>) -> Result<Endpoint, Failed> {
    let endpoint = Endpoint::from_shared(url)?.tcp_nodelay(true).connect_timeout(Duration::from_secs(1));
    let Some(files) = certificates else { return Ok(endpoint) };
    let ca = Certificate::from_pem(std::fs::read(&files.ca)?);
    Ok(endpoint.tls_config(ClientTlsConfig::new().ca_certificate(ca))?)
}

async fn status(endpoint: &Endpoint) -> Result<StatusResponse, Failed> {
    let mut grpc = Grpc::new(endpoint.connect_lazy());
    let asked = async {
        grpc.ready().await.map_err(|error| tonic::Status::unavailable(error.to_string()))?;
        let path = PathAndQuery::from_static("/etcdserverpb.Maintenance/Status");
        let codec = ProstCodec::<StatusRequest, StatusResponse>::default();
        grpc.unary(tonic::Request::new(StatusRequest {}), path, codec).await
    };
    Ok(tokio::time::timeout(Duration::from_secs(1), asked).await??.into_inner())
}

/// Parameters of a load.
struct Asked {
    clients: usize,
    seconds: f64,
    /// How long one transaction may take.
    limit: Duration,
}

struct Client {
    channels: Vec<Channel>,
    at: usize,
    token: Option<AsciiMetadataValue>,
    slots: Rc<Cell<u64>>,
    tally: Rc<RefCell<Tally>>,
    window: (Instant, Instant),
    /// How long one transaction may take.
    limit: Duration,
}

impl Client {
    async fn run(mut self) {
        let (_, ends) = self.window;
        while Instant::now() < ends {
            let slot = self.slots.get();
            self.slots.set(slot + 1);
            let key = format!("slots/{slot:012}").into_bytes();
            if self.measure(take_slot(key.clone(), HOLDER), true).await && Instant::now() < ends {
                self.measure(release_slot(key), false).await;
            }
        }
    }

    /// Sends and counts a transaction, and returns whether it succeeded. Changes the node after a failure.
    async fn measure(&mut self, transaction: TxnRequest, is_allocation: bool) -> bool {
        let ((counts, _), begun) = (self.window, Instant::now());
        let answer = tokio::time::timeout(self.limit, self.send(transaction)).await;
        let (now, is_done) = (Instant::now(), matches!(answer, Ok(Ok(true))));
        // A request counts if it ends after the warm-up, as in `slotkeeper bench`.
        if now >= counts {
            self.tally.borrow_mut().add(is_done, now, is_allocation.then_some(now - begun));
        }
        if !is_done {
            self.at = (self.at + 1) % self.channels.len();
            tokio::time::sleep(PAUSE).await;
        }
        is_done
    }

    async fn send(&self, transaction: TxnRequest) -> Result<bool, tonic::Status> {
        let mut grpc = Grpc::new(self.channels[self.at].clone());
        grpc.ready().await.map_err(|error| tonic::Status::unavailable(error.to_string()))?;
        let mut request = tonic::Request::new(transaction);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        let path = PathAndQuery::from_static("/etcdserverpb.KV/Txn");
        let codec = ProstCodec::<TxnRequest, TxnResponse>::default();
        Ok(grpc.unary(request, path, codec).await?.into_inner().succeeded)
    }
}

struct Tally {
    began: Instant,
    latencies_us: Histogram<u64>,
    missed: u64,
    last: Instant,
    longest_gap: Duration,
}

impl Tally {
    fn new(began: Instant) -> Self {
        let latencies_us = Histogram::new(3).expect("three digits are a valid precision");
        Self { began, latencies_us, missed: 0, last: began, longest_gap: Duration::ZERO }
    }

    fn add(&mut self, is_done: bool, now: Instant, allocation_time: Option<Duration>) {
        if !is_done {
            self.missed += 1;
            return;
        }
        if let Some(took) = allocation_time {
            let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX).clamp(1, 3_600_000_000);
            self.latencies_us.record(took_us).expect("the histogram grows by itself");
        }
        self.longest_gap = self.longest_gap.max(now - self.last);
        self.last = now;
    }

    fn figures(&self, end: Instant) -> Figures {
        let at = |quantile| self.latencies_us.value_at_quantile(quantile) as f64 / 1e3;
        Figures {
            per_second: self.latencies_us.len() as f64 / (end - self.began).as_secs_f64(),
            p50_ms: at(0.5),
            p99_ms: at(0.99),
            longest_gap_ms: self.longest_gap.max(end - self.last).as_secs_f64() * 1e3,
            count: self.latencies_us.len(),
            errors: self.missed,
            server_cpu: Duration::ZERO,
        }
    }
}
