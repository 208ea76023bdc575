//! Composition root: wires one server together, from the data directory to the HTTP listener.
//!
//! - External dependencies are injected.
//! - A node that cannot continue reports the reason once; the caller ends the process.
//! - Shutdown transfers leadership, then drains accepted requests, then closes the log.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use slotkeeper_base::clock::ClusterClock;
use slotkeeper_base::logging;
use slotkeeper_client::Credentials;
use slotkeeper_http::Security;
use slotkeeper_http::notifications::Notifier;
use slotkeeper_http::{ApiProbe, ClusterView, HttpOptions, JobFiles, Services, serve_with};
use slotkeeper_leader::{ConsensusLog, Leader, LeaderDeps, LeaderOptions, LeaderTask, Log, LogMinter};
use slotkeeper_raft::replica::Replica;
use slotkeeper_raft::{Bootstrap, Consensus, ConsensusOptions, PeerListener, Timing, Transport};
use slotkeeper_raft::{Fitness, StartExtras};
use slotkeeper_raft_log::{DataDir, DataDirOptions, DiskStores};
use slotkeeper_scheduler::Registry;
use slotkeeper_telemetry::Metrics;
use tokio::net::{TcpListener, TcpSocket, lookup_host};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinHandle, JoinSet};
use tokio_util::sync::CancellationToken;

use crate::Extensions;
use crate::autoscaling::Autoscaling;
use crate::config::{ClusterStart, ServerConfig};
use crate::consensus_view::ConsensusView;
pub use crate::deps::NodeDeps;
use crate::divergence_check;
use crate::exit::ServerError;
use crate::invariant_checker;
use crate::joining;
use crate::open_files;
use crate::options::ProfileOption;
use crate::probes::Probes;
use crate::replacing::Place;
use crate::{directory_watch, exposure, panic_hook, space_watch};

/// The ports of a node, taken before anything else, so that a port that is in use shows at once.
pub struct Listeners {
    /// The API of clients.
    pub api: TcpListener,
    /// The Raft traffic.
    pub peer: Box<dyn PeerListener>,
}

impl Listeners {
    /// Takes the ports of `config`.
    ///
    /// # Errors
    /// `Unavailable`, with the address that cannot be bound.
    pub async fn bind(config: &ServerConfig, transport: &dyn Transport) -> Result<Self, ServerError> {
        let refused = |address: &str, error: std::io::Error| {
            ServerError::Unavailable(format!("can not listen on {address}: {error}"))
        };
        let api = listen(&config.api.listen).await;
        let api = api.map_err(|error| refused(&config.api.listen, error))?;
        let peer = transport.listen(&config.peer.listen).await;
        let peer = peer.map_err(|error| refused(&config.peer.listen, error))?;
        Ok(Self { api, peer })
    }
}

/// The listen backlog. After a failover the whole fleet connects at once, and a dropped connection attempt is
/// retried only after a second. The kernel's limit (`net.core.somaxconn`) may be lower.
const BACKLOG: u32 = 16_384;

/// Listens at the first address of this name that can be bound.
async fn listen(address: &str) -> std::io::Result<TcpListener> {
    let mut refused = std::io::Error::other("the name has no address");
    for address in lookup_host(address).await? {
        match listen_at(address) {
            Ok(listener) => return Ok(listener),
            Err(error) => refused = error,
        }
    }
    Err(refused)
}

