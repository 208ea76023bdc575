//! Drill: recovery from a lost majority, where one surviving directory is a detected rollback.

use std::path::Path;
use std::process::{Command, Output};

use serde_json::json;

use crate::cluster::{Cluster, SETTLE};
use crate::directories::copy_directory;
use crate::drill::{must, turn};
use crate::http::Caller;

/// Long timeouts keep the leader. Only the leader that received the acknowledgements can detect the rollback.
const PATIENT: [&str; 2] = ["--profile", "slow"];

/// Brings an older copy of a follower's data directory back, and waits until the server has ended for good
/// because of it. Gives the number of the follower and that of the leader.
async fn bring_back_an_older_copy(cluster: &mut Cluster) -> (usize, usize) {
    let mut caller = Caller::new(&cluster.api_addrs(), 0);
    must(&mut caller, ("PUT", "/v1/jobs/before"), "before", &json!({})).await;
    let leader = cluster.leader().await;
    let (follower, other) = ((leader + 1) % 3, (leader + 2) % 3);
    assert_eq!(cluster.terminate(follower), Some(0), "{}", cluster.log_tail(follower));
    let copy = cluster.folder().join("copy");
    copy_directory(cluster.data_dir(follower), &copy);
    cluster.start_server(follower);
    cluster.wait_until_ready(SETTLE).await;
    // Without the other one nothing is decided that the follower has not acknowledged.
    cluster.kill(other);
    must(&mut caller, ("PUT", "/v1/jobs/after"), "after", &json!({})).await;
    cluster.start_server(other);
    cluster.wait_until_ready(SETTLE).await;
    assert_eq!(cluster.terminate(follower), Some(0), "{}", cluster.log_tail(follower));
    std::fs::remove_dir_all(cluster.data_dir(follower)).unwrap();
    copy_directory(&copy, cluster.data_dir(follower));
    cluster.start_server(follower);
    assert_eq!(cluster.wait_exit(follower), Some(75), "{}", cluster.all_logs());
    (follower, leader)
}

fn recover(cluster: &Cluster, from: &[usize], (into, although): (&Path, &[&str])) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_slotkeeper"));
    command.args(["recover", "--yes", "--api-addr", "127.0.0.1:1", "--peer-addr", "127.0.0.1:2"]);
    for number in from {
        command.arg("--from").arg(cluster.data_dir(*number));
    }
    command.args(although).arg("--data-dir").arg(into).output().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_that_is_known_to_be_older_is_recovered_only_by_who_says_so() {
    let _turn = turn().await;
    let binary = Path::new(env!("CARGO_BIN_EXE_slotkeeper"));
    let mut cluster = Cluster::start(binary, 3, &PATIENT).await;
    let (older, leader) = bring_back_an_older_copy(&mut cluster).await;
    for number in (0..3).filter(|number| *number != older) {
        cluster.kill(number);
    }
    let into = cluster.folder().join("recovered");
    let refused = recover(&cluster, &[older], (&into, &[]));
    let said = String::from_utf8_lossy(&refused.stderr);
    assert_eq!(refused.status.code(), Some(1), "{said}");
    assert!(said.contains("is an older copy") && said.contains("--force-incomplete"), "{said}");
    assert!(!into.exists(), "a refused recovery left a directory");

    let taken = recover(&cluster, &[older, leader], (&into, &[]));
    let report = String::from_utf8_lossy(&taken.stdout);
    let why = "an older copy starts no more, so it is no part of a quorum";
    assert_eq!(taken.status.code(), Some(0), "{why}: {}", String::from_utf8_lossy(&taken.stderr));
    let best = format!("taken           {}\n", cluster.data_dir(leader).display());
    assert!(report.starts_with(&best), "{report}");

    let alone = cluster.folder().join("recovered-alone");
    let taken = recover(&cluster, &[older], (&alone, &["--force-incomplete", "--force-recovered"]));
    let report = String::from_utf8_lossy(&taken.stdout);
    assert_eq!(taken.status.code(), Some(0), "{}", String::from_utf8_lossy(&taken.stderr));
    assert!(report.contains("had acknowledged after log index"), "{report}");
}
