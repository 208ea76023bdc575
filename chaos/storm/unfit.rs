//! Faults that leave the leader alive and heard, but unfit: blocked inbound ports, and a lost store.

use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use super::faults::{Evidence, Scene};
use crate::cluster::Cluster;

/// Far above the time that a handover takes, so that a busy machine causes no violation.
const HANDS_OVER_WITHIN: Duration = Duration::from_secs(40);

/// Starts one more server. It reaches the shared store through a link of its own, which stands for a mount.
pub(super) fn add_server(cluster: &mut Cluster, start: [&str; 2]) -> Result<usize, String> {
    let mount = mount_store(cluster, cluster.servers.len())?;
    Ok(cluster.add(&[start[0], start[1], "--store", &mount.to_string_lossy()]))
}

fn mount_point(cluster: &Cluster, number: usize) -> PathBuf {
    cluster.folder().join(format!("mount-{number}"))
}

fn mount_store(cluster: &Cluster, number: usize) -> Result<PathBuf, String> {
    let store = cluster.folder().join("store");
    let mount = mount_point(cluster, number);
    let linked = std::fs::create_dir_all(&store).and_then(|()| symlink(&store, &mount));
    linked.map(|()| mount).map_err(|error| format!("server {number} gets no store: {error}"))
}

impl Scene {
    /// `ports` is a list in the syntax of nftables.
    pub(super) async fn block_ports(&mut self, leader: usize, ports: &str) -> Evidence {
        self.network.block_ports(leader, ports).await?;
        let handover = self.expect_handover(leader).await;
        self.hold().await;

        let dropped = self.network.counted(leader).await?.hit;
        self.network.let_through(leader).await?;
        if dropped == 0 {
            return Err(format!("no packet came to the ports {ports} of server {leader}"));
        }
        Ok(format!("dropped {dropped} packets to the ports {ports} of {leader}; {handover}"))
    }

    pub(super) async fn take_store(&mut self, leader: usize) -> Evidence {
        let failures = |cluster: &Cluster| cluster.log(leader).matches("the store cannot be used").count();
        let before = failures(&self.cluster);
        std::fs::remove_file(mount_point(&self.cluster, leader)).map_err(|error| error.to_string())?;
        let handover = self.expect_handover(leader).await;
        // An election may have come before the server's next call to the store.
        self.hold_long().await;

        mount_store(&self.cluster, leader)?;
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
