//! Disk space monitor.
//!
//! It warns the operator as space runs low. Below the floor, a leader refuses new writes, and the fitness
//! monitor moves leadership to a voter with space. The node does not exit, since sled cannot reopen on a full
//! disk.

use std::time::Duration;

use slotkeeper_base::logging;
use slotkeeper_leader::Leader;
use slotkeeper_raft_log::{DataDir, Space, SpaceState};
use slotkeeper_store::Reserve;

/// How often free space is measured.
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);

/// Measures until it is dropped.
pub(crate) async fn run(data_dir: DataDir, leader: Leader, reserve: Reserve) {
    warn_of_copy_on_write(&data_dir);

    let mut before = SpaceState::Ok;
    loop {
        tokio::time::sleep(MEASURE_INTERVAL).await;
        let measuring = data_dir.clone();
        let measured = tokio::task::spawn_blocking(move || {
            measuring.space().map(|space| (space, measuring.lacks_inodes()))
        })
        .await;
        let Ok(Ok((space, lacks_inodes))) = measured else {
            logging::warn!("the free space of the data directory can not be measured");
            continue;
        };
        reserve.note_floor(space.floor_bytes);
        let now = space.state();
        leader.note_disk_full(now == SpaceState::Full);
        if now != before && lacks_inodes {
            logging::error!("the disk has too few free inodes; this node takes no new writes");
        } else if now != before {
            tell(&space, now);
        }
        before = now;
    }
}

fn warn_of_copy_on_write(data_dir: &DataDir) {
    #[cfg(target_os = "linux")]
    let found = rustix::fs::statfs(data_dir.path()).ok().and_then(|found| match found.f_type as u32 {
        0x9123_683e => Some("Btrfs"),
        0x2fc1_2fc1 => Some("ZFS"),
        0xca45_1a4e => Some("bcachefs"),
        _ => None,
    });
    #[cfg(not(target_os = "linux"))]
    let found = cfg!(target_os = "macos").then_some("APFS");

    if let Some(file_system) = found {
        logging::warn!(
            file_system,
            data_dir = %data_dir.path().display(),
            "on a copy-on-write file system, writes are slower, and a nearly full disk can stop this server \
             without warning; use ext4 or XFS, or see \"Disks\" in docs/operating/troubleshooting.md"
        );
    }
}

fn tell(space: &Space, now: SpaceState) {
    let (free_bytes, floor_bytes) = (space.free_bytes, space.floor_bytes);
    match now {
        SpaceState::Ok => logging::info!(free_bytes, "the disk has room again"),
        SpaceState::Low => logging::warn!(free_bytes, floor_bytes, "the disk is getting full"),
        SpaceState::Full => {
            logging::error!(free_bytes, floor_bytes, "the disk is full; this node takes no new writes");
        }
    }
}
