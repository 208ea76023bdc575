//! The injected dependencies of a node: clock, transport, randomness and serving threads.

use std::sync::Arc;

use slotkeeper_base::clock::Clock;
use slotkeeper_raft::Transport;
use tokio::runtime::Handle;
use uuid::Uuid;

/// What a node gets from its caller, so that tests can replace it.
#[derive(Clone)]
pub struct NodeDeps {
    /// The time.
    pub clock: Arc<dyn Clock>,
    /// How bytes get to other nodes.
    pub transport: Arc<dyn Transport>,
    /// 64 random bits at each call: ids of the cluster and the data directory, jitter.
    pub random: Arc<dyn Fn() -> u64 + Send + Sync>,
    /// The threads that serve clients; `None` if they are those of the node. With threads of their own no
    /// heartbeat between nodes waits behind the requests of a thousand clients.
    pub serving: Option<Handle>,
}

impl NodeDeps {
    pub(crate) fn mint(&self) -> Arc<dyn Fn() -> Uuid + Send + Sync> {
        let random = self.random.clone();
        Arc::new(move || {
            let (high, low) = (random().to_be_bytes(), random().to_be_bytes());
            let mut bytes = [0; 16];
            bytes[..8].copy_from_slice(&high);
            bytes[8..].copy_from_slice(&low);
            uuid::Builder::from_random_bytes(bytes).into_uuid()
        })
    }
}
