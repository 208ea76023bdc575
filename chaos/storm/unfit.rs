//! Faults that leave the leader alive and heard, but unfit: blocked inbound ports, and a lost store.

use std::time::{Duration, Instant};

use super::faults::{Evidence, Scene};
use super::network::ANY_ADDRESS;
use super::store;
use crate::cluster::Cluster;

/// Far above the time that a handover takes, so that a busy machine causes no violation.
const HANDS_OVER_WITHIN: Duration = Duration::from_secs(40);

/// Starts one more server, with the shared store.
pub(super) fn add_server(cluster: &mut Cluster, start: [&str; 2]) -> Result<usize, String> {
    let number = cluster.servers.len();
    store::mount(cluster.folder(), number)?;
    let mount = store::mount_point(cluster.folder(), number);
    Ok(cluster.add(&[start[0], start[1], "--store", &mount.to_string_lossy()]))
}

impl Scene {
    pub(super) async fn block_ports(&mut self, leader: usize, ports: &[u16]) -> Evidence {
        self.network.block_ports(leader, ANY_ADDRESS, ports).await?;
        let handover = self.expect_handover(leader).await;
        self.hold().await;

        let dropped = self.network.counted(leader).await?.hit;
        self.network.let_through(leader).await?;
        if dropped == 0 {
            return Err(format!("no packet came to the ports {ports:?} of server {leader}"));
        }
        Ok(format!("dropped {dropped} packets to the ports {ports:?} of {leader}; {handover}"))
    }

    pub(super) async fn take_store(&mut self, leader: usize) -> Evidence {
        let failures = |cluster: &Cluster| cluster.log(leader).matches(store::FAILURE).count();
        let before = failures(&self.cluster);
        std::fs::remove_file(store::mount_point(self.cluster.folder(), leader))
            .map_err(|error| error.to_string())?;
        let handover = self.expect_handover(leader).await;
        // An election may have come before the server's next call to the store.
        self.hold_long().await;

        store::mount(self.cluster.folder(), leader)?;
        if failures(&self.cluster) == before {
            return Err(format!("server {leader} did not miss its store"));
        }
        Ok(format!("took the store from {leader}; {handover}"))
    }

    /// Records a violation if `unfit` keeps leading.
    pub(super) async fn expect_handover(&mut self, unfit: usize) -> String {
        let began = Instant::now();
        while began.elapsed() < HANDS_OVER_WITHIN {
            match self.cluster.leader_within(HANDS_OVER_WITHIN).await {
                Some(leader) if leader != unfit => return format!("{leader} took over"),
                _ => tokio::time::sleep(Duration::from_millis(200)).await,
            }
        }
        self.blame(format!("server {unfit} is unfit, and no other server leads after {HANDS_OVER_WITHIN:?}"))
    }
}