fn listen_at(address: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    // Like tokio's own listeners: old connections must not keep a restarted server from binding its port.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// A running node. Dropping it aborts its tasks shortly afterwards; [`Node::stop`] stops it gracefully.
pub struct Node {
    api_addr: String,
    peer_addr: String,
    consensus: Consensus,
    data_dir: DataDir,
    replica: Replica,
    leader: Leader,
    leader_task: LeaderTask,
    stopping: CancellationToken,
    serving: JoinHandle<()>,
    stop_deadline: Duration,
    /// Background checks, aborted when the node is dropped.
    watching: JoinSet<()>,
    autoscaling: JoinSet<()>,
    _cut_off: CutOff,
}

/// Ends the tasks that share the node's components when the node is dropped. They would otherwise keep the
/// data directory and the peer port. After a graceful stop none is left.
struct CutOff {
    stopping: CancellationToken,
    leader: Leader,
    serving: AbortHandle,
}

impl Drop for CutOff {
    fn drop(&mut self) {
        self.stopping.cancel();
        self.leader.stop();
        self.serving.abort();
    }
}

impl Node {
    /// Starts a node. Returns when it belongs to a cluster and serves its API.
    ///
    /// # Errors
    /// [`ServerError`] says what a person has to do. Dropping the future ends everything that was begun.
    pub async fn start(
        config: ServerConfig,
        listeners: Listeners,
        deps: NodeDeps,
    ) -> Result<Self, ServerError> {
        Self::start_with(config, listeners, deps, Extensions::default()).await
    }

    /// Like [`Node::start`], with the caller's strategies and providers.
    ///
    /// # Errors
    /// As for [`Node::start`].
    pub async fn start_with(
        config: ServerConfig,
        Listeners { api, peer }: Listeners,
        deps: NodeDeps,
        extensions: Extensions,
    ) -> Result<Self, ServerError> {
        let cluster_clock = Arc::new(ClusterClock::new(deps.clock.clone()));
        let deps = NodeDeps { clock: cluster_clock.clone(), ..deps };

        let api_addr = config.api.advertised_on(api.local_addr().map_err(unavailable)?.port());
        let peer_addr = config.peer.advertised_on(port_of(&peer.address().map_err(unavailable)?));
        let data_dir = open_data_dir(&config, &deps, &extensions).await?;
        let (replica, metrics, place) = (Replica::new(), Metrics::new(), config.replace.map(Place::of));
        let (security, issuer) =
            extensions.security.start(&config, &extensions.invitations, &metrics, &deps.clock)?;
        let credentials = extensions.security.credentials(&security)?;
        let mut watching = JoinSet::new();
        watching.spawn(extensions.security.reload(security.clone(), issuer, deps.clock.clone()).boxed());

        let addresses = (api_addr.as_str(), peer_addr.as_str());
        let bootstrap = bootstrap(&config, (&deps, &credentials), addresses, &place)?;
        let consensus_options = consensus_options(&config, &deps, &data_dir, addresses, peer, bootstrap);
        let options = http_options(&config);
        let unsettled = (&api, &metrics, (&options, &security));
        let consensus =
            start_consensus((consensus_options, extensions.has_moved), &replica, &config.start, unsettled)
                .await?;
        consensus.disk_failures().into_iter().for_each(panic_hook::watch_disk);

        let reserve = crate::store::reserve(&config);
        let (store, repairing) = extensions.store.start(&consensus, &replica, &reserve)?;
        let files = JobFiles { store: Some(Arc::clone(&store)), ..JobFiles::default() };
        let log: Arc<dyn Log> = ConsensusLog::new(consensus.clone());
        let (leader, leader_task) =
            start_leader(&config, (&log, &replica), (&deps, &metrics), extensions.strategies);
        consensus.set_node_id_minter(LogMinter::new(&leader));

        let probes = Probes { api: ApiProbe::new(security.tls.clone()), store, leader: leader.clone() };
        let fitness = Fitness::new(consensus.clone(), Arc::new(probes), cluster_clock);
        watching.spawn(fitness.clone().run());

        let (cluster, looking) = ConsensusView::new(consensus.clone(), log, &deps.clock, fitness.clone());
        watching.spawn(looking.boxed());
        let view = (cluster.clone() as Arc<dyn ClusterView>, deps.clock.clone(), security.clone());
        let autoscaling = Autoscaling::start(extensions.providers, (&leader, &replica), view, files.clone());
        watching.spawn(space_watch::run(data_dir.clone(), leader.clone(), reserve).boxed());
        let ids = (consensus.status().node_id, place);
        watching.spawn(joining::finish(&api_addr, (&deps, &credentials), ids, &extensions.invitations)?);
        let fingerprint = security.tls.as_ref().and_then(|tls| tls.fingerprint());
        if let Some(admin) = extensions.invitations.first_admin(&config.data_dir, &api_addr, fingerprint) {
            watching.spawn(admin.invite(leader.clone(), replica.clone(), deps.clock.clone()).boxed());
        }

        let stopping = CancellationToken::new();
        let clock = deps.clock;
        let services = Services { leader: leader.clone(), replica: replica.clone(), cluster, metrics, clock };
        let threads = deps.serving.clone().unwrap_or_else(Handle::current);
        watching.spawn_on(repairing, &threads);
        watching.spawn_on(fitness.watch_processor(), &threads);
        let notifier = Notifier::new(extensions.receiver.map(|configured| configured.receiver));
        let serving = serve_with(api, services, (options, security), files, notifier, stopping.clone());
        let serving = threads.spawn(serving);
        let cut_off =
            CutOff { stopping: stopping.clone(), leader: leader.clone(), serving: serving.abort_handle() };
        logging::info!(api = %api_addr, peer = %peer_addr, node = consensus.status().node_id, "this node serves");
        Ok(Self {
            api_addr,
            peer_addr,
            consensus,
            data_dir,
            replica,
            leader,
            leader_task,
            stopping,
            serving,
            stop_deadline: config.stop_deadline,
            watching,
            autoscaling,
            _cut_off: cut_off,
        })
    }

    /// Where clients reach it.
    pub fn api_addr(&self) -> &str {
        &self.api_addr
    }

    /// Where other nodes reach it.
    pub fn peer_addr(&self) -> &str {
        &self.peer_addr
    }

    /// Its id in the cluster.
    pub fn node_id(&self) -> u64 {
        self.consensus.status().node_id
    }

    pub(crate) fn cluster_id(&self) -> Option<slotkeeper_state::ClusterId> {
        self.data_dir.identity().map(|identity| slotkeeper_state::ClusterId(identity.cluster_id))
    }

    pub(crate) async fn stop_autoscaling(&mut self) {
        self.autoscaling.shutdown().await;
    }

    /// Whether it leads and serves a session.
    pub fn is_leading(&self) -> bool {
        self.leader.is_serving()
    }

    /// Waits for a fatal error of the node and returns it.
    pub async fn failed(&self) -> ServerError {
        let node_id = self.consensus.status().node_id;
        tokio::select! {
            reason = self.consensus.stopped() => reason.into(),
            fault = self.leader.fault() => fault.into(),
            error = directory_watch::lost(self.data_dir.clone()) => error.into(),
            reason = divergence_check::outvoted(self.consensus.clone(), self.replica.clone()) => {
                // Record the divergence, so that an automatic restart does not let this replica vote again.
                if let Err(error) = self.consensus.note_differing().await {
                    logging::error!(%error, "the divergence of this replica could not be recorded");
                }
                ServerError::Divergence(reason)
            }
            violations = invariant_checker::broken(self.replica.clone(), node_id) => ServerError::Broken(violations),
        }
    }

    /// Hands leadership over, answers what was accepted, closes the log. Takes at most the stop deadline.
    pub async fn stop(self) {
        let deadline = self.stop_deadline;
        if tokio::time::timeout(deadline, self.stop_in_order()).await.is_err() {
            logging::warn!(?deadline, "shutdown took too long; its remaining steps are skipped");
        }
    }

    /// For a cluster that ends as a whole, where a warning of the lost quorum would mislead.
    pub(crate) fn stop_watching(&mut self) {
        self.watching.abort_all();
    }

    async fn stop_in_order(self) {
        if self.consensus.status().is_leader() && self.consensus.status().voters().count() > 1 {
            match self.consensus.transfer_leadership(None).await {
                Ok(leader) => logging::info!(%leader, "leadership was handed over"),
                Err(error) => logging::info!(%error, "leadership was not handed over"),
            }
        }
        self.stopping.cancel();
        // The server ends by itself after its grace.
        let _ = self.serving.await;
        self.leader.stop();
        self.leader_task.ended().await;
        self.consensus.shutdown().await;
    }
}

fn unavailable(error: std::io::Error) -> ServerError {
    ServerError::Unavailable(format!("the port of a listener is not known: {error}"))
}

fn port_of(address: &str) -> u16 {
    address.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).unwrap_or(0)
}

