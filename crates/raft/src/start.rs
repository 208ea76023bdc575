//! Node startup: establishes the identity, opens the log, starts openraft and supervises it.
//!
//! - The peer port answers from the start.
//! - openraft starts only with a durable identity.
//! - Any fatal condition is reported with its cause. The caller decides when the process exits.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{InitializeError, RaftError};
use slotkeeper_base::logging;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::adapter::entry_codec;
use crate::adapter::log_store::LogAdapter;
use crate::adapter::state_machine::StateMachine;
use crate::election::fast_failover;
use crate::election::timer::ElectionTimer;
use crate::errors::{StartError, StopReason};
use crate::handle::{Consensus, RaftGuard, Shared};
use crate::identity::{JoinPhase, LocalNode, Standing};
use crate::membership::Membership;
use crate::membership::bootstrap::{Bootstrap, Bootstrapper, RequestMembership};
use crate::membership::moves;
use crate::membership::removal_probe;
use crate::membership::rollback_guard;
use crate::membership::superseded_guard;
use crate::options::ConsensusOptions;
use crate::options::StartExtras;
use crate::proposals::Proposals;
use crate::read_index::Barriers;
use crate::replica::{self, Replica};
use crate::rpc::client::Peers;
use crate::rpc::dialer::Dialer;
use crate::rpc::match_index::MatchIndexes;
use crate::rpc::messages::Endpoint;
use crate::rpc::network::NetworkFactory;
use crate::rpc::server::Server;
use crate::snapshot::disk::SnapshotDisk;
use crate::snapshot::policy::SnapshotPolicy;
use crate::status::{self, status_of};
use crate::stop::{Stop, end};
use crate::timing::engine_config;
use crate::types::Raft;
use slotkeeper_base::background;
use slotkeeper_raft_log::{LogStorage, OpenStores, StorageError, Stores};

/// Interval between two requests of a joining node to be taken in.
const JOIN_EVERY: Duration = Duration::from_secs(3);
/// Interval between two looks for a change of the membership that was left unfinished.
const FINISH_EVERY: Duration = Duration::from_secs(1);

impl Consensus {
    /// Starts the node. Returns when it has an identity and openraft runs, which for a new node means that
    /// the cluster is founded or has taken it in. Dropping the future ends everything that was begun.
    ///
    /// # Errors
    /// [`StartError`]; nothing runs any more.
    pub async fn start(options: ConsensusOptions, replica: Replica) -> Result<Consensus, StartError> {
        Self::start_with(options, StartExtras::default(), replica).await
    }

    /// Boxed, so that this crate compiles openraft, and not each crate that awaits this.
    pub fn start_with(
        options: ConsensusOptions,
        extras: StartExtras,
        replica: Replica,
    ) -> BoxFuture<'static, Result<Consensus, StartError>> {
        Box::pin(Self::start_tasks(options, extras, replica))
    }

    async fn start_tasks(
        options: ConsensusOptions,
        extras: StartExtras,
        replica: Replica,
    ) -> Result<Consensus, StartError> {
        let config = engine_config(&options.timing, options.snapshot_interval_entries)?;
        let stop = Stop::new(None);
        let mut tasks = JoinSet::new();
        let initial = initial_cluster(&options.bootstrap);
        let local = LocalNode::new(options.data_dir, options.api_addr, options.peer_addr, initial.clone())?;
        let (local, dialer) = (Arc::new(local), Dialer::new(options.transport).with_tls(extras.tls.clone()));
        check_identity(&local, &dialer, extras.has_moved).await?;
        let acknowledged = Arc::new(MatchIndexes::default());
        let server = Server::new(Arc::clone(&local), replica.clone(), Arc::clone(&acknowledged), extras.tls);
        tasks.spawn(serve(Arc::clone(&server), options.listener, stop.clone()).boxed());
        if let Bootstrap::Join(request) = &options.bootstrap {
            tasks.spawn(ask_to_join(Arc::clone(&local), Arc::clone(request)).boxed());
        }

        let settling =
            Bootstrapper { local: &local, dialer: &dialer, mint_cluster_id: &*options.mint_cluster_id };
        let standing = settling.settle(&options.bootstrap).await?;
        let (store, snapshots) = open(&local, options.stores).await?;
        let started_with = store.bounds().last.map(|(index, _)| index);
        let founds = standing.phase == JoinPhase::Founding && standing.node_id == 1 && started_with.is_none();
        if founds {
            settling.announce(&standing).await?;
        }
        let me = Endpoint { node_id: standing.node_id, incarnation: local.address().incarnation };
        let names = (standing.cluster_id, me);
        let peers =
            Peers::new(dialer.clone(), names, options.timing, acknowledged, Arc::clone(server.book()));
        let (network, log) = (NetworkFactory::new(peers.clone()), LogAdapter::new(Arc::clone(&store)));
        let snapshots = SnapshotDisk::new(snapshots, stop.clone());
        let (snapshot_failure, newest_bytes) = (snapshots.failure(), snapshots.newest_bytes());
        let state_machine = StateMachine::new(replica.clone(), Arc::new(snapshots));
        let raft = Raft::new(standing.node_id, Arc::new(config), network, log, state_machine).await;
        let failed = |error: String| failed_start(error, store.as_ref(), &snapshot_failure);
        let engine = RaftGuard(raft.map_err(|error| failed(error.to_string()))?);
        let raft = engine.0.clone();
        let timer = ElectionTimer::new(raft.clone(), peers.clone());
        server.attach(raft.clone(), timer.clone());
        let entries_min = options.snapshot_interval_entries;
        let pace = SnapshotPolicy { raft: raft.clone(), store: store.clone(), newest_bytes, entries_min };
        tasks.spawn(pace.run(replica.clone(), peers.log_retention().clone()).boxed());
        if founds {
            initialize(&raft, &standing).await.map_err(failed)?;
        }
        let membership = Arc::new(Membership {
            raft: raft.clone(),
            peers: peers.clone(),
            dialer,
            local: Arc::clone(&local),
            timing: options.timing,
            minter: Mutex::default(),
            changing: Arc::default(),
            replica: replica.clone(),
            fitness: Arc::clone(&server.fitness),
            store: OnceLock::new(),
        });
        let running = Running {
            engine,
            local,
            store,
            snapshot_failure,
            started_with,
            replica,
            server,
            peers,
            membership,
            timer,
            stop,
        };
        Ok(running.into_handle(&standing, tasks, initial.unwrap_or_default()))
    }
}

