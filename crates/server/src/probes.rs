//! Gives the fitness monitor its checks of the API, the store and the disk.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use slotkeeper_http::ApiProbe;
use slotkeeper_leader::Leader;
use slotkeeper_raft::{Check, FitnessProbes, ProbeError};
use slotkeeper_store::service::StoreService;

pub(crate) struct Probes {
    pub(crate) api: ApiProbe,
    pub(crate) store: Arc<StoreService>,
    pub(crate) leader: Leader,
}

#[async_trait]
impl FitnessProbes for Probes {
    async fn api(&self, address: &str, connect_timeout: Duration) -> Result<(), ProbeError> {
        self.api.ask(address, connect_timeout).await
    }

    fn store(&self) -> Check {
        self.store.health()
    }

    fn is_disk_full(&self) -> bool {
        self.leader.is_disk_full()
    }
}
