//! Startup options of a Raft node. Disk, network and randomness are injected.

use std::sync::Arc;

use uuid::Uuid;

use crate::membership::bootstrap::Bootstrap;
use crate::rpc::transport::{PeerListener, TcpTransport, Transport};
use crate::timing::Timing;
use slotkeeper_raft_log::{DataDir, DiskStores, Stores};

/// Default number of entries between snapshots.
pub const SNAPSHOT_INTERVAL_ENTRIES: u64 = 5_000;

/// What a node is started with.
pub struct ConsensusOptions {
    /// Its data directory, locked.
    pub data_dir: DataDir,
    /// Where its log and snapshots are.
    pub stores: Arc<dyn Stores>,
    /// Where clients and other nodes reach its API, as `host:port`.
    pub api_addr: String,
    /// Where other nodes reach its peer port, as `host:port`; the listener must be reached under it.
    pub peer_addr: String,
    /// Its peer port.
    pub listener: Box<dyn PeerListener>,
    /// What to do when the data directory is empty; ignored when it is not.
    pub bootstrap: Bootstrap,
    /// Its Raft timings, which should be equal on all nodes.
    pub timing: Timing,
    /// Entries after which it takes a snapshot; more of a large state, see `snapshot/policy.rs`.
    pub snapshot_interval_entries: u64,
    /// How it reaches other nodes.
    pub transport: Arc<dyn Transport>,
    /// A fresh random id for a new cluster.
    pub mint_cluster_id: Arc<dyn Fn() -> Uuid + Send + Sync>,
}

impl ConsensusOptions {
    /// A node on TCP with the timing of one machine room, at the listener's own address.
    ///
    /// # Errors
    /// The listener does not know its address.
    pub fn new(
        data_dir: DataDir,
        api_addr: String,
        listener: Box<dyn PeerListener>,
        bootstrap: Bootstrap,
        mint_cluster_id: Arc<dyn Fn() -> Uuid + Send + Sync>,
    ) -> std::io::Result<Self> {
        Ok(Self {
            data_dir,
            stores: Arc::new(DiskStores::default()),
            api_addr,
            peer_addr: listener.address()?,
            listener,
            bootstrap,
            timing: Timing::default(),
            snapshot_interval_entries: SNAPSHOT_INTERVAL_ENTRIES,
            transport: Arc::new(TcpTransport),
            mint_cluster_id,
        })
    }
}

/// What a server adds to [`ConsensusOptions`], which callers fill in by literal.
#[derive(Default)]
pub struct StartExtras {
    pub tls: Option<Arc<slotkeeper_base::tls::ServerTls>>,
    /// Whether the node may run at other addresses than before.
    pub has_moved: bool,
}