/// Checks the data directory against this server. A server that has moved may have other addresses.
async fn check_identity(local: &Arc<LocalNode>, dialer: &Dialer, has_moved: bool) -> Result<(), StartError> {
    match local.check() {
        Err(StartError::OtherAddress { .. }) if has_moved => moves::accept_own(local, dialer).await?,
        checked => checked?,
    }
    Ok(())
}

fn initial_cluster(bootstrap: &Bootstrap) -> Option<Vec<String>> {
    match bootstrap {
        Bootstrap::InitialCluster(list) => Some(list.clone()),
        Bootstrap::Join(_) | Bootstrap::Existing => None,
    }
}

/// The parts of a node after openraft has started.
struct Running {
    engine: RaftGuard,
    local: Arc<LocalNode>,
    store: Arc<dyn LogStorage>,
    snapshot_failure: watch::Receiver<Option<StorageError>>,
    started_with: Option<u64>,
    replica: Replica,
    server: Arc<Server>,
    peers: Peers,
    membership: Arc<Membership>,
    timer: ElectionTimer,
    stop: Stop,
}

impl Running {
    fn into_handle(self, standing: &Standing, mut tasks: JoinSet<()>, hints: Vec<String>) -> Consensus {
        let Self {
            engine,
            local,
            store,
            snapshot_failure,
            started_with,
            replica,
            server,
            peers,
            membership,
            timer,
            stop,
        } = self;
        let raft = engine.0.clone();
        let timing = membership.timing;
        let cluster_id = standing.cluster_id;
        let within = Duration::from_millis(timing.proposal_timeout_ms);
        let (proposals, submitting) = Proposals::new(raft.clone(), within, timer.quorum());
        let (barriers, answering) = Barriers::new(raft.clone(), peers.clone(), timer.quorum());
        let first = status_of(cluster_id, &raft.metrics().borrow_watched());
        let (published, status) = watch::channel(first);
        tasks.spawn(submitting.boxed());
        tasks.spawn(answering.boxed());
        tasks.spawn(status::publish(raft.clone(), cluster_id, published).boxed());
        tasks.spawn(timer.clone().run(Arc::clone(&store)).boxed());
        let peer_streams = server.peer_streams().clone();
        tasks.spawn(fast_failover::run(raft.clone(), peer_streams, peers.clone(), timer).boxed());
        tasks.spawn(membership.dialer.clone().prefetch_members(raft.clone()).boxed());
        tasks.spawn(finish_changes(Arc::clone(&membership)).boxed());
        moves::start(&membership, server.book(), hints, &mut tasks);
        let asking = (raft.clone(), peers.clone());
        tasks.spawn(
            rollback_guard::watch(server.suspicions(), asking, Arc::clone(&local), stop.clone()).boxed(),
        );
        tasks.spawn(superseded_guard::watch(peers.clone(), Arc::clone(&local), stop.clone()).boxed());
        tasks.spawn(watch_membership(raft.clone(), local, stop.clone()).boxed());
        tasks.spawn(watch_for_removal(server.removed(), stop.clone()).boxed());
        tasks.spawn(watch_for_removal(peers.removed(), stop.clone()).boxed());
        tasks.spawn(
            removal_probe::ask_whether_it_was_removed(raft.clone(), peers.clone(), standing.clone()).boxed(),
        );
        tasks.spawn(watch_health(raft.clone(), Arc::clone(&store), stop.clone()).boxed());
        let tasks = Mutex::new(tasks);
        let shared = Shared {
            engine,
            cluster_id,
            replica,
            store,
            snapshot_failure,
            peers,
            server,
            proposals,
            barriers,
            membership,
            status,
            stop,
            started_with,
            tasks,
        };
        Consensus { shared: Arc::new(shared) }
    }
}

