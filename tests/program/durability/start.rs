//! Server start-up: a locked data directory, an unwritable log, and restarts of a whole cluster.

use std::process::{Child, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use slotkeeper_testkit::counts::by_tier;
use slotkeeper_testkit::process::slotkeeper;
use slotkeeper_testkit::program;

use crate::cluster::{Cluster, SETTLE, free_host};
use crate::drill::{Drill, must};
use crate::http::Caller;

/// The exit status when an external cause prevents the start (`docs/operating/troubleshooting.md`).
const UNAVAILABLE: i32 = 3;

#[tokio::test(flavor = "multi_thread")]
async fn a_second_server_on_a_data_directory_is_refused() {
    let cluster = Cluster::start(program::path(), 1, &[]).await;
    let data_dir = cluster.data_dir(0).to_str().unwrap();
    let arguments =
        ["server", "--data-dir", data_dir, "--api-addr", "127.0.0.1:0", "--peer-addr", "127.0.0.1:0"];
    let ended = program::run(cluster.folder(), &arguments);
    assert_eq!(ended.status, Some(UNAVAILABLE), "{}", ended.said);
    assert!(
        ended.said.contains(data_dir) && ended.said.contains("in use by another process"),
        "{}",
        ended.said
    );
    let mut caller = Caller::new(&cluster.api_addrs(), 0);
    must(&mut caller, ("PUT", "/v1/jobs/after"), "after", &json!({})).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_whose_log_can_not_be_written_serves_and_stops_in_order() {
    let folder = tempfile::tempdir().unwrap();
    let host = free_host();
    let (api_addr, peer_addr) = (format!("{host}1:7400"), format!("{host}1:7401"));
    let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
    let mut server = slotkeeper(&[])
        .args(["server", "--api-addr", &api_addr, "--peer-addr", &peer_addr, "--initial-cluster", &peer_addr])
        .args(["--free-space-floor", "16MiB", "--data-dir"])
        .arg(folder.path())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(full)
        .spawn()
        .unwrap();
    let mut caller = Caller::new(std::slice::from_ref(&api_addr), 0);
    must(&mut caller, ("PUT", "/v1/jobs/unlogged"), "unlogged", &json!({})).await;
    kill_process(pid_of(&server), Signal::TERM).unwrap();
    assert_eq!(server.wait().unwrap().code(), Some(0));
}

fn pid_of(child: &Child) -> Pid {
    Pid::from_raw(child.id().try_into().unwrap()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_lost_when_all_are_killed_at_once() {
    let mut drill = Drill::begin(&[]).await;
    for _ in 0..by_tier(1, 5) {
        for number in 0..3 {
            drill.cluster.signal(number, Signal::KILL);
        }
        for number in 0..3 {
            drill.cluster.wait_exit(number);
        }
        for number in 0..3 {
            drill.cluster.start_server(number);
        }
        drill.cluster.wait_until_ready(SETTLE).await;
        drill.wait_for_progress().await;
    }
    drill.end().await;
}