async fn open_data_dir(
    config: &ServerConfig,
    deps: &NodeDeps,
    extensions: &Extensions,
) -> Result<DataDir, ServerError> {
    // A server that is refused must leave no new directory behind.
    exposure::check(config, &extensions.security, extensions.invitations.ca.is_some())?;

    let mint = deps.mint();
    let mut options = DataDirOptions::new(move || mint());
    options.free_space_floor_bytes = config.free_space_floor_bytes;
    let path = config.data_dir.clone();
    let opened = tokio::task::spawn_blocking(move || DataDir::open(path, options)).await;
    Ok(opened.map_err(|error| ServerError::Broken(error.to_string()))??)
}

fn bootstrap(
    config: &ServerConfig,
    deps: (&NodeDeps, &Credentials),
    addresses: (&str, &str),
    place: &Option<Place>,
) -> Result<Bootstrap, ServerError> {
    Ok(match &config.start {
        ClusterStart::InitialCluster(peers) => Bootstrap::InitialCluster(peers.clone()),
        ClusterStart::Join(server) => {
            Bootstrap::Join(joining::request(server, deps, addresses, place.clone())?)
        }
        ClusterStart::Existing => Bootstrap::Existing,
    })
}

fn consensus_options(
    config: &ServerConfig,
    deps: &NodeDeps,
    data_dir: &DataDir,
    (api_addr, peer_addr): (&str, &str),
    listener: Box<dyn PeerListener>,
    bootstrap: Bootstrap,
) -> ConsensusOptions {
    ConsensusOptions {
        data_dir: data_dir.clone(),
        stores: Arc::new(DiskStores::default()),
        api_addr: api_addr.to_owned(),
        peer_addr: peer_addr.to_owned(),
        listener,
        bootstrap,
        timing: timing(config.profile),
        snapshot_interval_entries: config.snapshot_interval_entries,
        transport: deps.transport.clone(),
        mint_cluster_id: deps.mint(),
    }
}