/// Opens log and snapshots, and checks that they fit together and that this release can read them.
async fn open(local: &LocalNode, stores: Arc<dyn Stores>) -> Result<OpenStores, StartError> {
    let directory = local.directory().clone();
    let opened = background::run(move || {
        let (store, snapshots) = stores.open(&directory)?;
        store.entries(0, u64::MAX, None)?.iter().try_for_each(entry_codec::check_release)?;
        let newest = snapshots.newest(store.bounds().purged.map(|(index, _, _)| index))?;
        newest.map_or(Ok(()), |snapshot| replica::check_release(&snapshot.body)).map_err(|error| {
            StorageError::OtherRelease { path: "the newest snapshot".into(), reason: error.to_string() }
        })?;
        Ok::<_, StorageError>((store, snapshots))
    });
    Ok(opened.await.map_err(|error| StartError::Engine(error.to_string()))??)
}

/// The startup error. A disk failure takes precedence over openraft's message.
fn failed_start(
    error: String,
    store: &dyn LogStorage,
    snapshots: &watch::Receiver<Option<StorageError>>,
) -> StartError {
    let disk = store.fatal().borrow().clone().or_else(|| snapshots.borrow().clone());
    disk.map_or(StartError::Engine(error), StartError::Storage)
}

/// Writes the first entry of a founded cluster. A log that has begun stays as it is.
async fn initialize(raft: &Raft, standing: &Standing) -> Result<(), String> {
    match raft.initialize(standing.members.clone()).await {
        Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
        Err(error) => Err(error.to_string()),
    }
}

async fn serve(server: Arc<Server>, listener: Box<dyn crate::rpc::transport::PeerListener>, stop: Stop) {
    let error = server.run(listener).await;
    end(&stop, StopReason::PeerPort(error.to_string()));
}

/// Asks to be taken in until this node has seen itself among the members.
async fn ask_to_join(local: Arc<LocalNode>, request: RequestMembership) {
    logging::info!("asking to join the cluster");
    let mut known = String::new();
    while local.standing().is_none_or(|standing| standing.phase == JoinPhase::Joining) {
        if let Err(reason) = request().await
            && reason != known
        {
            logging::warn!(%reason, "the cluster has not taken this node in yet; it goes on asking");
            known = reason;
        }
        sleep(JOIN_EVERY).await;
    }
}

/// Remembers that this node has become a member, and notices that it is none any more.
async fn watch_membership(raft: Raft, local: Arc<LocalNode>, stop: Stop) {
    let mut metrics = raft.server_metrics();
    let mut was_member = false;
    loop {
        let is_member = {
            let metrics = metrics.borrow_watched();
            metrics.committed_membership_config.membership().get_node(&metrics.id).is_some()
        };
        if is_member && !was_member {
            was_member = true;
            let local = Arc::clone(&local);
            if let Ok(Err(error)) = background::run(move || local.note_member()).await {
                return end(&stop, StopReason::Storage(error));
            }
        }
        if was_member && !is_member {
            return end(&stop, StopReason::Removed);
        }
        if metrics.changed().await.is_err() {
            return;
        }
    }
}

async fn watch_for_removal(mut removed: watch::Receiver<bool>, stop: Stop) {
    if removed.wait_for(|removed| *removed).await.is_ok() {
        end(&stop, StopReason::Removed);
    }
}

/// Stops the node when the disk or openraft fails. A disk failure takes precedence as the reason.
async fn watch_health(raft: Raft, store: Arc<dyn LogStorage>, stop: Stop) {
    // Server metrics change rarely, unlike the full metrics, and their channel closes when openraft stops.
    let (mut server, mut fatal) = (raft.server_metrics(), store.fatal());
    loop {
        let disk = fatal.borrow_and_update().clone();
        if let Some(error) = disk {
            return end(&stop, StopReason::Storage(error));
        }
        tokio::select! {
            changed = server.changed() => if changed.is_err() {
                return end(&stop, why_it_ended(&raft, &store));
            },
            changed = fatal.changed() => if changed.is_err() {
                return end(&stop, StopReason::Storage(StorageError::Closed));
            },
        }
    }
}

fn why_it_ended(raft: &Raft, store: &Arc<dyn LogStorage>) -> StopReason {
    if let Some(error) = store.fatal().borrow().clone() {
        return StopReason::Storage(error);
    }
    match &raft.metrics().borrow_watched().running_state {
        Err(error) => StopReason::Engine(error.to_string()),
        Ok(()) => StopReason::Engine("it ended".to_owned()),
    }
}

/// Finishes changes of the membership that an earlier leader left half done.
async fn finish_changes(membership: Arc<Membership>) {
    loop {
        sleep(FINISH_EVERY).await;
        let leads = membership.raft.metrics().borrow_watched().state == ServerState::Leader;
        if leads && let Err(error) = membership.finish_interrupted().await {
            logging::debug!(%error, "an unfinished change of the membership stays for now");
        }
    }
}
