//! One node of the cluster simulation: openraft and the product's adapters and leader on a simulated machine.

use std::sync::{Arc, Mutex};

use futures::FutureExt;
use slotkeeper_base::clock::ClusterClock;
use slotkeeper_leader::{ConsensusLog, Leader, LeaderDeps, LeaderFault, LeaderOptions, LogMinter};
use slotkeeper_raft::Fitness;
use slotkeeper_raft::replica::Replica;
use slotkeeper_raft::store::Replication;
use slotkeeper_raft::{Bootstrap, Consensus, ConsensusOptions, StartError, Status, StopReason, Timing};
use slotkeeper_raft_log::{DataDir, DataDirOptions, Disk, RealDisk};
use slotkeeper_scheduler::Registry;
use slotkeeper_telemetry::Metrics;
use tempfile::TempDir;
use tokio::sync::watch;
use uuid::Uuid;

use crate::calls::{Server, api_addr};
use crate::disk::SimulatedDisk;
use crate::machine::Machine;
use crate::network::{Network, peer_addr};
use crate::store::copy::MemoryCopy;
use crate::unfit::{Conditions, Probes};

/// Few enough for a listing of the store to need several pages.
const PAGE_OBJECTS: u32 = 16;

/// What stays of a node when it crashes.
pub struct Place {
    pub number: usize,
    _directory: TempDir,
    /// Open for the whole run, because a simulated crash does not release a leaked directory lock.
    data_dir: DataDir,
    pub disk: SimulatedDisk,
    pub store: Arc<MemoryCopy>,
}

/// A node that is starting.
pub struct Booting {
    pub machine: Machine,
    place: usize,
    replica: Replica,
    store: Arc<MemoryCopy>,
    started: Arc<Mutex<Option<Result<Consensus, StartError>>>>,
}

/// A node whose consensus layer has started.
pub struct Running {
    pub consensus: Consensus,
    pub replication: Replication,
    /// Changes with its role, its leader, its term and the members that it knows.
    pub standing: watch::Receiver<Status>,
    pub ending: Arc<Mutex<Option<Ending>>>,
}

/// Why a node ends itself.
#[derive(Debug)]
pub enum Ending {
    Stopped(StopReason),
    Fault(LeaderFault),
}

/// Skips syncs of the identity file, which would only slow the simulation.
#[derive(Debug)]
struct WithoutSync;

impl Disk for WithoutSync {
    fn write_at(
        &self,
        file: &std::fs::File,
        path: &std::path::Path,
        offset: u64,
        bytes: &[u8],
    ) -> std::io::Result<()> {
        RealDisk.write_at(file, path, offset, bytes)
    }

    fn sync_data(&self, _file: &std::fs::File, _path: &std::path::Path) -> std::io::Result<()> {
        Ok(())
    }

    fn sync_directory(&self, _path: &std::path::Path) -> std::io::Result<()> {
        Ok(())
    }

    fn rename(&self, from: &std::path::Path, to: &std::path::Path) -> std::io::Result<()> {
        RealDisk.rename(from, to)
    }

    fn remove_file(&self, path: &std::path::Path) -> std::io::Result<()> {
        RealDisk.remove_file(path)
    }

    fn free_bytes(&self, _path: &std::path::Path) -> std::io::Result<u64> {
        Ok(u64::MAX)
    }
}

/// What all nodes of a cluster are started with.
#[derive(Clone)]
pub struct Founding {
    /// The peer addresses of the first members.
    pub list: Vec<String>,
    pub timing: Timing,
    pub snapshot_interval_entries: u64,
}

impl Founding {
    /// Initial members found the cluster. Later nodes wait for the operator to add them.
    fn bootstrap(&self, number: usize) -> Bootstrap {
        match number < self.list.len() {
            true => Bootstrap::InitialCluster(self.list.clone()),
            false => Bootstrap::Join(Arc::new(|| std::future::ready(Ok(())).boxed())),
        }
    }
}

impl Place {
    pub fn new(number: usize, disk: SimulatedDisk) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut options = DataDirOptions::new(Uuid::new_v4);
        options.disk = Arc::new(WithoutSync);
        options.free_space_floor_bytes = Some(0);
        let data_dir = DataDir::open(directory.path().join("data"), options).unwrap();
        Self { number, _directory: directory, data_dir, disk, store: Arc::default() }
    }

    /// Switches the machine on and begins to start the node.
    pub fn boot(&self, machine: Machine, network: &Network, founding: &Founding) -> Booting {
        let options = ConsensusOptions {
            data_dir: self.data_dir.clone(),
            stores: Arc::new(self.disk.clone()),
            api_addr: api_addr(self.number),
            peer_addr: peer_addr(self.number),
            listener: network.listen(self.number),
            bootstrap: founding.bootstrap(self.number),
            timing: founding.timing,
            snapshot_interval_entries: founding.snapshot_interval_entries,
            transport: network.at(self.number),
            mint_cluster_id: Arc::new(Uuid::new_v4),
        };
        let (replica, started) = (Replica::new(), Arc::new(Mutex::new(None)));
        let (starting, outcome) = (replica.clone(), Arc::clone(&started));
        machine.spawn(async move {
            let result = Consensus::start(options, starting).await;
            *outcome.lock().unwrap() = Some(result);
        });
        Booting { machine, place: self.number, replica, store: Arc::clone(&self.store), started }
    }
}

impl Booting {
    /// Runs for a millisecond.
    pub fn step(&self, now_ms: u64) {
        self.machine.step(now_ms);
    }

    /// Takes the result of the start, once there is one.
    pub fn started(&self) -> Option<Result<Consensus, StartError>> {
        self.started.lock().unwrap().take()
    }

    /// Connects the leader to the consensus layer, as the server does.
    pub fn serve(
        self,
        consensus: Consensus,
        options: LeaderOptions,
        conditions: &Arc<Mutex<Conditions>>,
    ) -> (Server, Running) {
        let Self { machine, place, replica, store, .. } = self;
        let clock = machine.within(|| Arc::new(ClusterClock::new(machine.clock())));
        let ending = Arc::new(Mutex::new(None));
        let (leader, log) = machine.within(|| {
            let log = ConsensusLog::new(consensus.clone());
            let deps = LeaderDeps {
                log: log.clone(),
                replica: replica.clone(),
                clock: clock.clone(),
                strategies: Registry::default(),
                metrics: Metrics::new(),
            };
            let (leader, _task) = Leader::start(deps, options);
            consensus.set_node_id_minter(LogMinter::new(&leader));
            (leader, log)
        });

        let probes = Probes { place, leader: leader.clone(), conditions: conditions.clone() };
        machine.spawn(Fitness::new(consensus.clone(), Arc::new(probes), clock).run());
        let replication = Replication::new(&consensus, store, None, PAGE_OBJECTS);
        machine.spawn(replication.clone().run());

        let (watched, watching, noted) = (consensus.clone(), leader.clone(), Arc::clone(&ending));
        machine.spawn(async move {
            let ended = tokio::select! {
                reason = watched.stopped() => Ending::Stopped(reason),
                fault = watching.fault() => Ending::Fault(fault),
            };
            *noted.lock().unwrap() = Some(ended);
        });
        let server = Server { machine, leader, replica, log, consensus: Some(consensus.clone()) };
        (server, Running { standing: consensus.watch_status(), consensus, replication, ending })
    }
}