/// Starts consensus. Meanwhile, responses and the log explain why the server is not serving yet.
async fn start_consensus(
    (mut options, has_moved): (ConsensusOptions, bool),
    replica: &Replica,
    start: &ClusterStart,
    (api, metrics, http): (&TcpListener, &Metrics, (&HttpOptions, &Arc<Security>)),
) -> Result<Consensus, ServerError> {
    let (reason, told) = watch::channel(waits_for(start, &options.data_dir));
    options.bootstrap = joining::telling(options.bootstrap, reason);
    let extras = StartExtras { tls: http.1.tls.clone(), has_moved };
    tokio::select! {
        started = Consensus::start_with(options, extras, replica.clone()) => Ok(started?),
        never = joining::log_waiting(told.clone()) => match never {},
        never = slotkeeper_http::serve_startup_with(api, metrics, told, http) => match never {},
    }
}

/// Describes what a starting server waits for.
fn waits_for(start: &ClusterStart, data_dir: &DataDir) -> String {
    if data_dir.identity().is_some() {
        return "this server is starting: it opens its data".to_owned();
    }
    match start {
        ClusterStart::InitialCluster(peers) => format!(
            "this server waits for the others to found the cluster with: all of {} have to run",
            peers.join(", ")
        ),
        ClusterStart::Join(server) => format!(
            "this server waits to be taken in by the cluster of {server}, which has to be the API address of a member and not its peer address"
        ),
        ClusterStart::Existing => "this server is starting".to_owned(),
    }
}

fn timing(profile: ProfileOption) -> Timing {
    match profile {
        ProfileOption::Lan => Timing::LAN,
        // With `Timing::SLOW`, replacing a silent leader would outlast the workers' default lease.
        ProfileOption::Wan | ProfileOption::Slow => Timing::WAN,
    }
}

fn http_options(config: &ServerConfig) -> HttpOptions {
    let connections_max = open_files::connections_that_fit(config.connections_max) as usize;
    // With a suitable profile, a round trip between servers is shorter than a heartbeat interval.
    let in_progress_target = Duration::from_millis(timing(config.profile).heartbeat_ms) / 3;
    let (connections_per_address_max, defaults) = (connections_max, HttpOptions::default());
    HttpOptions {
        connections_max,
        connections_per_address_max,
        in_progress_target,
        // Leave the leader time to report an unknown outcome itself. At shutdown, open requests get half of
        // the stop deadline.
        request_timeout: defaults.request_timeout.max(config.submission_deadline + Duration::from_secs(5)),
        shutdown_grace: config.stop_deadline / 2,
        ..defaults
    }
}

fn start_leader(
    config: &ServerConfig,
    (log, replica): (&Arc<dyn Log>, &Replica),
    (deps, metrics): (&NodeDeps, &Metrics),
    strategies: Registry,
) -> (Leader, LeaderTask) {
    let (log, replica, clock, metrics) = (log.clone(), replica.clone(), deps.clock.clone(), metrics.clone());
    Leader::start(LeaderDeps { log, replica, clock, strategies, metrics }, leader_options(config))
}

fn leader_options(config: &ServerConfig) -> LeaderOptions {
    LeaderOptions {
        queue_length: config.queue_length as usize,
        waiting_length: config.waiting_length as usize,
        submission_deadline: config.submission_deadline,
        ..LeaderOptions::default()
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use super::*;
    use crate::ServerOptions;

    #[test]
    fn what_a_request_may_take_follows_the_deadline_of_submissions() {
        let of = |deadline: &str| {
            let submission_deadline = Some(deadline.parse().unwrap());
            let data_dir = Some("data".into());
            let options = ServerOptions { data_dir, submission_deadline, ..ServerOptions::default() };
            http_options(&ServerConfig::from_options(options).unwrap()).request_timeout
        };
        assert_eq!(of("60s"), Duration::from_secs(65));
        assert_eq!(of("1s"), Duration::from_secs(15), "changes of the membership take longer");
    }

    #[tokio::test]
    async fn hundreds_of_clients_may_wait_at_once_to_be_taken_in() {
        let listener = listen("localhost:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        // The listener accepts none of them meanwhile.
        let waiting = (0..400).map(|_| TcpStream::connect_timeout(&address, Duration::from_millis(500)));
        let waiting: Vec<TcpStream> = waiting.map(Result::unwrap).collect();
        assert_eq!(waiting.len(), 400);
    }
}
