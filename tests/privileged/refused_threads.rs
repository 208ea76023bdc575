//! A server to which the system refuses new threads, as it does where a limit of processes is reached: it serves on.

use super::drill::{Drill, wait_until_said};
use super::strace::Strace;

const SHORT_LOG: [&str; 2] = ["--snapshot-interval", "100"];

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_gets_no_thread_for_its_snapshots_takes_them_all_the_same() {
    let drill = Drill::begin(&SHORT_LOG).await;
    let leader = drill.cluster.leader().await;
    let refused = ["-o", "/dev/null", "-e", "trace=clone,clone3", "-e", "inject=clone,clone3:error=EAGAIN"];
    let tracer = Strace::attach(&[drill.cluster.pid(leader)], &refused, drill.cluster.folder()).unwrap();
    wait_until_said(&drill.cluster, leader, "a snapshot cannot be written in the background").await;
    drill.wait_for_acknowledgements(100).await;
    tracer.detach().unwrap();
    drill.end().await;
}
