//! Disks that are lost under running servers: the data directory or its snapshot folder is gone. The server
//! ends and says why, the others serve on, and nothing that was acknowledged is lost.

use slotkeeper_testkit::wait::Polling;

use crate::drill::{Drill, cluster_document, ends_for_its_disk, member, wait_for_member};
use crate::http::Caller;

/// Rare snapshots, so that the server must notice the missing directory without one.
const LONG_LOG: [&str; 2] = ["--snapshot-interval", "100000"];
const SHORT_LOG: [&str; 2] = ["--snapshot-interval", "100"];

#[tokio::test(flavor = "multi_thread")]
async fn servers_whose_data_directory_is_removed_end_and_say_so() {
    let mut drill = Drill::begin(&LONG_LOG).await;
    let leader = drill.cluster.leader().await;
    // A server that writes into a directory while it is removed keeps it from being empty.
    let removed = drill.cluster.folder().join("removed");
    std::fs::rename(drill.cluster.data_dir(leader), &removed).unwrap();
    let said = ends_for_its_disk(&mut drill, leader);
    assert!(said.contains("finding the data directory again"), "{said}");
    std::fs::remove_dir_all(removed).unwrap();
    drill.wait_for_progress().await;
    let mut caller = Caller::new(&drill.cluster.api_addrs(), 0);
    let lost_addr = drill.cluster.servers[leader].api_addr.clone();
    let (lost_id, _) = member(&cluster_document(&mut caller).await, &lost_addr).unwrap();
    let join = drill.cluster.api_addrs()[0].clone();
    let new = drill.cluster.add(&["--join", &join, "--replace", &lost_id.to_string()]);
    wait_for_member(&mut caller, &drill.cluster.servers[new].api_addr, "voter").await;
    let mut polling = Polling::begin();
    while member(&cluster_document(&mut caller).await, &lost_addr).is_some() {
        polling.pause(|| format!("the lost server stays a member\n{}", drill.cluster.all_logs())).await;
    }
    drill.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_can_not_save_a_snapshot_blames_its_disk() {
    let mut drill = Drill::begin(&SHORT_LOG).await;
    let victim = (drill.cluster.leader().await + 1) % 3;
    let snapshots = drill.cluster.data_dir(victim).join("snapshots");
    let aside = drill.cluster.folder().join("aside");
    std::fs::rename(&snapshots, &aside).unwrap();
    let said = ends_for_its_disk(&mut drill, victim);
    assert!(said.contains("snapshots"), "{said}");
    std::fs::rename(&aside, &snapshots).unwrap();
    drill.cluster.start_server(victim);
    drill.end().await;
}
