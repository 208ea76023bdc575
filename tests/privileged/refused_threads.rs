//! A server to which the system refuses new threads, as it does where a limit of processes is reached: it serves on.

use slotkeeper_testkit::process::slotkeeper;

use super::cluster::Cluster;
use super::drill::{Drill, turn, wait_until_said};
use super::program;
use super::strace::Strace;

const SHORT_LOG: [&str; 2] = ["--snapshot-interval", "100"];
const NO_THREADS: [&str; 6] =
    ["-o", "/dev/null", "-e", "trace=clone,clone3", "-e", "inject=clone,clone3:error=EAGAIN"];

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_gets_no_thread_for_its_snapshots_takes_them_all_the_same() {
    let drill = Drill::begin(&SHORT_LOG).await;
    let leader = drill.cluster.leader().await;
    let tracer = Strace::attach(&[drill.cluster.pid(leader)], &NO_THREADS, drill.cluster.folder()).unwrap();
    wait_until_said(&drill.cluster, leader, "a snapshot cannot be written in the background").await;
    drill.wait_for_acknowledgements(100).await;
    tracer.detach().unwrap();
    drill.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_gets_no_thread_stores_its_first_folder() {
    let _turn = turn().await;
    let mut cluster = Cluster::start(program::path(), 3, &["--profile", "slow"]).await;
    let leader = cluster.leader().await;
    wait_until_said(&cluster, leader, "the cluster has recorded its store").await;
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("greeting"), "hello").unwrap();

    let tracer = Strace::attach(&[cluster.pid(leader)], &NO_THREADS, cluster.folder()).unwrap();
    let servers = cluster.api_addrs().join(",");
    let mut submit =
        slotkeeper(&["--servers", &servers, "submit", "report", "--dir", ".", "--launcher", "sh"]);
    let output = submit.current_dir(folder.path()).output().unwrap();

    assert!(!cluster.has_ended(leader), "{}", cluster.log_tail(leader));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    tracer.detach().unwrap();
}
