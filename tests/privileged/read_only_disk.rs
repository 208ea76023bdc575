//! A file system that turns read-only under a running server: the server exits, the others keep serving, and
//! no acknowledged write is lost.

use super::cluster::SETTLE;
use super::drill::{Drill, ends_for_its_disk};
use super::small_disk::SmallDisk;

#[tokio::test(flavor = "multi_thread")]
async fn servers_whose_disk_turns_read_only_end_and_come_back_when_it_is_repaired() {
    let (mut drill, mut disks) = Drill::begin_prepared(&[], None, |cluster| {
        [0, 1, 2].map(|number| Some(SmallDisk::under(&[cluster.future_data_dir(number)])))
    })
    .await;
    for of_leader in [false, true] {
        let leader = drill.cluster.leader().await;
        let victim = if of_leader { leader } else { (leader + 1) % 3 };
        let disk = disks[victim].take().unwrap();
        disk.turn_read_only();
        let said = ends_for_its_disk(&mut drill, victim);
        // The OS error depends on whether a write was in flight, so only the advice is checked.
        assert!(said.contains("check the disk and restart it"), "{said}");
        drill.wait_for_acknowledgements(100).await;
        disks[victim] = Some(disk.repair());
        drill.cluster.start_server(victim);
        drill.cluster.wait_until_ready(SETTLE).await;
    }
    let cluster = drill.end().await;
    drop(disks);
    drop(cluster);
}
