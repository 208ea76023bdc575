//! Power cuts under load, on all three servers or on one. No acknowledged write may be lost.
//!
//! Servers that lose power together share a private disk. The test pauses them, copies the disk without the
//! page cache, kills them and swaps in the copy. `store_power_cut.rs` shows that such a copy drops unsynced
//! data. `SLOTKEEPER_POWER_CUTS` sets the number of cuts per test.

use std::ops::Range;

use super::cluster::SETTLE;
use super::drill::Drill;
use super::loop_device;
use super::small_disk::SmallDisk;

/// Frequent snapshots, so that the log is purged between cuts.
const SHORT_LOG: [&str; 2] = ["--snapshot-interval", "300"];
/// Long runs use several clusters, to keep each history short.
const CUTS_OF_A_CLUSTER: usize = 5;
/// Unless `SLOTKEEPER_POWER_CUTS` sets another number. Two cuts reach both the leader and a follower.
const CUTS: usize = 2;

/// The numbers of the cuts of each cluster.
fn clusters() -> Vec<Range<usize>> {
    let cuts = std::env::var("SLOTKEEPER_POWER_CUTS").ok().and_then(|cuts| cuts.parse().ok());
    let cuts = cuts.unwrap_or(CUTS);
    (0..cuts).step_by(CUTS_OF_A_CLUSTER).map(|first| first..cuts.min(first + CUTS_OF_A_CLUSTER)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_lost_when_the_power_fails_for_all_at_once() {
    for cuts in clusters() {
        let (mut drill, mut disk) = Drill::begin_prepared(&SHORT_LOG, None, |cluster| {
            SmallDisk::under(&[0, 1, 2].map(|number| cluster.future_data_dir(number)))
        })
        .await;
        for _ in cuts {
            loop_device::freeze(&[0, 1, 2].map(|number| drill.cluster.pid(number))).unwrap();
            disk.copy_what_is_durable();
            for number in 0..3 {
                drill.cluster.kill(number);
            }
            disk = disk.go_on_with_the_copy();
            for number in 0..3 {
                drill.cluster.start_server(number);
            }
            drill.cluster.wait_until_ready(SETTLE).await;
            drill.wait_for_acknowledgements(100).await;
        }
        let cluster = drill.end().await;
        drop(disk);
        drop(cluster);
    }
}

/// A follower that had lost an acknowledged entry would learn so from the leader, and exit.
#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_lost_when_the_power_fails_for_one_and_the_others_serve_on() {
    for cuts in clusters() {
        let (mut drill, mut disks) = Drill::begin_prepared(&SHORT_LOG, None, |cluster| {
            [0, 1, 2].map(|number| Some(SmallDisk::under(&[cluster.future_data_dir(number)])))
        })
        .await;
        for cut in cuts {
            let leader = drill.cluster.leader().await;
            let victim = if cut % 2 == 0 { leader } else { (leader + 1) % 3 };
            let disk = disks[victim].take().unwrap();
            loop_device::freeze(&[drill.cluster.pid(victim)]).unwrap();
            disk.copy_what_is_durable();
            drill.cluster.kill(victim);
            disks[victim] = Some(disk.go_on_with_the_copy());
            drill.wait_for_acknowledgements(100).await;
            drill.cluster.start_server(victim);
            drill.cluster.wait_until_ready(SETTLE).await;
            drill.wait_for_acknowledgements(100).await;
        }
        let cluster = drill.end().await;
        drop(disks);
        drop(cluster);
    }
}
